//! Routes of the main table: those that the proxy owns, and those to pods.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use libc::{RT_SCOPE_LINK, RT_SCOPE_UNIVERSE, RTM_DELROUTE, RTM_NEWROUTE, RTN_UNICAST, RTPROT_BOOT};

use super::addresses::PROXY_METRIC;
use super::message::fixed;
use super::rtnetlink::{address, family, octets};
use super::{CREATE, Message, REPLACE, Socket, attribute, encode};

// From `linux/rtnetlink.h`; libc lacks them on some targets.
const RTA_VIA: u16 = 18;
const RTAX_MTU: u16 = 2;
const RTNH_F_ONLINK: u32 = 4;
/// The protocol number that marks the proxy's routes (`proto 87` in `ip route`). No routing daemon uses it.
const PROXY_PROTOCOL: u8 = 87;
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

/// How a [`Route`] sends its packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouteOptions {
    /// The index of the tunnel device, on whose link the next hop is taken to be.
    pub tunnel: Option<u32>,
    /// The MTU, if it is not that of the interface.
    pub mtu: Option<u32>,
}

impl Route {
    fn message(&self, request: u16, tunnel: Option<u32>) -> Message {
        let (kind, gateway) = match self.target {
            Target::Via(gateway) => (RTN_UNICAST, Some(octets(gateway))),
            Target::Nowhere => (libc::RTN_UNREACHABLE, None),
        };
        let flags = if tunnel.is_some() { RTNH_F_ONLINK } else { 0 };
        Header { protocol: PROXY_PROTOCOL, scope: RT_SCOPE_UNIVERSE, kind, flags }
            .message(request, self.to)
            .attribute(libc::RTA_DST, &octets(self.to.network()))
            .attribute(libc::RTA_PRIORITY, &ROUTE_METRIC.to_ne_bytes())
            .optional(libc::RTA_OIF, tunnel.map(u32::to_ne_bytes))
            .optional(libc::RTA_GATEWAY, gateway)
    }
}

/// A route that gives connections to a Service range their source address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceRoute {
    /// The destination.
    pub to: IpNet,
    /// The interface index.
    pub link: u32,
    /// The source address. An IPv6 route loses it when the address is deleted.
    pub source: Option<IpAddr>,
}

impl ServiceRoute {
    /// The metric marks the route. With the proxy's protocol number, it would count as a stale route to pods.
    fn message(&self, request: u16) -> Message {
        Header { protocol: RTPROT_BOOT, scope: RT_SCOPE_LINK, kind: RTN_UNICAST, flags: 0 }
            .message(request, self.to)
            .attribute(libc::RTA_DST, &octets(self.to.network()))
            .attribute(libc::RTA_PRIORITY, &PROXY_METRIC.to_ne_bytes())
            .attribute(libc::RTA_OIF, &self.link.to_ne_bytes())
            .optional(libc::RTA_PREFSRC, self.source.map(octets))
    }
}

fn device_route(request: u16, table: u32, to: IpNet, link: u32) -> Message {
    Header { protocol: PROXY_PROTOCOL, scope: RT_SCOPE_LINK, kind: RTN_UNICAST, flags: 0 }
        .message(request, to)
        .attribute(libc::RTA_TABLE, &table.to_ne_bytes())
        .attribute(libc::RTA_DST, &octets(to.network()))
        .attribute(libc::RTA_PRIORITY, &DEVICE_METRIC.to_ne_bytes())
        .attribute(libc::RTA_OIF, &link.to_ne_bytes())
}

/// The fields of `struct rtmsg` that classify a route.
struct Header {
    protocol: u8,
    scope: u8,
    kind: u8,
    flags: u32,
}

impl Header {
    /// Starts a request with the family and prefix length of `to`. `RTA_TABLE` overrides the main table.
    fn message(self, request: u16, to: IpNet) -> Message {
        let Self { protocol, scope, kind, flags } = self;
        let head = [family(to.addr()), to.prefix_len(), 0, 0, libc::RT_TABLE_MAIN, protocol, scope, kind];
        let rtmsg = [&head[..], &flags.to_ne_bytes()].concat();
        Message::new(request, if request == RTM_NEWROUTE { CREATE | REPLACE } else { 0 }, &rtmsg)
    }
}

