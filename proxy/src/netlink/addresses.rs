//! Addresses of interfaces, and the interfaces.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use super::routes::{address, octets};
use super::{CREATE, DUMP, Message, REPLACE, Socket, attribute};

pub(super) const NEW_LINK: u16 = 16;
const GET_LINK: u16 = 18;
pub(super) const LINK_ADDRESS: u16 = 1;
pub(super) const LINK_NAME: u16 = 3;
pub(super) const LINK_MTU: u16 = 4;
/// `IFF_UP`.
pub(super) const LINK_UP: u32 = 1;
const NEW_ADDRESS: u16 = 20;
const DELETE_ADDRESS: u16 = 21;
const GET_ADDRESS: u16 = 22;
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;
const LABEL: u16 = 3;
const LIFETIMES: u16 = 6;
const MADE_BY: u16 = 11;
/// Who made the address, as `ip address` shows it (`proto 87`); kernels before 5.18 forget it.
const OURS: u8 = 87;
/// `IFA_F_NODAD`: usable at once.
const NO_DUPLICATE_DETECTION: u8 = 2;
const HOST_SCOPE: u8 = 254;

/// An interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Its number.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Its hardware address; empty if it has none.
    pub hardware: Vec<u8>,
}

/// What may change about an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkState {
    pub mtu: u32,
    /// Whether it is administratively up.
    pub up: bool,
    /// Whether a packet goes to its route's next hop. WireGuard and other tunnels go by its destination.
    pub has_neighbours: bool,
}

/// An address on an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressEntry {
    /// The interface's number.
    pub link: u32,
    /// The address.
    pub address: IpAddr,
    /// Bits of the network part.
    pub prefix: u8,
    /// IPv4 alone: a text that begins with the interface's name, at most 15 bytes long.
    pub label: Option<String>,
    /// Whether this program made it.
    pub ours: bool,
    /// Whether only this machine may use it as a source.
    pub host_only: bool,
}

impl AddressEntry {
    fn message(&self, kind: u16, flags: u16) -> Message {
        let family = if self.address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
        let scope = if self.host_only { HOST_SCOPE } else { 0 };
        // struct ifaddrmsg: family, prefix length, flags, scope, index.
        let mut fixed =
            vec![u8::try_from(family).expect("small"), self.prefix, NO_DUPLICATE_DETECTION, scope];
        fixed.extend_from_slice(&self.link.to_ne_bytes());
        let bytes = octets(self.address);
        let message = Message::new(kind, flags, &fixed).attribute(LOCAL, &bytes).attribute(ADDRESS, &bytes);
        let message = if self.ours { message.attribute(MADE_BY, &[OURS]) } else { message };
        // IPv6 has no secondary addresses; only a deprecated one is not chosen as a source.
        let deprecated = [0, u32::MAX, 0, 0].map(u32::to_ne_bytes).concat();
        let message = if self.ours && self.address.is_ipv6() {
            message.attribute(LIFETIMES, &deprecated)
        } else {
            message
        };
        match &self.label {
            Some(label) => message.attribute(LABEL, &[label.as_bytes(), b"\0"].concat()),
            None => message,
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned()
}

impl Socket {
    /// All interfaces of the namespace.
    pub fn links(&mut self) -> io::Result<Vec<Link>> {
        let answers = self.request(&Message::new(GET_LINK, DUMP, &[0; 16]))?;
        let links = answers.iter().filter(|(kind, _)| *kind == NEW_LINK).filter_map(|(_, body)| {
            Some(Link {
                index: u32::from_ne_bytes(body.get(4..8)?.try_into().ok()?),
                name: text(attribute(body.get(16..)?, LINK_NAME)?),
                hardware: attribute(body.get(16..)?, LINK_ADDRESS).unwrap_or_default().to_vec(),
            })
        });
        Ok(links.collect())
    }

    /// Their states, by index.
    pub(crate) fn link_states(&mut self) -> io::Result<BTreeMap<u32, LinkState>> {
        let responses = self.request(&Message::new(GET_LINK, DUMP, &[0; 16]))?;
        let number = |bytes: &[u8]| Some(u32::from_ne_bytes(bytes.try_into().ok()?));
        let states = responses.iter().filter(|(kind, _)| *kind == NEW_LINK).filter_map(|(_, body)| {
            let mtu = number(attribute(body.get(16..)?, LINK_MTU)?)?;
            let flags = number(&body[8..12])?;
            let has_neighbours = flags & (libc::IFF_NOARP | libc::IFF_POINTOPOINT).unsigned_abs() == 0;
            Some((number(&body[4..8])?, LinkState { mtu, up: flags & LINK_UP != 0, has_neighbours }))
        });
        Ok(states.collect())
    }

    /// All addresses of the namespace.
    pub fn addresses(&mut self) -> io::Result<Vec<AddressEntry>> {
        let answers = self.request(&Message::new(GET_ADDRESS, DUMP, &[0; 8]))?;
        let entries = answers.iter().filter(|(kind, _)| *kind == NEW_ADDRESS).filter_map(|(_, body)| {
            let rest = body.get(8..)?;
            // On point-to-point links ADDRESS is the other end.
            let bytes = attribute(rest, LOCAL).or_else(|| attribute(rest, ADDRESS))?;
            Some(AddressEntry {
                link: u32::from_ne_bytes(body.get(4..8)?.try_into().ok()?),
                address: address(bytes)?,
                prefix: body[1],
                label: attribute(rest, LABEL).map(text),
                ours: attribute(rest, MADE_BY) == Some(&[OURS]),
                host_only: body[3] == HOST_SCOPE,
            })
        });
        Ok(entries.collect())
    }

    /// Gives an interface an address; one it has already is a success.
    pub fn add_address(&mut self, entry: &AddressEntry) -> io::Result<()> {
        self.request(&entry.message(NEW_ADDRESS, CREATE | REPLACE)).map(|_| ())
    }

    /// Takes an address away; one that is gone is a success.
    pub fn delete_address(&mut self, entry: &AddressEntry) -> io::Result<()> {
        match self.request(&entry.message(DELETE_ADDRESS, 0)) {
            Err(error) if error.raw_os_error() == Some(libc::EADDRNOTAVAIL) => Ok(()),
            other => other.map(|_| ()),
        }
    }
}
