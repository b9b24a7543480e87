//! ARP (RFC 826) for addresses that move between hosts: gratuitous ARP (RFC 5944, section 4.6), and
//! detection of another host that claims one of them (RFC 5227).

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, send};

use super::{Link, packet};

const BROADCAST: [u8; 6] = [0xff; 6];
/// The EtherType of ARP frames.
pub const ETHERTYPE_ARP: u16 = 0x0806;
const SENDER_ADDRESS: std::ops::Range<usize> = 28..32;

/// A gratuitous ARP frame: a request whose sender and target are the same address.
fn frame(hardware: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    // Ethernet, IPv4, the lengths of their addresses, request.
    let (request, ip) = ([0, 1, 8, 0, 6, 4, 0, 1], address.octets());
    [&BROADCAST[..], &hardware, &ETHERTYPE_ARP.to_be_bytes(), &request, &hardware, &ip, &[0; 6], &ip].concat()
}

/// The MAC and IPv4 address of a frame's sender.
pub fn sender(frame: &[u8]) -> Option<([u8; 6], Ipv4Addr)> {
    let hardware = frame.get(22..28)?.try_into().ok()?;
    let address: [u8; 4] = frame.get(SENDER_ADDRESS)?.try_into().ok()?;
    (frame[12..14] == ETHERTYPE_ARP.to_be_bytes()).then_some((hardware, address.into()))
}

/// Sends one announcement on a link. Links without an Ethernet address need none.
pub fn announce(link: &Link, address: Ipv4Addr) -> io::Result<()> {
    let Ok(hardware) = <[u8; 6]>::try_from(link.hardware.as_slice()) else { return Ok(()) };
    let socket = packet::open(link, ETHERTYPE_ARP, &[])?;
    send(socket.as_raw_fd(), &frame(hardware, address), MsgFlags::empty())?;
    Ok(())
}

/// An ARP probe (RFC 5227, section 2.1.1), which changes no cache.
pub fn probe(hardware: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    let mut frame = frame(hardware, address);
    frame[SENDER_ADDRESS].fill(0);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    // The bytes of RFC 826's packet format for Ethernet and IPv4.
    #[test]
    fn an_announcement_names_its_sender() {
        let frame = frame([2, 0, 0, 0, 0, 9], Ipv4Addr::new(10, 0, 0, 200));
        assert_eq!(frame[12..22], [8, 6, 0, 1, 8, 0, 6, 4, 0, 1]);
        assert_eq!(sender(&frame), Some(([2, 0, 0, 0, 0, 9], Ipv4Addr::new(10, 0, 0, 200))));
        assert_eq!(sender(&frame[..30]), None);
    }
}
