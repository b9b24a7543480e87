//! The kernel's WireGuard devices, through the generic netlink family of `linux/wireguard.h`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use nix::sys::socket::SockProtocol;

use super::message::fixed;
use super::rtnetlink::{address, c_string, family, octets};
use super::{DUMP, Message, Response, Socket, attribute, attributes, encode, nested};

const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
const GENL_HEADER_BYTES: usize = 4;
/// The version in requests to both families.
const VERSION: u8 = 1;

const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;
const WGDEVICE_A_IFNAME: u16 = 2;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL: u16 = 5;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGPEER_F_REPLACE_ALLOWEDIPS: u32 = 2;
const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;

/// A Curve25519 key. No type that holds a private one implements `Debug`.
pub type Key = [u8; 32];

/// The configuration of a device.
#[derive(Default)]
pub struct Device {
    /// All zeros until it is set.
    pub private_key: Key,
    /// The UDP port to listen on.
    pub port: u16,
    /// The peers, by public key.
    pub peers: BTreeMap<Key, Peer>,
}

/// The configuration of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The device replaces it with the source of each authenticated packet.
    pub endpoint: Option<SocketAddr>,
    /// Zero turns keepalives off.
    pub keepalive_seconds: u16,
    /// The ranges that are sent to the peer and accepted from it.
    pub allowed_ips: BTreeSet<IpNet>,
}

/// One change to a device.
#[derive(PartialEq, Eq)]
pub enum Update {
    /// Changes the device's own settings.
    Interface {
        /// The device's new key.
        private_key: Key,
        /// The UDP port to listen on.
        port: u16,
    },
    /// Adds or changes a peer. Without an endpoint, the peer keeps the one that it has.
    SetPeer(Key, Peer),
    /// Removes the peer with this public key.
    RemovePeer(Key),
}

/// A socket for the `wireguard` family.
pub struct WireguardSocket {
    socket: Socket,
    family: u16,
}

impl WireguardSocket {
    /// Fails with `NotFound` if the kernel lacks WireGuard.
    pub fn open() -> io::Result<Self> {
        let mut socket = Socket::open(SockProtocol::NetlinkGeneric)?;
        Ok(Self { family: family_id(&mut socket, "wireguard")?, socket })
    }

    /// Reads the configuration of a device.
    pub fn get(&mut self, name: &str) -> io::Result<Device> {
        Ok(decode_device(&self.socket.request(&command(self.family, WG_CMD_GET_DEVICE, DUMP, name))?))
    }

    /// Applies one change to a device.
    pub fn set(&mut self, name: &str, update: &Update) -> io::Result<()> {
        self.socket.request(&encode_update(self.family, name, update)).map(drop)
    }
}

fn family_id(socket: &mut Socket, name: &str) -> io::Result<u16> {
    let request = Message::new(GENL_ID_CTRL, 0, &[CTRL_CMD_GETFAMILY, VERSION, 0, 0])
        .attribute(CTRL_ATTR_FAMILY_NAME, &c_string(name));
    let id = |(_, body): &Response| fixed(body.get(GENL_HEADER_BYTES..)?, CTRL_ATTR_FAMILY_ID);
    Ok(u16::from_ne_bytes(socket.request(&request)?.iter().find_map(id).ok_or(io::ErrorKind::InvalidData)?))
}

fn command(family: u16, command: u8, flags: u16, name: &str) -> Message {
    Message::new(family, flags, &[command, VERSION, 0, 0]).attribute(WGDEVICE_A_IFNAME, &c_string(name))
}

fn encode_update(family: u16, name: &str, update: &Update) -> Message {
    let message = command(family, WG_CMD_SET_DEVICE, 0, name);
    let (key, flags, settings) = match update {
        Update::Interface { private_key, port } => {
            return message
                .attribute(WGDEVICE_A_PRIVATE_KEY, private_key)
                .attribute(WGDEVICE_A_LISTEN_PORT, &port.to_ne_bytes());
        }
        Update::SetPeer(key, peer) => (key, WGPEER_F_REPLACE_ALLOWEDIPS, encode_peer(peer)),
        Update::RemovePeer(key) => (key, WGPEER_F_REMOVE_ME, Vec::new()),
    };
    let peer = [encode(WGPEER_A_PUBLIC_KEY, key), encode(WGPEER_A_FLAGS, &flags.to_ne_bytes()), settings];
    message.nested(WGDEVICE_A_PEERS, &nested(0, &peer.concat()))
}

fn encode_peer(peer: &Peer) -> Vec<u8> {
    let allowed_ips = peer.allowed_ips.iter().flat_map(|range| {
        let fields = [
            encode(WGALLOWEDIP_A_FAMILY, &address_family(range.addr())),
            encode(WGALLOWEDIP_A_IPADDR, &octets(range.addr())),
            encode(WGALLOWEDIP_A_CIDR_MASK, &[range.prefix_len()]),
        ];
        nested(0, &fields.concat())
    });
    [
        peer.endpoint.map(|to| encode(WGPEER_A_ENDPOINT, &encode_endpoint(to))).unwrap_or_default(),
        encode(WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL, &peer.keepalive_seconds.to_ne_bytes()),
        nested(WGPEER_A_ALLOWEDIPS, &Vec::from_iter(allowed_ips)),
    ]
    .concat()
}

