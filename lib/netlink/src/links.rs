//! Tunnel devices and veth pairs, and their static neighbour and forwarding entries.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use super::message::fixed;
use super::rtnetlink::{address, c_string, family, octets};
use super::{CREATE, Message, REPLACE, Socket, attribute, encode};

// From `linux/if_link.h` and `linux/veth.h`; libc lacks them.
const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PORT: u16 = 15;
const IFLA_VXLAN_LOCAL6: u16 = 17;
const VETH_INFO_PEER: u16 = 1;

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
    fn message(&self, kind: u16, flags: u16) -> Message {
        let (family, entry_flags) = match self.table {
            NeighbourTable::Fdb => (libc::AF_BRIDGE as u8, libc::NTF_SELF),
            NeighbourTable::Ip => (family(self.address), 0),
        };
        let state = libc::NUD_PERMANENT.to_ne_bytes();
        let ndmsg = [&[family, 0, 0, 0][..], &self.link.to_ne_bytes(), &state, &[entry_flags, 0]];
        Message::new(kind, flags, &ndmsg.concat())
            .attribute(libc::NDA_DST, &octets(self.address))
            .attribute(libc::NDA_LLADDR, &self.mac)
    }

    fn permanent(table: NeighbourTable, ndmsg: [u8; 12], fields: &[u8]) -> Option<Self> {
        let [_family, index, [state @ .., _flags, _type]] = ndmsg.as_chunks::<4>().0 else { return None };
        let address = address(attribute(fields, libc::NDA_DST)?)?;
        let mac = fixed(fields, libc::NDA_LLADDR)?;
        let is_permanent = u16::from_ne_bytes(*state) & libc::NUD_PERMANENT != 0;
        is_permanent.then_some(Self { table, link: u32::from_ne_bytes(*index), address, mac })
    }
}

/// A request for a link that is to be up.
fn link(kind: u16, flags: u16, index: u32) -> Message {
    let up = libc::IFF_UP.to_ne_bytes();
    // `struct ifinfomsg`: family and type, index, flags, and the mask of the flags to change.
    Message::new(kind, flags, [[0; 4], index.to_ne_bytes(), up, up].as_flattened())
}

/// The value of `IFLA_LINKINFO`: a driver's name and its settings.
fn link_info(driver: &str, data: &[u8]) -> Vec<u8> {
    [encode(libc::IFLA_INFO_KIND, &c_string(driver)), encode(libc::IFLA_INFO_DATA, data)].concat()
}

impl Socket {
    /// Creates a device and brings it up.
    pub fn add_vxlan(&mut self, device: &Vxlan) -> io::Result<()> {
        let local = if device.local.is_ipv4() { IFLA_VXLAN_LOCAL } else { IFLA_VXLAN_LOCAL6 };
        let data = [
            encode(IFLA_VXLAN_ID, &device.vni.to_ne_bytes()),
            encode(local, &octets(device.local)),
            encode(IFLA_VXLAN_LEARNING, &[0]),
            encode(IFLA_VXLAN_PORT, &device.port.to_be_bytes()),
        ];
        let message = link(libc::RTM_NEWLINK, CREATE, 0)
            .attribute(libc::IFLA_IFNAME, &c_string(device.name))
            .attribute(libc::IFLA_ADDRESS, &device.mac)
            .attribute(libc::IFLA_MTU, &device.mtu.to_ne_bytes())
            .attribute(libc::IFLA_LINKINFO, &link_info("vxlan", &data.concat()));
        self.request(&message).map(drop)
    }

    /// Creates a WireGuard device and brings it up. Fails with `EOPNOTSUPP` if the kernel lacks the module.
    pub fn add_wireguard(&mut self, name: &str) -> io::Result<()> {
        let message = link(libc::RTM_NEWLINK, CREATE, 0)
            .attribute(libc::IFLA_IFNAME, &c_string(name))
            .attribute(libc::IFLA_LINKINFO, &encode(libc::IFLA_INFO_KIND, &c_string("wireguard")));
        self.request(&message).map(drop)
    }

    /// Creates a veth pair from two names and MAC addresses, with the second end in `namespace`. Both ends are down.
    pub fn add_veth(&mut self, ends: [(&str, [u8; 6]); 2], namespace: BorrowedFd<'_>) -> io::Result<()> {
        let [own, mut peer] = ends.map(|(name, mac)| {
            let header = vec![0; size_of::<libc::ifinfomsg>()];
            [header, encode(libc::IFLA_IFNAME, &c_string(name)), encode(libc::IFLA_ADDRESS, &mac)].concat()
        });
        peer.extend(encode(libc::IFLA_NET_NS_FD, &namespace.as_raw_fd().to_ne_bytes()));
        let info = link_info("veth", &encode(VETH_INFO_PEER, &peer));
        self.request(&Message::new(libc::RTM_NEWLINK, CREATE, &own).attribute(libc::IFLA_LINKINFO, &info))
            .map(drop)
    }

    /// Brings a link up.
    pub fn set_up(&mut self, index: u32) -> io::Result<()> {
        self.request(&link(libc::RTM_NEWLINK, 0, index)).map(drop)
    }

    /// Sets the MTU of a link and brings it up.
    pub fn set_link_up(&mut self, index: u32, mtu: u32) -> io::Result<()> {
        self.request(&link(libc::RTM_NEWLINK, 0, index).attribute(libc::IFLA_MTU, &mtu.to_ne_bytes()))
            .map(drop)
    }

    /// Deletes a link, and with it its addresses, routes and neighbours.
    pub fn delete_link(&mut self, index: u32) -> io::Result<()> {
        self.request(&link(libc::RTM_DELLINK, 0, index)).map(drop)
    }

    /// The permanent entries of a link in both tables.
    pub fn neighbours(&mut self, link: u32) -> io::Result<Vec<Neighbour>> {
        let mut entries = Vec::new();
        for (table, family) in [(NeighbourTable::Ip, libc::AF_UNSPEC), (NeighbourTable::Fdb, libc::AF_BRIDGE)]
        {
            let decode = |header, fields: &[u8]| Neighbour::permanent(table, header, fields);
            entries.extend(self.dump(libc::RTM_GETNEIGH, family, decode)?);
        }
        entries.retain(|entry| entry.link == link);
        Ok(entries)
    }

    /// Adds or replaces an entry.
    pub fn add_neighbour(&mut self, entry: &Neighbour) -> io::Result<()> {
        self.request(&entry.message(libc::RTM_NEWNEIGH, CREATE | REPLACE)).map(drop)
    }

    /// Deletes an entry. Fails if it is absent.
    pub fn delete_neighbour(&mut self, entry: &Neighbour) -> io::Result<()> {
        self.request(&entry.message(libc::RTM_DELNEIGH, 0)).map(drop)
    }
}
