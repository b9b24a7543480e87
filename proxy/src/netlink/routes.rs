//! Routes of the main table that carry our protocol number, and those to pods.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use super::{CREATE, DUMP, Message, REPLACE, Socket, attribute};

const NEW_ROUTE: u16 = 24;
const DELETE_ROUTE: u16 = 25;
const GET_ROUTE: u16 = 26;
const DESTINATION: u16 = 1;
const LINK: u16 = 4;
const GATEWAY: u16 = 5;
const METRIC: u16 = 6;
/// A gateway of the other family.
const VIA: u16 = 18;
/// `RTNH_F_ONLINK`.
const ON_LINK: u32 = 4;
/// `RTM_F_CLONED`: a cached path MTU or redirect.
const CLONED: u32 = 0x200;
const MAIN_TABLE: u8 = 254;
/// Who made the route, as `ip route` shows it (`proto 87`); below 128 no routing daemon has it.
const OURS: u8 = 87;
/// Dearer than what others make by default: where another pod network has a route to the same range,
/// that one counts, and ours does not take its place.
const DEAR: u32 = 2048;
const UNICAST: u8 = 1;
const UNREACHABLE: u8 = 7;

/// Where packets for a range go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// To a neighbour.
    Via(IpAddr),
    /// Nowhere: the sender is told.
    Nowhere,
}

/// A route of ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Route {
    /// The range.
    pub to: IpNet,
    /// The next hop.
    pub target: Target,
}

impl Route {
    fn message(&self, kind: u16, flags: u16, tunnel: Option<u32>) -> Message {
        let family = if self.to.addr().is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let route_type = if self.target == Target::Nowhere { UNREACHABLE } else { UNICAST };
        // struct rtmsg: family, destination and source length, tos, table, protocol, scope, type, flags.
        let fixed = [
            u8::try_from(family).expect("small"),
            self.to.prefix_len(),
            0,
            0,
            MAIN_TABLE,
            OURS,
            0,
            route_type,
        ];
        let route_flags = if tunnel.is_some() { ON_LINK } else { 0 };
        let message = Message::new(kind, flags, &[&fixed[..], &route_flags.to_ne_bytes()].concat())
            .attribute(DESTINATION, &octets(self.to.network()))
            .attribute(METRIC, &DEAR.to_ne_bytes());
        let message = match tunnel {
            Some(link) => message.attribute(LINK, &link.to_ne_bytes()),
            None => message,
        };
        match self.target {
            Target::Via(gateway) => message.attribute(GATEWAY, &octets(gateway)),
            Target::Nowhere => message,
        }
    }
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

fn route_flags(body: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(body.get(8..12)?.try_into().ok()?))
}

fn link(attributes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(attribute(attributes, LINK)?.try_into().ok()?))
}

impl Socket {
    /// The messages of all routes, each at least as long as its fixed part.
    fn dump_routes(&mut self) -> io::Result<impl Iterator<Item = Vec<u8>> + use<>> {
        let responses = self.request(&Message::new(GET_ROUTE, DUMP, &[0; 12]))?;
        Ok(responses.into_iter().filter_map(|(kind, body)| {
            (kind == NEW_ROUTE && route_flags(&body)? & CLONED == 0).then_some(body)
        }))
    }

    /// The ranges that the main table reaches without a gateway, except by a default route, each after its link.
    pub(crate) fn on_link_ranges(&mut self) -> io::Result<Vec<(u32, IpNet)>> {
        let routes = self.dump_routes()?.filter(|body| body[4] == MAIN_TABLE && body[7] == UNICAST);
        let ranges = routes.filter_map(|body| {
            let rest = body.get(12..)?;
            let is_direct = attribute(rest, GATEWAY).or(attribute(rest, VIA)).is_none();
            let range = IpNet::new(address(attribute(rest, DESTINATION)?)?, body[1]).ok();
            link(rest).zip(range).filter(|_| is_direct)
        });
        Ok(ranges.collect())
    }

    /// All routes of ours.
    pub fn routes(&mut self) -> io::Result<Vec<Route>> {
        Ok(self.routes_with_tunnels()?.into_iter().map(|(route, _)| route).collect())
    }

    /// The same, each with the index of its tunnel's device if it has one.
    pub(crate) fn routes_with_tunnels(&mut self) -> io::Result<Vec<(Route, Option<u32>)>> {
        let routes = self.dump_routes()?.filter(|body| body[5] == OURS).filter_map(|body| {
            let rest = body.get(12..)?;
            let to = address(attribute(rest, DESTINATION)?)?;
            let target = match attribute(rest, GATEWAY) {
                Some(gateway) => Target::Via(address(gateway)?),
                None => Target::Nowhere,
            };
            let is_tunnelled = route_flags(&body)? & ON_LINK != 0;
            Some((Route { to: IpNet::new(to, body[1]).ok()?, target }, link(rest).filter(|_| is_tunnelled)))
        });
        Ok(routes.collect())
    }

    /// The single addresses that are routed straight to a link, each after the link's index.
    pub(crate) fn host_routes(&mut self) -> io::Result<Vec<(u32, IpAddr)>> {
        let routes = self.dump_routes()?.filter_map(|body| {
            let rest = body.get(12..)?;
            let to = address(attribute(rest, DESTINATION)?)?;
            let link = link(rest)?;
            // The kernel adds such a route for the link's own IPv6 address.
            let is_added = body[4] == MAIN_TABLE && body[5] != libc::RTPROT_KERNEL;
            (is_added && body[1] == IpNet::from(to).prefix_len() && attribute(rest, GATEWAY).is_none())
                .then_some((link, to))
        });
        Ok(routes.collect())
    }

    /// Makes a route, in the place of another one of ours to the same range.
    pub fn add_route(&mut self, route: &Route) -> io::Result<()> {
        self.add_route_through(route, None)
    }

    /// The same through a tunnel's device, where the next hop needs no route of its own.
    pub(crate) fn add_route_through(&mut self, route: &Route, tunnel: Option<u32>) -> io::Result<()> {
        self.request(&route.message(NEW_ROUTE, CREATE | REPLACE, tunnel)).map(|_| ())
    }

    /// Removes a route of ours. One that is gone is a success.
    pub fn delete_route(&mut self, route: &Route) -> io::Result<()> {
        match self.request(&route.message(DELETE_ROUTE, 0, None)) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            other => other.map(|_| ()),
        }
    }
}
