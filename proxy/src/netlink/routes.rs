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
    fn message(&self, kind: u16, flags: u16) -> Message {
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
            0,
            0,
            0,
            0,
        ];
        let message = Message::new(kind, flags, &fixed)
            .attribute(DESTINATION, &octets(self.to.network()))
            .attribute(METRIC, &DEAR.to_ne_bytes());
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

impl Socket {
    /// All routes of ours.
    pub fn routes(&mut self) -> io::Result<Vec<Route>> {
        let answers = self.request(&Message::new(GET_ROUTE, DUMP, &[0; 12]))?;
        let ours = answers.iter().filter(|(kind, body)| *kind == NEW_ROUTE && body.get(5) == Some(&OURS));
        let routes = ours.filter_map(|(_, body)| {
            let rest = body.get(12..)?;
            let to = address(attribute(rest, DESTINATION)?)?;
            let target = match attribute(rest, GATEWAY) {
                Some(gateway) => Target::Via(address(gateway)?),
                None => Target::Nowhere,
            };
            Some(Route { to: IpNet::new(to, body[1]).ok()?, target })
        });
        Ok(routes.collect())
    }

    /// The single addresses that are routed straight to a link, each after the link's index.
    pub(crate) fn host_routes(&mut self) -> io::Result<Vec<(u32, IpAddr)>> {
        let responses = self.request(&Message::new(GET_ROUTE, DUMP, &[0; 12]))?;
        let routes = responses.iter().filter(|(kind, _)| *kind == NEW_ROUTE).filter_map(|(_, body)| {
            let rest = body.get(12..)?;
            let to = address(attribute(rest, DESTINATION)?)?;
            let link = u32::from_ne_bytes(attribute(rest, LINK)?.try_into().ok()?);
            // The kernel adds such a route for the link's own IPv6 address.
            let is_added = body[4] == MAIN_TABLE && body[5] != libc::RTPROT_KERNEL;
            (is_added && body[1] == IpNet::from(to).prefix_len() && attribute(rest, GATEWAY).is_none())
                .then_some((link, to))
        });
        Ok(routes.collect())
    }

    /// Makes a route, in the place of another one of ours to the same range.
    pub fn add_route(&mut self, route: &Route) -> io::Result<()> {
        self.request(&route.message(NEW_ROUTE, CREATE | REPLACE)).map(|_| ())
    }

    /// Removes a route of ours. One that is gone is a success.
    pub fn delete_route(&mut self, route: &Route) -> io::Result<()> {
        match self.request(&route.message(DELETE_ROUTE, 0)) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            other => other.map(|_| ()),
        }
    }
}