/// A route as the kernel lists it.
struct Entry {
    header: Header,
    table: u8,
    to: IpNet,
    fields: Vec<u8>,
}

impl Entry {
    fn decode(rtmsg: [u8; 12], fields: &[u8]) -> Option<Self> {
        let [family, prefix, _source_prefix, _tos, table, protocol, scope, kind, flags @ ..] = rtmsg;
        let header = Header { protocol, scope, kind, flags: u32::from_ne_bytes(flags) };
        let unspecified = match i32::from(family) {
            libc::AF_INET => IpAddr::from([0_u8; 4]),
            libc::AF_INET6 => IpAddr::from([0_u8; 16]),
            _ => return None,
        };
        let to =
            IpNet::new(attribute(fields, libc::RTA_DST).map_or(Some(unspecified), address)?, prefix).ok()?;
        // Cached path MTUs and redirects are listed as clones.
        (header.flags & libc::RTM_F_CLONED == 0).then(|| Self { header, table, to, fields: fields.to_vec() })
    }

    fn number(&self, kind: u16) -> Option<u32> {
        fixed(&self.fields, kind).map(u32::from_ne_bytes)
    }

    /// Link and destination of a route of the main table that has no gateway.
    fn direct(self) -> Option<(u32, IpNet)> {
        let gateway = attribute(&self.fields, libc::RTA_GATEWAY).or(attribute(&self.fields, RTA_VIA));
        let link = self.number(libc::RTA_OIF)?;
        (self.table == libc::RT_TABLE_MAIN && gateway.is_none()).then_some((link, self.to))
    }
}

impl Socket {
    /// All IP routes but the default ones.
    fn dump_routes(&mut self) -> io::Result<impl Iterator<Item = Entry> + use<>> {
        let routes = self.dump(libc::RTM_GETROUTE, libc::AF_UNSPEC, Entry::decode)?;
        Ok(routes.into_iter().filter(|route| route.to.prefix_len() > 0))
    }

    /// The Service routes, and the ranges that the main table reaches without them, including by a default route.
    pub fn service_routes(&mut self) -> io::Result<(Vec<ServiceRoute>, Vec<IpNet>)> {
        let mut own = Vec::new();
        let mut reachable = Vec::new();
        let routes = self.dump(libc::RTM_GETROUTE, libc::AF_UNSPEC, Entry::decode)?;
        for route in routes.iter().filter(|route| route.table == libc::RT_TABLE_MAIN) {
            // The kernel's routes for the proxy's addresses have that metric too.
            if route.header.protocol == RTPROT_BOOT && route.number(libc::RTA_PRIORITY) == Some(PROXY_METRIC)
            {
                let source = attribute(&route.fields, libc::RTA_PREFSRC).and_then(address);
                own.extend(route.number(libc::RTA_OIF).map(|link| ServiceRoute {
                    to: route.to,
                    link,
                    source,
                }));
            } else if route.header.kind == RTN_UNICAST {
                reachable.push(route.to);
            }
        }
        Ok((own, reachable))
    }

    /// Adds a Service route.
    pub fn add_service_route(&mut self, route: &ServiceRoute) -> io::Result<()> {
        self.request(&route.message(RTM_NEWROUTE)).map(drop)
    }

    /// Deletes a Service route. Succeeds if it is absent.
    pub fn delete_service_route(&mut self, route: &ServiceRoute) -> io::Result<()> {
        self.delete(&route.message(RTM_DELROUTE), libc::ESRCH)
    }

    /// The ranges that the main table reaches without a gateway, except by a default route, each after its link.
    pub fn on_link_ranges(&mut self) -> io::Result<Vec<(u32, IpNet)>> {
        let routes = self.dump_routes()?.filter(|route| route.header.kind == RTN_UNICAST);
        Ok(routes.filter_map(Entry::direct).collect())
    }