/// A `sockaddr_in` or `sockaddr_in6`. The kernel ignores one of another length.
fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let head = [address_family(endpoint.ip()), endpoint.port().to_be_bytes()].concat();
    match endpoint.ip() {
        IpAddr::V4(ip) => [&head[..], &ip.octets(), &[0; 8]].concat(),
        IpAddr::V6(ip) => [&head[..], &[0; 4], &ip.octets(), &[0; 4]].concat(),
    }
}

fn address_family(ip: IpAddr) -> [u8; 2] {
    u16::from(family(ip)).to_ne_bytes()
}

/// Merges the messages of a dump, in which a peer may continue with only its key and more allowed IPs.
fn decode_device(responses: &[Response]) -> Device {
    let mut device = Device::default();
    for body in responses.iter().filter_map(|(_, body)| body.get(GENL_HEADER_BYTES..)) {
        device.private_key = fixed(body, WGDEVICE_A_PRIVATE_KEY).unwrap_or(device.private_key);
        device.port = fixed(body, WGDEVICE_A_LISTEN_PORT).map_or(device.port, u16::from_ne_bytes);
        for fields in items(body, WGDEVICE_A_PEERS) {
            let Some(key) = fixed(fields, WGPEER_A_PUBLIC_KEY) else { continue };
            let peer = device.peers.entry(key).or_default();
            peer.endpoint = attribute(fields, WGPEER_A_ENDPOINT).and_then(decode_endpoint).or(peer.endpoint);
            peer.keepalive_seconds = fixed(fields, WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL)
                .map_or(peer.keepalive_seconds, u16::from_ne_bytes);
            peer.allowed_ips.extend(items(fields, WGPEER_A_ALLOWEDIPS).filter_map(|range| {
                let [prefix] = fixed(range, WGALLOWEDIP_A_CIDR_MASK)?;
                IpNet::new(address(attribute(range, WGALLOWEDIP_A_IPADDR)?)?, prefix).ok()
            }));
        }
    }
    device
}

fn decode_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let ip = address(bytes.get(if bytes.len() == size_of::<libc::sockaddr_in>() { 4..8 } else { 8..24 })?)?;
    Some(SocketAddr::new(ip, u16::from_be_bytes([bytes[2], bytes[3]])))
}

fn items(bytes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    attributes(attribute(bytes, kind).unwrap_or_default()).map(|(_, item)| item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_resolves_a_family() {
        let mut socket = Socket::open(SockProtocol::NetlinkGeneric).unwrap();
        assert_eq!(i32::from(family_id(&mut socket, "nlctrl").unwrap()), libc::GENL_ID_CTRL);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn a_peer_has_the_layout_of_the_uapi_header() {
        let expected = [
            &[1, 1, 0, 0, 7, 0, 2, 0, b'w', b'g', 0, 0][..],
            &[112, 0, 8, 0x80, 108, 0, 0, 0x80, 36, 0, 1, 0],
            &[7; 32],
            &[8, 0, 3, 0, 2, 0, 0, 0],
            &[20, 0, 4, 0, 2, 0, 0x21, 0x19, 192, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0],
            &[6, 0, 5, 0, 25, 0, 0, 0],
            &[32, 0, 9, 0x80, 28, 0, 0, 0x80],
            &[6, 0, 1, 0, 2, 0, 0, 0, 8, 0, 2, 0, 10, 244, 1, 0, 5, 0, 3, 0, 24, 0, 0, 0],
        ]
        .concat();
        let mut peer = Peer {
            endpoint: "192.0.2.1:8473".parse().ok(),
            keepalive_seconds: 25,
            allowed_ips: ["10.244.1.0/24".parse().unwrap()].into(),
        };
        let body = |peer: &Peer| {
            encode_update(30, "wg", &Update::SetPeer([7; 32], peer.clone())).encode(0, 0).split_off(16)
        };
        assert_eq!(body(&peer), expected);

        let rest = Peer { endpoint: None, allowed_ips: ["fd44::/64".parse().unwrap()].into(), ..peer };
        peer.allowed_ips.extend(&rest.allowed_ips);
        assert_eq!(decode_device(&[(30, expected), (30, body(&rest))]).peers, [([7; 32], peer)].into());
    }

    #[test]
    fn an_ipv6_endpoint_is_a_sockaddr_in6() {
        let endpoint = "[fd00::1]:8473".parse().unwrap();
        let bytes = encode_endpoint(endpoint);
        assert_eq!(bytes.len(), size_of::<libc::sockaddr_in6>());
        assert_eq!(bytes[std::mem::offset_of!(libc::sockaddr_in6, sin6_addr)], 0xfd);
        assert_eq!(decode_endpoint(&bytes), Some(endpoint));
    }
}
