//! Network interfaces and their addresses.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage::{DelAddress, GetAddress, GetLink, NewAddress};
use netlink_packet_route::address::{
    AddressAttribute, AddressHeaderFlags, AddressMessage, AddressProtocol, AddressScope, CacheInfo,
};
use netlink_packet_route::link::{LinkFlags, LinkHeader, LinkMessage};

use super::rtnetlink::{family, find};
use super::{CREATE, DUMP, REPLACE, Socket, attribute};

/// The protocol number that marks the proxy's addresses (`proto 87` in `ip address`). Kernels before 5.18 drop it.
const PROXY_PROTOCOL: AddressProtocol = AddressProtocol::Other(87);
/// The metric that marks the proxy's addresses on those kernels too ("wl" and 87). A single address routes nothing.
const PROXY_METRIC: u32 = 0x776c_0057;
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
}

/// The mutable state of an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkState {
    /// The MTU in bytes.
    pub mtu: u32,
    /// Whether it is administratively up.
    pub up: bool,
    /// Whether a packet goes to its route's next hop. WireGuard and other tunnels go by its destination.
    pub has_neighbours: bool,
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

    fn message(&self) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header.family = family(self.address);
        message.header.prefix_len = self.prefix;
        message.header.flags = AddressHeaderFlags::Nodad;
        message.header.scope = if self.host_only { AddressScope::Host } else { AddressScope::Universe };
        message.header.index = self.link;
        message.attributes =
            vec![AddressAttribute::Local(self.address), AddressAttribute::Address(self.address)];
        message.attributes.extend(self.ours.then_some(AddressAttribute::Protocol(PROXY_PROTOCOL)));
        message.attributes.extend(self.ours.then_some(AddressAttribute::RoutePriority(PROXY_METRIC)));
        if self.ours && self.address.is_ipv6() {
            // IPv6 has no secondary addresses; only a deprecated one is not chosen as a source.
            let mut deprecated = CacheInfo::default();
            deprecated.ifa_valid = u32::MAX;
            message.attributes.push(AddressAttribute::CacheInfo(deprecated));
        }
        message.attributes.extend(self.label.clone().map(AddressAttribute::Label));
        message
    }
}

/// Parses a link from three attributes only: a whole `LinkMessage` fails on any that the kernel has since extended.
fn link(body: &[u8]) -> Option<(Link, LinkState)> {
    let header = LinkHeader::parse(body).ok()?;
    let find = |kind| attribute(body.get(size_of::<libc::ifinfomsg>()..)?, kind);
    let link = Link {
        index: header.index,
        name: String::from_utf8_lossy(find(libc::IFLA_IFNAME)?).trim_end_matches('\0').to_owned(),
        hardware: find(libc::IFLA_ADDRESS).unwrap_or_default().to_vec(),
    };
    let state = LinkState {
        mtu: u32::from_ne_bytes(find(libc::IFLA_MTU)?.try_into().ok()?),
        up: header.flags.contains(LinkFlags::Up),
        has_neighbours: !header.flags.intersects(LinkFlags::Noarp | LinkFlags::Pointopoint),
    };
    Some((link, state))
}

impl Socket {
    fn dump_links(&mut self) -> io::Result<impl Iterator<Item = (Link, LinkState)> + use<>> {
        Ok(self.send(&GetLink(LinkMessage::default()), DUMP)?.into_iter().filter_map(|(_, body)| link(&body)))
    }

    /// All interfaces of the namespace.
    pub fn links(&mut self) -> io::Result<Vec<Link>> {
        Ok(self.dump_links()?.map(|(link, _)| link).collect())
    }

    /// The state of each interface, by index.
    pub fn link_states(&mut self) -> io::Result<BTreeMap<u32, LinkState>> {
        Ok(self.dump_links()?.map(|(link, state)| (link.index, state)).collect())
    }

    /// All addresses of the namespace.
    pub fn addresses(&mut self) -> io::Result<Vec<AddressEntry>> {
        let messages = self.dump::<AddressMessage>(&GetAddress(AddressMessage::default()))?;
        let entries = messages.iter().filter_map(|message| {
            Some(AddressEntry {
                link: message.header.index,
                // On point-to-point links `Address` is the other end.
                address: *find!(message, AddressAttribute::Local)
                    .or(find!(message, AddressAttribute::Address))?,
                prefix: message.header.prefix_len,
                label: find!(message, AddressAttribute::Label).cloned(),
                ours: find!(message, AddressAttribute::Protocol) == Some(&PROXY_PROTOCOL)
                    || find!(message, AddressAttribute::RoutePriority) == Some(&PROXY_METRIC),
                host_only: message.header.scope == AddressScope::Host,
            })
        });
        Ok(entries.collect())
    }

    /// Adds an address to an interface. Succeeds if it is there already.
    pub fn add_address(&mut self, entry: &AddressEntry) -> io::Result<()> {
        self.send(&NewAddress(entry.message()), CREATE | REPLACE).map(drop)
    }

    /// Deletes an address. Succeeds if it is absent.
    pub fn delete_address(&mut self, entry: &AddressEntry) -> io::Result<()> {
        self.delete(&DelAddress(entry.message()), libc::EADDRNOTAVAIL)
    }
}