    /// All routes that the proxy owns, each with its options.
    pub fn routes(&mut self) -> io::Result<Vec<(Route, RouteOptions)>> {
        let is_listed = |route: &Entry| {
            route.header.protocol == PROXY_PROTOCOL && route.number(libc::RTA_PRIORITY) != Some(DEVICE_METRIC)
        };
        let routes = self.dump_routes()?.filter(is_listed).filter_map(|route| {
            let target = match attribute(&route.fields, libc::RTA_GATEWAY) {
                Some(gateway) => Target::Via(address(gateway)?),
                None => Target::Nowhere,
            };
            let tunnel = route.number(libc::RTA_OIF).filter(|_| route.header.flags & RTNH_F_ONLINK != 0);
            let metrics = attribute(&route.fields, libc::RTA_METRICS).unwrap_or_default();
            let mtu = fixed(metrics, RTAX_MTU).map(u32::from_ne_bytes);
            Some((Route { to: route.to, target }, RouteOptions { tunnel, mtu }))
        });
        Ok(routes.collect())
    }

    /// Adds a route, or replaces the proxy's route to the same range.
    pub fn add_route(&mut self, route: &Route, options: RouteOptions) -> io::Result<()> {
        let metrics = |mtu: u32| encode(RTAX_MTU, &mtu.to_ne_bytes());
        let message = route.message(RTM_NEWROUTE, options.tunnel);
        self.request(&message.optional(libc::RTA_METRICS, options.mtu.map(metrics))).map(drop)
    }

    /// The single addresses that are routed straight to a link, each after the link's index.
    pub fn host_routes(&mut self) -> io::Result<Vec<(u32, IpAddr)>> {
        // The kernel adds such a route for the link's own IPv6 address.
        let added = self.dump_routes()?.filter(|route| route.header.protocol != libc::RTPROT_KERNEL);
        let routes = added.filter_map(Entry::direct).filter(|(_, to)| to.prefix_len() == to.max_prefix_len());
        Ok(routes.map(|(link, to)| (link, to.addr())).collect())
    }

    /// Routes a single address straight to a link. The proxy does not own the route.
    pub fn add_host_route(&mut self, link: u32, address: IpAddr) -> io::Result<()> {
        let header = Header { protocol: RTPROT_BOOT, scope: RT_SCOPE_LINK, kind: RTN_UNICAST, flags: 0 };
        let message =
            header.message(RTM_NEWROUTE, address.into()).attribute(libc::RTA_OIF, &link.to_ne_bytes());
        self.request(&message.attribute(libc::RTA_DST, &octets(address))).map(drop)
    }

    /// Adds a default route through a gateway that is in none of the link's subnets. The proxy does not own the route.
    pub fn add_default_route(&mut self, link: u32, gateway: IpAddr) -> io::Result<()> {
        let header = Header {
            protocol: RTPROT_BOOT,
            scope: RT_SCOPE_UNIVERSE,
            kind: RTN_UNICAST,
            flags: RTNH_F_ONLINK,
        };
        let everywhere = IpNet::new_assert(gateway, 0);
        let message = header.message(RTM_NEWROUTE, everywhere).attribute(libc::RTA_OIF, &link.to_ne_bytes());
        self.request(&message.attribute(libc::RTA_GATEWAY, &octets(gateway))).map(drop)
    }

    /// Routes a range to a device without a next hop. The route ends with the device, and [`Self::routes`] omits it.
    pub fn add_device_route(
        &mut self,
        table: u32,
        to: IpNet,
        link: u32,
        source: Option<IpAddr>,
    ) -> io::Result<()> {
        let message = device_route(RTM_NEWROUTE, table, to, link);
        self.request(&message.optional(libc::RTA_PREFSRC, source.map(octets))).map(drop)
    }

    /// The destinations in a table that has only routes of [`Self::add_device_route`].
    pub fn device_routes(&mut self, table: u32) -> io::Result<BTreeSet<IpNet>> {
        let routes = self.dump_routes()?.filter(|route| route.number(libc::RTA_TABLE) == Some(table));
        Ok(routes.map(|route| route.to).collect())
    }

    /// Deletes a route of [`Self::add_device_route`]. Succeeds if it is absent.
    pub fn delete_device_route(&mut self, table: u32, to: IpNet, link: u32) -> io::Result<()> {
        self.delete(&device_route(RTM_DELROUTE, table, to, link), libc::ESRCH)
    }

    /// Deletes one of the proxy's routes. Succeeds if it is absent.
    pub fn delete_route(&mut self, route: &Route) -> io::Result<()> {
        self.delete(&route.message(RTM_DELROUTE, None), libc::ESRCH)
    }
}
