//! Sends and receives the typed messages of `netlink-packet-route`.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{Emitable, Parseable};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use tracing::debug;

use super::{DUMP, Message, Response, Socket};

impl Socket {
    pub(super) fn send(&mut self, message: &RouteNetlinkMessage, flags: u16) -> io::Result<Vec<Response>> {
        let mut body = vec![0; message.buffer_len()];
        message.emit(&mut body);
        self.request(&Message::new(message.message_type(), flags, &body))
    }

    /// Lists objects, skipping those that cannot be decoded: another daemon's exotic entry must not hide the proxy's.
    pub(super) fn dump<T: Parseable<[u8]>>(&mut self, request: &RouteNetlinkMessage) -> io::Result<Vec<T>> {
        let parse = |(kind, body): Response| {
            T::parse(&body)
                .inspect_err(
                    |error| debug!(kind, %error, "skipping a netlink message that cannot be decoded"),
                )
                .ok()
        };
        Ok(self.send(request, DUMP)?.into_iter().filter_map(parse).collect())
    }

    /// Sends a deletion. The error number `not_found` counts as success.
    pub(super) fn delete(&mut self, message: &RouteNetlinkMessage, not_found: i32) -> io::Result<()> {
        match self.send(message, 0) {
            Err(error) if error.raw_os_error() == Some(not_found) => Ok(()),
            other => other.map(drop),
        }
    }
}

pub(super) fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// An IP address in network byte order.
pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The value of the first attribute of a variant.
macro_rules! find {
    ($message:expr, $variant:path) => {
        $message
            .attributes
            .iter()
            .find_map(|attribute| if let $variant(value) = attribute { Some(value) } else { None })
    };
}
pub(super) use find;
