//! Asks a link which addresses are in use, with the ARP probes of RFC 5227 and the solicitations of RFC 4862, and
//! announces an address there. Unlike a ping, the probes pass host firewalls.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use netlink::{Link, arp, ndp, packet};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send};

const ROUNDS: usize = 3;
const RESPONSE_WAIT: Duration = Duration::from_millis(100);
/// So many probes, and their responses, fit a socket's default buffers.
const BATCH: usize = 128;
const MAX_FRAMES_PER_BATCH: usize = 4096;
const MAX_FRAME_BYTES: usize = 1514;

type Mac = [u8; 6];

/// The MAC address of each other machine on `interface` that has one of `addresses`. Blocks.
pub(crate) fn holders(interface: &str, addresses: &BTreeSet<IpAddr>) -> io::Result<BTreeMap<IpAddr, String>> {
    let mut holders = BTreeMap::new();
    let links = netlink::Socket::route()?.links()?;
    let link = find(&links, interface)?;
    // A tunnel has no neighbours.
    let Ok(own) = Mac::try_from(link.hardware.as_slice()) else { return Ok(holders) };
    let arp_socket = packet::open(link, arp::ETHERTYPE_ARP, &[])?;
    let ndp_socket = packet::open(link, ndp::ETHERTYPE_IPV6, &ndp::ADVERTISEMENT_FILTER)?;

    let targets = Vec::from_iter(addresses.iter().copied());
    for batch in (0..ROUNDS).flat_map(|_| targets.chunks(BATCH)) {
        for address in batch {
            let (socket, probe) = match *address {
                IpAddr::V4(address) => (&arp_socket, arp::probe(own, address)),
                IpAddr::V6(address) => (&ndp_socket, ndp::probe(own, address)),
            };
            send(socket.as_raw_fd(), &probe, MsgFlags::empty())?;
        }
        std::thread::sleep(RESPONSE_WAIT);

        for (mac, address) in [claims(&arp_socket)?, claims(&ndp_socket)?].concat() {
            if addresses.contains(&address) && links.iter().all(|link| link.hardware != mac) {
                holders.insert(address, mac.map(|byte| format!("{byte:02x}")).join(":"));
            }
        }
    }
    Ok(holders)
}

/// Tells the neighbours on `interface` that this host has `address` now.
pub fn announce(interface: &str, address: IpAddr) -> io::Result<()> {
    let links = netlink::Socket::route()?.links()?;
    let link = find(&links, interface)?;
    if link.hardware.is_empty() {
        return Err(io::Error::other("the interface has no link address"));
    }

    match address {
        IpAddr::V4(address) => arp::announce(link, address),
        IpAddr::V6(address) => ndp::announce(link, address),
    }
}

fn find<'a>(links: &'a [Link], interface: &str) -> io::Result<&'a Link> {
    Ok(links.iter().find(|link| link.name == interface).ok_or(Errno::ENODEV)?)
}

/// The senders of the frames that wait on `socket`, each with the address that it claims.
fn claims(socket: &OwnedFd) -> io::Result<Vec<(Mac, IpAddr)>> {
    let mut claims = Vec::new();
    let mut buffer = [0; MAX_FRAME_BYTES];

    for _ in 0..MAX_FRAMES_PER_BATCH {
        let frame = match recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
            Err(Errno::EAGAIN) => break,
            length => &buffer[..length?],
        };
        claims.extend(arp::sender(frame).map(|(mac, address)| (mac, IpAddr::V4(address))));
        claims.extend(ndp::advertiser(frame).map(|(mac, address)| (mac, IpAddr::V6(address))));
    }
    Ok(claims)
}
