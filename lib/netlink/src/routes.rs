//! Routes of the main table: those that the proxy owns, and those to pods.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, GetRoute, NewRoute};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};

use super::rtnetlink::{family, find};
use super::{CREATE, REPLACE, Socket};

/// The protocol number that marks the proxy's routes (`proto 87` in `ip route`). No routing daemon uses it.
const PROXY_PROTOCOL: RouteProtocol = RouteProtocol::Other(87);
/// A metric above the usual defaults, so that another pod network's route to the same range wins and is not replaced.
const ROUTE_METRIC: u32 = 2048;
/// A route to a device precedes the `unreachable` one that takes over when the device is gone.
const DEVICE_METRIC: u32 = ROUTE_METRIC - 1;

/// Where packets for a range go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// To a next hop.
    Via(IpAddr),
    /// An `unreachable` route.
    Nowhere,
}

/// A route that the proxy owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Route {
    /// The destination.
    pub to: IpNet,
    /// The next hop.
    pub target: Target,
}

impl Route {
    fn message(&self, tunnel: Option<u32>) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header = RouteHeader {
            address_family: family(self.to.addr()),
            destination_prefix_length: self.to.prefix_len(),
            table: RouteHeader::RT_TABLE_MAIN,
            protocol: PROXY_PROTOCOL,
            kind: if self.target == Target::Nowhere { RouteType::Unreachable } else { RouteType::Unicast },
            flags: if tunnel.is_some() { RouteFlags::Onlink } else { RouteFlags::empty() },
            ..RouteHeader::default()
        };
        message.attributes = vec![
            RouteAttribute::Destination(self.to.network().into()),
            RouteAttribute::Priority(ROUTE_METRIC),
        ];
        message.attributes.extend(tunnel.map(RouteAttribute::Oif));
        if let Target::Via(gateway) = self.target {
            message.attributes.push(RouteAttribute::Gateway(gateway.into()));
        }
        message
    }
}

fn device_route(table: u32, to: IpNet, link: u32) -> RouteMessage {
    let mut message = Route { to, target: Target::Nowhere }.message(None);
    (message.header.kind, message.header.scope) = (RouteType::Unicast, RouteScope::Link);
    message.attributes = vec![
        RouteAttribute::Table(table),
        RouteAttribute::Destination(to.network().into()),
        RouteAttribute::Priority(DEVICE_METRIC),
        RouteAttribute::Oif(link),
    ];
    message
}

/// A route of the main table that the proxy does not own, in the family of `address` and as yet without a destination.
fn unowned_route(link: u32, address: IpAddr) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(address);
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Boot;
    message.header.kind = RouteType::Unicast;
    message.attributes.push(RouteAttribute::Oif(link));
    message
}

fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

/// `None` for a default route.
fn destination(route: &RouteMessage) -> Option<IpNet> {
    IpNet::new(ip(find!(route, RouteAttribute::Destination)?)?, route.header.destination_prefix_length).ok()
}

/// Link and destination of a route of the main table that has no gateway.
fn direct(route: &RouteMessage) -> Option<(u32, IpNet)> {
    let is_gateway =
        |attribute: &RouteAttribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::Via(_));
    if route.header.table != RouteHeader::RT_TABLE_MAIN || route.attributes.iter().any(is_gateway) {
        return None;
    }
    Some((*find!(route, RouteAttribute::Oif)?, destination(route)?))
}

impl Socket {
    /// All routes but the cached path MTUs and redirects.
    fn dump_routes(&mut self) -> io::Result<impl Iterator<Item = RouteMessage> + use<>> {
        let routes = self.dump::<RouteMessage>(&GetRoute(RouteMessage::default()))?;
        Ok(routes.into_iter().filter(|route| !route.header.flags.contains(RouteFlags::Cloned)))
    }

    /// The ranges that the main table reaches without a gateway, except by a default route, each after its link.
    pub fn on_link_ranges(&mut self) -> io::Result<Vec<(u32, IpNet)>> {
        let routes = self.dump_routes()?.filter(|route| route.header.kind == RouteType::Unicast);
        Ok(routes.filter_map(|route| direct(&route)).collect())
    }

