//! VXLAN devices, and the static neighbour and forwarding entries that lead through them.

use std::io;
use std::net::IpAddr;

use super::addresses::{LINK_ADDRESS, LINK_MTU, LINK_NAME, LINK_UP, NEW_LINK};
use super::routes::{address, octets};
use super::{CREATE, DUMP, Message, REPLACE, Socket, attribute, encode, nested};

const DELETE_LINK: u16 = 17;
const LINK_INFO: u16 = 18;
const INFO_KIND: u16 = 1;
const INFO_DATA: u16 = 2;
const VXLAN_ID: u16 = 1;
const VXLAN_LOCAL: u16 = 4;
const VXLAN_LEARNING: u16 = 7;
const VXLAN_PORT: u16 = 15;
const VXLAN_LOCAL6: u16 = 17;
const NEW_NEIGHBOUR: u16 = 28;
const DELETE_NEIGHBOUR: u16 = 29;
const GET_NEIGHBOUR: u16 = 30;
const DESTINATION: u16 = 1;
const HARDWARE: u16 = 2;

/// The settings of a VXLAN device that does not learn from traffic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Vxlan {
    pub name: &'static str,
    pub vni: u32,
    pub port: u16,
    /// The source address of the outer packets.
    pub local: IpAddr,
    pub mac: [u8; 6],
    pub mtu: u32,
}

/// The table that holds a [`Neighbour`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NeighbourTable {
    /// ARP and NDP: from a next hop to its MAC address.
    Ip,
    /// The forwarding database: from a MAC address to the remote end of the tunnel.
    Fdb,
}

/// A permanent entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Neighbour {
    pub table: NeighbourTable,
    pub link: u32,
    pub address: IpAddr,
    pub mac: [u8; 6],
}

impl Neighbour {
    fn message(&self, kind: u16, flags: u16) -> Message {
        let (family, entry_flags) = match self.table {
            NeighbourTable::Fdb => (libc::AF_BRIDGE, libc::NTF_SELF),
            NeighbourTable::Ip if self.address.is_ipv4() => (libc::AF_INET, 0),
            NeighbourTable::Ip => (libc::AF_INET6, 0),
        };
        Message::new(kind, flags, &neighbour_header(family, self.link, libc::NUD_PERMANENT, entry_flags))
            .attribute(DESTINATION, &octets(self.address))
            .attribute(HARDWARE, &self.mac)
    }
}

/// struct ndmsg: family, padding, index, state, flags, type.
fn neighbour_header(family: i32, link: u32, state: u16, flags: u8) -> Vec<u8> {
    let family = [u8::try_from(family).expect("families are numbered below 256"), 0, 0, 0];
    [&family[..], &link.to_ne_bytes(), &state.to_ne_bytes(), &[flags, 0]].concat()
}

/// struct ifinfomsg: family and type, index, flags, mask of the flags to change.
fn link_header(index: u32, flags: u32) -> Vec<u8> {
    [0, index, flags, flags].map(u32::to_ne_bytes).concat()
}

impl Socket {
    /// Creates a device and brings it up.
    pub(crate) fn add_vxlan(&mut self, device: &Vxlan) -> io::Result<()> {
        let data = [
            encode(VXLAN_ID, &device.vni.to_ne_bytes()),
            encode(if device.local.is_ipv4() { VXLAN_LOCAL } else { VXLAN_LOCAL6 }, &octets(device.local)),
            encode(VXLAN_LEARNING, &[0]),
            encode(VXLAN_PORT, &device.port.to_be_bytes()),
        ];
        let message = Message::new(NEW_LINK, CREATE, &link_header(0, LINK_UP))
            .attribute(LINK_NAME, &[device.name.as_bytes(), b"\0"].concat())
            .attribute(LINK_ADDRESS, &device.mac)
            .attribute(LINK_MTU, &device.mtu.to_ne_bytes())
            .nested(LINK_INFO, &[encode(INFO_KIND, b"vxlan"), nested(INFO_DATA, &data.concat())].concat());
        self.request(&message).map(drop)
    }

    /// Sets the MTU of a link and brings it up.
    pub(crate) fn set_link_up(&mut self, index: u32, mtu: u32) -> io::Result<()> {
        let message = Message::new(NEW_LINK, 0, &link_header(index, LINK_UP));
        self.request(&message.attribute(LINK_MTU, &mtu.to_ne_bytes())).map(drop)
    }

    /// Deletes a link, and with it its addresses, routes and neighbours.
    pub(crate) fn delete_link(&mut self, index: u32) -> io::Result<()> {
        self.request(&Message::new(DELETE_LINK, 0, &link_header(index, 0))).map(drop)
    }

    /// The permanent entries of a link in both tables.
    pub(crate) fn neighbours(&mut self, link: u32) -> io::Result<Vec<Neighbour>> {
        let mut entries = Vec::new();
        for (table, family) in [(NeighbourTable::Ip, libc::AF_UNSPEC), (NeighbourTable::Fdb, libc::AF_BRIDGE)]
        {
            let responses =
                self.request(&Message::new(GET_NEIGHBOUR, DUMP, &neighbour_header(family, 0, 0, 0)))?;
            entries.extend(responses.iter().filter_map(|(_, body)| {
                let rest = body.get(12..)?;
                let is_permanent = u16::from_ne_bytes([body[8], body[9]]) & libc::NUD_PERMANENT != 0;
                let address = address(attribute(rest, DESTINATION)?)?;
                let mac = attribute(rest, HARDWARE)?.try_into().ok()?;
                (is_permanent && body[4..8] == link.to_ne_bytes()).then_some(Neighbour {
                    table,
                    link,
                    address,
                    mac,
                })
            }));
        }
        Ok(entries)
    }

    pub(crate) fn add_neighbour(&mut self, entry: &Neighbour) -> io::Result<()> {
        self.request(&entry.message(NEW_NEIGHBOUR, CREATE | REPLACE)).map(drop)
    }

    pub(crate) fn delete_neighbour(&mut self, entry: &Neighbour) -> io::Result<()> {
        self.request(&entry.message(DELETE_NEIGHBOUR, 0)).map(drop)
    }
}
