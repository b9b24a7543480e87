//! Asks a link which addresses are in use, with the ARP probes of RFC 5227. Unlike a ping, they pass host firewalls.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use netlink::{arp, packet};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send};

const ROUNDS: usize = 3;
const RESPONSE_WAIT: Duration = Duration::from_millis(100);
/// So many probes, and their responses, fit a socket's default buffers.
const BATCH: usize = 128;
const MAX_FRAMES_PER_BATCH: usize = 4096;

/// The MAC address of each other machine on `interface` that has one of `addresses`. Blocks.
pub(crate) fn holders(
    interface: &str,
    addresses: &BTreeSet<Ipv4Addr>,
) -> io::Result<BTreeMap<Ipv4Addr, String>> {
    let mut holders = BTreeMap::new();
    let links = netlink::Socket::route()?.links()?;
    let link = links.iter().find(|link| link.name == interface).ok_or(Errno::ENODEV)?;
    // A tunnel has no ARP.
    let Ok(own) = <[u8; 6]>::try_from(link.hardware.as_slice()) else { return Ok(holders) };
    let socket = packet::open(link, arp::ETHERTYPE_ARP, &[])?;

    let targets = Vec::from_iter(addresses.iter().copied());
    for batch in (0..ROUNDS).flat_map(|_| targets.chunks(BATCH)) {
        for address in batch {
            send(socket.as_raw_fd(), &arp::probe(own, *address), MsgFlags::empty())?;
        }
        std::thread::sleep(RESPONSE_WAIT);

        let mut frame = [0; 64];
        for _ in 0..MAX_FRAMES_PER_BATCH {
            let length = match recv(socket.as_raw_fd(), &mut frame, MsgFlags::empty()) {
                Err(Errno::EAGAIN) => break,
                length => length?,
            };
            if let Some((mac, address)) = arp::sender(&frame[..length])
                && addresses.contains(&address)
                && links.iter().all(|link| link.hardware != mac)
            {
                holders.insert(address, mac.map(|byte| format!("{byte:02x}")).join(":"));
            }
        }
    }
    Ok(holders)
}
