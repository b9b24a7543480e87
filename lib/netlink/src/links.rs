//! Tunnel devices and veth pairs, and their static neighbour and forwarding entries.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelLink, DelNeighbour, GetNeighbour, NewLink, NewNeighbour};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};

use super::rtnetlink::{address, family, find};
use super::{CREATE, REPLACE, Socket};

/// The settings of a VXLAN device that does not learn from traffic.
#[derive(Clone, Copy, Debug)]
pub struct Vxlan {
    /// The interface name.
    pub name: &'static str,
    /// The VXLAN network identifier.
    pub vni: u32,
    /// The UDP port of the outer packets.
    pub port: u16,
    /// The source address of the outer packets.
    pub local: IpAddr,
    /// The device's MAC address.
    pub mac: [u8; 6],
    /// The MTU of the inner packets.
    pub mtu: u32,
}

/// The table that holds a [`Neighbour`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NeighbourTable {
    /// ARP and NDP: from a next hop to its MAC address.
    Ip,
    /// The forwarding database: from a MAC address to the remote end of the tunnel.
    Fdb,
}

/// A permanent entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbour {
    /// The table that holds the entry.
    pub table: NeighbourTable,
    /// The interface index.
    pub link: u32,
    /// The next hop, or the remote end of the tunnel.
    pub address: IpAddr,
    /// The neighbour's MAC address.
    pub mac: [u8; 6],
}

impl Neighbour {
    fn message(&self) -> NeighbourMessage {
        let mut message = NeighbourMessage::default();
        (message.header.family, message.header.flags) = match self.table {
            NeighbourTable::Fdb => (AddressFamily::Bridge, NeighbourFlags::Own),
            NeighbourTable::Ip => (family(self.address), NeighbourFlags::empty()),
        };
        message.header.ifindex = self.link;
        message.header.state = NeighbourState::Permanent;
        message.attributes = vec![
            NeighbourAttribute::Destination(self.address.into()),
            NeighbourAttribute::LinkLayerAddress(self.mac.to_vec()),
        ];
        message
    }

    fn permanent(table: NeighbourTable, message: &NeighbourMessage) -> Option<Self> {
        let address = match find!(message, NeighbourAttribute::Destination)? {
            NeighbourAddress::Inet(address) => (*address).into(),
            NeighbourAddress::Inet6(address) => (*address).into(),
            NeighbourAddress::Other(bytes) => address(bytes)?,
            _ => return None,
        };
        let mac = find!(message, NeighbourAttribute::LinkLayerAddress)?.as_slice().try_into().ok()?;
        let is_permanent = u16::from(message.header.state) & libc::NUD_PERMANENT != 0;
        is_permanent.then_some(Self { table, link: message.header.ifindex, address, mac })
    }
}

/// A link that is to be up.
fn link(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    (message.header.flags, message.header.change_mask) = (LinkFlags::Up, LinkFlags::Up);
    message.attributes = attributes;
    message
}

impl Socket {
    /// Creates a device and brings it up.
    pub fn add_vxlan(&mut self, device: &Vxlan) -> io::Result<()> {
        let local = match device.local {
            IpAddr::V4(address) => InfoVxlan::Local(address),
            IpAddr::V6(address) => InfoVxlan::Local6(address),
        };
        let data =
            vec![InfoVxlan::Id(device.vni), local, InfoVxlan::Learning(false), InfoVxlan::Port(device.port)];
        let attributes = vec![
            LinkAttribute::IfName(device.name.to_owned()),
            LinkAttribute::Address(device.mac.to_vec()),
            LinkAttribute::Mtu(device.mtu),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Vxlan),
                LinkInfo::Data(InfoData::Vxlan(data)),
            ]),
        ];
        self.send(&NewLink(link(0, attributes)), CREATE).map(drop)
    }

    /// Creates a WireGuard device and brings it up. Fails with `EOPNOTSUPP` if the kernel lacks the module.
    pub fn add_wireguard(&mut self, name: &str) -> io::Result<()> {
        let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]);
        self.send(&NewLink(link(0, vec![LinkAttribute::IfName(name.to_owned()), kind])), CREATE).map(drop)
    }

    /// Creates a veth pair from two names and MAC addresses, with the second end in `namespace`. Both ends are down.
    pub fn add_veth(&mut self, ends: [(&str, [u8; 6]); 2], namespace: BorrowedFd<'_>) -> io::Result<()> {
        let [mut own, mut peer] = ends.map(|(name, mac)| {
            let mut end = LinkMessage::default();
            end.attributes = vec![LinkAttribute::IfName(name.into()), LinkAttribute::Address(mac.into())];
            end
        });
        peer.attributes.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
        let data = LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer)));
        own.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Veth), data]));
        self.send(&NewLink(own), CREATE).map(drop)
    }

    /// Brings a link up.
    pub fn set_up(&mut self, index: u32) -> io::Result<()> {
        self.send(&NewLink(link(index, Vec::new())), 0).map(drop)
    }

    /// Sets the MTU of a link and brings it up.
    pub fn set_link_up(&mut self, index: u32, mtu: u32) -> io::Result<()> {
        self.send(&NewLink(link(index, vec![LinkAttribute::Mtu(mtu)])), 0).map(drop)
    }

    /// Deletes a link, and with it its addresses, routes and neighbours.
    pub fn delete_link(&mut self, index: u32) -> io::Result<()> {
        self.send(&DelLink(link(index, Vec::new())), 0).map(drop)
    }

    /// The permanent entries of a link in both tables.
    pub fn neighbours(&mut self, link: u32) -> io::Result<Vec<Neighbour>> {
        let mut entries = Vec::new();
        for (table, family) in
            [(NeighbourTable::Ip, AddressFamily::Unspec), (NeighbourTable::Fdb, AddressFamily::Bridge)]
        {
            let mut request = NeighbourMessage::default();
            request.header.family = family;
            let messages = self.dump::<NeighbourMessage>(&GetNeighbour(request))?;
            entries.extend(messages.iter().filter_map(|message| Neighbour::permanent(table, message)));
        }
        entries.retain(|entry| entry.link == link);
        Ok(entries)
    }

    /// Adds or replaces an entry.
    pub fn add_neighbour(&mut self, entry: &Neighbour) -> io::Result<()> {
        self.send(&NewNeighbour(entry.message()), CREATE | REPLACE).map(drop)
    }

    /// Deletes an entry. Fails if it is absent.
    pub fn delete_neighbour(&mut self, entry: &Neighbour) -> io::Result<()> {
        self.send(&DelNeighbour(entry.message()), 0).map(drop)
    }
}
