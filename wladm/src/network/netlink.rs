//! Configures links, addresses and routes by rtnetlink. `ip` cannot stand in: SELinux runs it in a confined domain that
//! may not reach into another process's network namespace.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use ipnet::IpNet;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::sys::socket::{self, MsgFlags, SockFlag, SockProtocol, SockType};

/// An acknowledgement quotes at most the request.
const RESPONSE_BYTES: usize = 4096;

/// A link's name and MAC address.
pub(super) type End<'a> = (&'a str, [u8; 6]);

/// A blocking socket in the network namespace of the thread that opened it. Links are given by index.
#[derive(Debug)]
pub(super) struct Socket(OwnedFd);

impl Socket {
    pub(super) fn open() -> io::Result<Self> {
        let (family, protocol) = (socket::AddressFamily::Netlink, SockProtocol::NetlinkRoute);
        Ok(Self(socket::socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?))
    }

    /// Creates a veth pair with `peer` in `namespace`. Both ends are down.
    pub(super) fn add_veth(&self, own: End<'_>, peer: End<'_>, namespace: &File) -> io::Result<()> {
        let [mut own, mut peer] = [own, peer].map(|(name, mac)| {
            let mut link = named(name);
            link.attributes.push(LinkAttribute::Address(mac.to_vec()));
            link
        });
        peer.attributes.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
        let data = LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer)));
        own.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Veth), data]));
        self.request(RouteNetlinkMessage::NewLink(own), NLM_F_CREATE)
    }

    pub(super) fn set_up(&self, name: &str) -> io::Result<()> {
        let mut link = named(name);
        (link.header.flags, link.header.change_mask) = (LinkFlags::Up, LinkFlags::Up);
        self.request(RouteNetlinkMessage::SetLink(link), 0)
    }

    pub(super) fn delete_link(&self, name: &str) -> io::Result<()> {
        self.request(RouteNetlinkMessage::DelLink(named(name)), 0)
    }

    /// Adds a single address, without duplicate address detection.
    pub(super) fn add_address(&self, link: u32, address: IpAddr) -> io::Result<()> {
        let mut message = AddressMessage::default();
        message.header.family = family(address);
        message.header.prefix_len = IpNet::from(address).prefix_len();
        message.header.flags = AddressHeaderFlags::Nodad;
        message.header.index = link;
        message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::Address(address)];
        self.request(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Adds a permanent ARP or NDP entry.
    pub(super) fn add_neighbour(&self, link: u32, address: IpAddr, mac: [u8; 6]) -> io::Result<()> {
        let mut message = NeighbourMessage::default();
        message.header.family = family(address);
        message.header.ifindex = link;
        message.header.state = NeighbourState::Permanent;
        message.attributes = vec![
            NeighbourAttribute::Destination(address.into()),
            NeighbourAttribute::LinkLayerAddress(mac.to_vec()),
        ];
        self.request(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Routes a single address straight to a link.
    pub(super) fn add_host_route(&self, link: u32, address: IpAddr) -> io::Result<()> {
        let mut message = route(link, address);
        message.header.destination_prefix_length = IpNet::from(address).prefix_len();
        message.header.scope = RouteScope::Link;
        message.attributes.push(RouteAttribute::Destination(address.into()));
        self.request(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Adds a default route through a gateway that is in none of the link's subnets.
    pub(super) fn add_default_route(&self, link: u32, gateway: IpAddr) -> io::Result<()> {
        let mut message = route(link, gateway);
        message.header.flags = RouteFlags::Onlink;
        message.attributes.push(RouteAttribute::Gateway(gateway.into()));
        self.request(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    fn request(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        request.finalize();
        let (mut bytes, mut response) = (vec![0; request.buffer_len()], [0; RESPONSE_BYTES]);
        request.serialize(&mut bytes);
        socket::send(self.0.as_raw_fd(), &bytes, MsgFlags::empty())?;
        let length = socket::recv(self.0.as_raw_fd(), &mut response, MsgFlags::empty())?;
        let response = NetlinkMessage::<RouteNetlinkMessage>::deserialize(&response[..length]);
        match response.map_err(io::Error::other)?.payload {
            NetlinkPayload::Error(error) if error.code.is_some() => Err(error.to_io()),
            _ => Ok(()),
        }
    }
}

fn named(name: &str) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes.push(LinkAttribute::IfName(name.to_owned()));
    link
}

/// A route of the main table in the family of `address`, as yet without a destination.
fn route(link: u32, address: IpAddr) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(address);
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Boot;
    message.header.kind = RouteType::Unicast;
    message.attributes.push(RouteAttribute::Oif(link));
    message
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}
