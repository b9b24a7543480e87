//! Conntrack entries, listed and deleted over ctnetlink.

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::rtnetlink::{address, family};
use super::{DUMP, Message, Socket, attribute};

/// `NFNL_SUBSYS_CTNETLINK << 8` and its requests.
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const ZONE: u16 = 18;
const ADDRESSES: u16 = 1;
const PROTOCOL: u16 = 2;

/// A conntrack entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The IP protocol, such as `libc::IPPROTO_UDP`.
    pub protocol: i32,
    /// The source of the original direction: the client.
    pub from: SocketAddr,
    /// The destination of the original direction, before DNAT.
    pub to: SocketAddr,
    /// The source of the reply direction: the endpoint.
    pub answered_by: SocketAddr,
    /// The original tuple as the kernel encodes it, which identifies the entry.
    original: Vec<u8>,
    zone: Option<Vec<u8>>,
}

struct Tuple {
    protocol: u8,
    source: SocketAddr,
    destination: SocketAddr,
}

fn tuple(bytes: &[u8]) -> Option<Tuple> {
    let (addresses, protocol) = (attribute(bytes, ADDRESSES)?, attribute(bytes, PROTOCOL)?);
    // Attributes 1 and 2 are IPv4's source and destination, 3 and 4 IPv6's.
    let side = |four: u16, six: u16, port: u16| {
        let found = attribute(addresses, four).or_else(|| attribute(addresses, six))?;
        let port =
            attribute(protocol, port).and_then(|bytes| bytes.try_into().ok()).map_or(0, u16::from_be_bytes);
        Some(SocketAddr::new(address(found)?, port))
    };
    Some(Tuple {
        protocol: *attribute(protocol, 1)?.first()?,
        source: side(1, 3, 2)?,
        destination: side(2, 4, 3)?,
    })
}

impl Socket {
    /// Lists the conntrack entries in the address family of `of`.
    pub fn flows(&mut self, of: IpAddr) -> io::Result<Vec<Flow>> {
        self.flows_where(of, |_| true)
    }

    /// Keeps only the wanted entries: the table may have millions.
    fn flows_where(&mut self, of: IpAddr, is_wanted: impl Fn(&Flow) -> bool) -> io::Result<Vec<Flow>> {
        let decode = |body: &[u8]| {
            let rest = body.get(4..)?;
            let original = attribute(rest, ORIGINAL)?;
            let (sent, reply) = (tuple(original)?, tuple(attribute(rest, REPLY)?)?);
            Some(Flow {
                protocol: sent.protocol.into(),
                from: sent.source,
                to: sent.destination,
                answered_by: reply.source,
                original: original.to_vec(),
                zone: attribute(rest, ZONE).map(<[u8]>::to_vec),
            })
        };
        let mut flows = Vec::new();
        self.request_each(&Message::new(GET, DUMP, &nfgenmsg(of)), |_, body| {
            flows.extend(decode(body).filter(&is_wanted))
        })?;
        Ok(flows)
    }

    /// Deletes the stale conntrack entries of both families, and returns their number.
    pub fn delete_stale_flows(&mut self, is_stale: impl Fn(&Flow) -> bool) -> io::Result<u64> {
        let mut count = 0;
        for of in [IpAddr::from([0; 4]), IpAddr::from([0; 16])] {
            for flow in &self.flows_where(of, &is_stale)? {
                self.delete_flow(flow)?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Deletes a conntrack entry, so that the flow's next packet passes the rules again. Succeeds if it is absent.
    fn delete_flow(&mut self, flow: &Flow) -> io::Result<()> {
        let header = nfgenmsg(flow.to.ip());
        let message = Message::new(DELETE, 0, &header).nested(ORIGINAL, &flow.original);
        self.delete(&message.optional(ZONE, flow.zone.as_ref()), libc::ENOENT)
    }
}

/// `struct nfgenmsg` for the address family of `of`.
fn nfgenmsg(of: IpAddr) -> [u8; 4] {
    [family(of), 0, 0, 0]
}
