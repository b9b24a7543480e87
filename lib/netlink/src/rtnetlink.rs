//! The requests and attribute values that addresses, links, routes and rules share; see rtnetlink(7).

use std::io;
use std::net::IpAddr;

use super::{DUMP, Message, Socket};

impl Socket {
    /// Lists the objects of a family that `decode` accepts, given each one's header of `N` bytes and its attributes.
    pub(super) fn dump<const N: usize, T>(
        &mut self,
        kind: u16,
        family: i32,
        decode: impl Fn([u8; N], &[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut header = [0; N];
        header[0] = family as u8;
        let mut objects = Vec::new();
        self.request_each(&Message::new(kind, DUMP, &header), |_, body| {
            objects.extend(body.split_first_chunk().and_then(|(header, fields)| decode(*header, fields)));
        })?;
        Ok(objects)
    }

    /// Sends a deletion. The error number `not_found` counts as success.
    pub(super) fn delete(&mut self, message: &Message, not_found: i32) -> io::Result<()> {
        match self.request(message) {
            Err(error) if error.raw_os_error() == Some(not_found) => Ok(()),
            other => other.map(drop),
        }
    }
}

pub(super) fn family(address: IpAddr) -> u8 {
    (if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}

/// An IP address in network byte order.
pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

pub(super) fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().into(),
        IpAddr::V6(ip) => ip.octets().into(),
    }
}

pub(super) fn c_string(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}
