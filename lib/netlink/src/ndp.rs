//! NDP for addresses that move between hosts: unsolicited neighbour advertisements (RFC 4861, section 7.2.6),
//! and detection of another host that holds one of them (RFC 4862, section 5.4).

use std::io;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt, socket,
    sockopt,
};

use super::Link;

/// The EtherType of IPv6 frames.
pub const ETHERTYPE_IPV6: u16 = 0x86dd;
/// The next header, hop limit, type and code of an advertisement, by their offsets in the frame.
pub const ADVERTISEMENT_FILTER: [(u8, u8); 4] = [(20, ICMPV6), (21, HOP_LIMIT), (54, ADVERTISEMENT), (55, 0)];

const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
/// The length of the Ethernet and IPv6 headers.
const HEADERS_LENGTH: usize = 54;
/// The length of a solicitation or an advertisement without options.
const MESSAGE_LENGTH: u8 = 24;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ADVERTISEMENT: u8 = 136;
const OVERRIDE: u8 = 0x20;
const TARGET_HARDWARE_ADDRESS: u8 = 2;
/// Receivers discard an advertisement with any other hop limit.
const HOP_LIMIT: u8 = 255;

/// Sends one advertisement on a link. Links without an Ethernet address need none.
pub fn announce(link: &Link, address: Ipv6Addr) -> io::Result<()> {
    let Ok(hardware) = <[u8; 6]>::try_from(link.hardware.as_slice()) else { return Ok(()) };
    // The kernel fills in the checksum.
    let header = [ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
    let packet = [&header[..], &address.octets(), &[TARGET_HARDWARE_ADDRESS, 1], &hardware].concat();
    let socket = socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &i32::from(HOP_LIMIT))?;
    let to = SockaddrIn6::from(SocketAddrV6::new(ALL_NODES, 0, 0, link.index));
    sendto(socket.as_raw_fd(), &packet, &to, MsgFlags::empty())?;
    Ok(())
}

/// The solicitation of duplicate address detection (RFC 4862, section 5.4.2). Its source is unspecified, so the holder
/// replies to all nodes, even if the sender holds the address too.
pub fn probe(hardware: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    let target = address.octets();
    // The solicited-node multicast address (RFC 4291, section 2.7.1).
    let mut group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).octets();
    group[13..].copy_from_slice(&target[13..]);
    let addresses = [Ipv6Addr::UNSPECIFIED.octets(), group].concat();
    let mut message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &target].concat();
    let sum = checksum(&addresses, &message);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let ethernet = [&[0x33_u8, 0x33][..], &group[12..], &hardware, &ETHERTYPE_IPV6.to_be_bytes()].concat();
    [ethernet, vec![0x60, 0, 0, 0, 0, MESSAGE_LENGTH, ICMPV6, HOP_LIMIT], addresses, message].concat()
}

/// The source MAC and the target of an advertisement, unless it is damaged or was routed (RFC 4861, section 7.1.2).
pub fn advertiser(frame: &[u8]) -> Option<([u8; 6], Ipv6Addr)> {
    let (headers, payload) = frame.split_at_checked(HEADERS_LENGTH)?;
    let message = payload.get(..usize::from(u16::from_be_bytes([headers[18], headers[19]])))?;
    let target: [u8; 16] = message.get(8..usize::from(MESSAGE_LENGTH))?.try_into().ok()?;
    let hardware: [u8; 6] = headers[6..12].try_into().ok()?;
    let is_valid = headers[12..14] == ETHERTYPE_IPV6.to_be_bytes()
        && ADVERTISEMENT_FILTER.iter().all(|&(offset, byte)| frame[usize::from(offset)] == byte)
        && checksum(&headers[22..], message) == 0;
    is_valid.then_some((hardware, target.into()))
}

/// The ICMPv6 checksum (RFC 4443, section 2.3). `addresses` are the source and the destination.
fn checksum(addresses: &[u8], message: &[u8]) -> u16 {
    let bytes = addresses.iter().chain(message).zip([256_usize, 1].into_iter().cycle());
    let mut sum: usize = bytes.map(|(byte, weight)| usize::from(*byte) * weight).sum();
    sum += message.len() + usize::from(ICMPV6);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}