    /// All routes that the proxy owns.
    pub fn routes(&mut self) -> io::Result<Vec<Route>> {
        Ok(self.routes_with_tunnels()?.into_iter().map(|(route, _)| route).collect())
    }

    /// All routes that the proxy owns, each with the index of its tunnel device if it has one.
    pub fn routes_with_tunnels(&mut self) -> io::Result<Vec<(Route, Option<u32>)>> {
        let is_listed = |route: &RouteMessage| {
            route.header.protocol == PROXY_PROTOCOL
                && find!(route, RouteAttribute::Priority) != Some(&DEVICE_METRIC)
        };
        let routes = self.dump_routes()?.filter(is_listed).filter_map(|route| {
            let target = match find!(route, RouteAttribute::Gateway) {
                Some(gateway) => Target::Via(ip(gateway)?),
                None => Target::Nowhere,
            };
            let is_tunnelled = route.header.flags.contains(RouteFlags::Onlink);
            let tunnel = find!(route, RouteAttribute::Oif).copied().filter(|_| is_tunnelled);
            Some((Route { to: destination(&route)?, target }, tunnel))
        });
        Ok(routes.collect())
    }

    /// The single addresses that are routed straight to a link, each after the link's index.
    pub fn host_routes(&mut self) -> io::Result<Vec<(u32, IpAddr)>> {
        // The kernel adds such a route for the link's own IPv6 address.
        let added = self.dump_routes()?.filter(|route| route.header.protocol != RouteProtocol::Kernel);
        let routes =
            added.filter_map(|route| direct(&route)).filter(|(_, to)| to.prefix_len() == to.max_prefix_len());
        Ok(routes.map(|(link, to)| (link, to.addr())).collect())
    }

    /// Routes a single address straight to a link. The proxy does not own the route.
    pub fn add_host_route(&mut self, link: u32, address: IpAddr) -> io::Result<()> {
        let mut message = unowned_route(link, address);
        message.header.destination_prefix_length = IpNet::from(address).prefix_len();
        message.header.scope = RouteScope::Link;
        message.attributes.push(RouteAttribute::Destination(address.into()));
        self.send(&NewRoute(message), CREATE | REPLACE).map(drop)
    }

    /// Adds a default route through a gateway that is in none of the link's subnets. The proxy does not own the route.
    pub fn add_default_route(&mut self, link: u32, gateway: IpAddr) -> io::Result<()> {
        let mut message = unowned_route(link, gateway);
        message.header.flags = RouteFlags::Onlink;
        message.attributes.push(RouteAttribute::Gateway(gateway.into()));
        self.send(&NewRoute(message), CREATE | REPLACE).map(drop)
    }

    /// Adds a route, as `onlink` through the device `tunnel` if that is given.
    pub fn add_route_through(&mut self, route: &Route, tunnel: Option<u32>) -> io::Result<()> {
        self.send(&NewRoute(route.message(tunnel)), CREATE | REPLACE).map(drop)
    }

    /// Routes a range to a device without a next hop. The route ends with the device, and [`Self::routes`] omits it.
    pub fn add_device_route(
        &mut self,
        table: u32,
        to: IpNet,
        link: u32,
        source: Option<IpAddr>,
    ) -> io::Result<()> {
        let mut message = device_route(table, to, link);
        message.attributes.extend(source.map(|source| RouteAttribute::PrefSource(source.into())));
        self.send(&NewRoute(message), CREATE | REPLACE).map(drop)
    }

    /// The destinations in a table that has only routes of [`Self::add_device_route`].
    pub fn device_routes(&mut self, table: u32) -> io::Result<BTreeSet<IpNet>> {
        let routes = self.dump_routes()?.filter(|route| find!(route, RouteAttribute::Table) == Some(&table));
        Ok(routes.filter_map(|route| destination(&route)).collect())
    }

    /// Deletes a route of [`Self::add_device_route`]. Succeeds if it is absent.
    pub fn delete_device_route(&mut self, table: u32, to: IpNet, link: u32) -> io::Result<()> {
        self.delete(&DelRoute(device_route(table, to, link)), libc::ESRCH)
    }

    /// Deletes one of the proxy's routes. Succeeds if it is absent.
    pub fn delete_route(&mut self, route: &Route) -> io::Result<()> {
        self.delete(&DelRoute(route.message(None)), libc::ESRCH)
    }
}
