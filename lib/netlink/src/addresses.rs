//! Network interfaces and their addresses.

use std::io;
use std::net::IpAddr;

use super::message::fixed;
use super::rtnetlink::{address, c_string, family, octets};
use super::{CREATE, Message, REPLACE, Socket, attribute};

// From `linux/if_addr.h`; libc lacks them.
const IFA_RT_PRIORITY: u16 = 9;
const IFA_PROTO: u16 = 11;
/// The protocol number that marks the proxy's addresses (`proto 87` in `ip address`). Kernels before 5.18 drop it.
const PROXY_PROTOCOL: u8 = 87;
/// The metric that marks the proxy's addresses on those kernels too ("wl" and 87). A single address routes nothing.
pub(super) const PROXY_METRIC: u32 = 0x776c_0057;
/// The suffix of the label of IPv4 addresses that the proxy added, if the interface's name leaves room for it.
pub const LABEL_SUFFIX: &str = ":wl";

/// An interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The interface index.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The MAC address; empty if there is none.
    pub hardware: Vec<u8>,
    /// The MTU in bytes.
    pub mtu: u32,
    /// Whether it is administratively up.
    pub up: bool,
    /// Whether a packet goes to its route's next hop. WireGuard and other tunnels go by its destination.
    pub has_neighbours: bool,
    /// Whether it has a carrier, and is not the loopback interface.
    pub has_carrier: bool,
}

/// An address on an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressEntry {
    /// The interface index.
    pub link: u32,
    /// The address.
    pub address: IpAddr,
    /// The prefix length.
    pub prefix: u8,
    /// The IPv4 address label, which begins with the interface name and has at most 15 bytes.
    pub label: Option<String>,
    /// Whether the proxy added the address.
    pub ours: bool,
    /// Whether the address has host scope.
    pub host_only: bool,
}

impl AddressEntry {
    /// Whether the address has the proxy's protocol number, metric or label.
    pub fn is_proxy_owned(&self) -> bool {
        self.ours || self.label.as_ref().is_some_and(|label| label.ends_with(LABEL_SUFFIX))
    }

    fn message(&self, kind: u16, flags: u16) -> Message {
        let scope = if self.host_only { libc::RT_SCOPE_HOST } else { libc::RT_SCOPE_UNIVERSE };
        let ifaddrmsg =
            [[family(self.address), self.prefix, libc::IFA_F_NODAD as u8, scope], self.link.to_ne_bytes()];
        // IPv6 has no secondary addresses; only a deprecated one is not chosen as a source.
        // `struct ifa_cacheinfo` holds the preferred and the valid lifetime, then two timestamps.
        let deprecated = [0, u32::MAX, 0, 0].map(u32::to_ne_bytes).concat();
        Message::new(kind, flags, ifaddrmsg.as_flattened())
            .attribute(libc::IFA_LOCAL, &octets(self.address))
            .attribute(libc::IFA_ADDRESS, &octets(self.address))
            .optional(IFA_PROTO, self.ours.then_some([PROXY_PROTOCOL]))
            .optional(IFA_RT_PRIORITY, self.ours.then_some(PROXY_METRIC.to_ne_bytes()))
            .optional(libc::IFA_CACHEINFO, (self.ours && self.address.is_ipv6()).then_some(deprecated))
            .optional(libc::IFA_LABEL, self.label.as_deref().map(c_string))
    }

    fn decode(ifaddrmsg: [u8; 8], fields: &[u8]) -> Option<Self> {
        let [_family, prefix, _flags, scope, index @ ..] = ifaddrmsg;
        Some(Self {
            link: u32::from_ne_bytes(index),
            // On point-to-point links `IFA_ADDRESS` is the other end.
            address: address(attribute(fields, libc::IFA_LOCAL).or(attribute(fields, libc::IFA_ADDRESS))?)?,
            prefix,
            label: attribute(fields, libc::IFA_LABEL).map(text),
            ours: fixed(fields, IFA_PROTO) == Some([PROXY_PROTOCOL])
                || fixed(fields, IFA_RT_PRIORITY) == Some(PROXY_METRIC.to_ne_bytes()),
            host_only: scope == libc::RT_SCOPE_HOST,
        })
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned()
}

fn link(ifinfomsg: [u8; 16], fields: &[u8]) -> Option<Link> {
    let [_family_and_type, index, flags, _change] = ifinfomsg.as_chunks().0 else { return None };
    let flags = i32::from_ne_bytes(*flags);
    Some(Link {
        index: u32::from_ne_bytes(*index),
        name: text(attribute(fields, libc::IFLA_IFNAME)?),
        hardware: attribute(fields, libc::IFLA_ADDRESS).unwrap_or_default().to_vec(),
        mtu: u32::from_ne_bytes(fixed(fields, libc::IFLA_MTU)?),
        up: flags & libc::IFF_UP != 0,
        has_neighbours: flags & (libc::IFF_NOARP | libc::IFF_POINTOPOINT) == 0,
        has_carrier: flags & (libc::IFF_LOWER_UP | libc::IFF_LOOPBACK) == libc::IFF_LOWER_UP,
    })
}

impl Socket {
    /// All interfaces of the namespace.
    pub fn links(&mut self) -> io::Result<Vec<Link>> {
        self.dump(libc::RTM_GETLINK, libc::AF_UNSPEC, link)
    }

    /// All addresses of the namespace.
    pub fn addresses(&mut self) -> io::Result<Vec<AddressEntry>> {
        self.dump(libc::RTM_GETADDR, libc::AF_UNSPEC, AddressEntry::decode)
    }

    /// Adds an address to an interface. Succeeds if it is there already.
    pub fn add_address(&mut self, entry: &AddressEntry) -> io::Result<()> {
        self.request(&entry.message(libc::RTM_NEWADDR, CREATE | REPLACE)).map(drop)
    }

    /// Deletes an address. Succeeds if it is absent.
    pub fn delete_address(&mut self, entry: &AddressEntry) -> io::Result<()> {
        self.delete(&entry.message(libc::RTM_DELADDR, 0), libc::EADDRNOTAVAIL)
    }
}
