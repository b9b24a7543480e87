//! The built-in layer 2 load balancer (compare MetalLB): one Ready node holds each address on its uplink and responds
//! to ARP and NDP for it, and every node translates it.

mod adoption;
mod announcer;
mod election;
mod failover;
mod listener;
mod snapshot;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use tracing::{info, warn};

pub(crate) use adoption::Adoption;
pub(crate) use announcer::guard_yielding;
pub use announcer::{HeldAddresses, guard};
pub use election::Balancers;
pub(crate) use failover::Failover;
pub(crate) use snapshot::Snapshot;
pub use snapshot::remove_state;

#[allow(deprecated)]
pub use crate::compat::Held;
use crate::netlink::{AddressEntry, LABEL_SUFFIX, LOOPBACK, Link, Socket, arp, ndp};

fn label(link: &Link) -> Option<String> {
    let label = format!("{}{LABEL_SUFFIX}", link.name);
    (label.len() < libc::IFNAMSIZ).then_some(label)
}

/// Whether the proxy added the address.
pub fn is_ours(entry: &AddressEntry) -> bool {
    entry.is_proxy_owned()
}

/// Adds an address that this node serves itself to the loopback interface.
pub fn hold_on_loopback(socket: &mut Socket, address: IpAddr) -> io::Result<()> {
    let links = socket.links()?;
    let link = links.iter().find(|link| link.name == "lo").ok_or(io::ErrorKind::NotFound)?;
    socket.add_address(&entry(link, address, true))
}

/// Makes the loopback interface hold exactly the `desired` addresses of those that this node serves itself.
/// `balanced` are load-balancer addresses, which it holds if the node's address is there.
pub(crate) fn set_loopback(
    socket: &mut Socket,
    desired: &BTreeSet<IpAddr>,
    balanced: &BTreeSet<IpAddr>,
) -> io::Result<()> {
    let mut missing = desired.clone();
    for entry in socket.addresses()?.iter().filter(|entry| entry.link == LOOPBACK) {
        let is_desired = missing.remove(&entry.address) || balanced.contains(&entry.address);
        if !is_desired && is_ours(entry) && is_served_locally(entry) {
            socket.delete_address(entry)?;
            info!(address = %entry.address, "removed an address from the loopback interface");
        }
    }
    let add = |address| {
        info!(%address, "adding an address to the loopback interface");
        hold_on_loopback(socket, address)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot add {address} to lo: {error}")))
    };
    missing.into_iter().map(add).fold(Ok(()), Result::and)
}

/// The kernel keeps no scope for an IPv6 address.
fn is_served_locally(entry: &AddressEntry) -> bool {
    entry.host_only || entry.link == LOOPBACK && entry.address.is_ipv6()
}

fn entry(link: &Link, address: IpAddr, host_only: bool) -> AddressEntry {
    let prefix = if address.is_ipv4() { 32 } else { 128 };
    let label = label(link).filter(|_| address.is_ipv4());
    AddressEntry { link: link.index, address, prefix, label, ours: true, host_only }
}

/// Makes the interface with the node's address hold exactly the `desired` load-balancer addresses. Announces the new
/// ones and returns them. An address that cannot be added is an error, after the others have been added.
pub fn hold(socket: &mut Socket, node: IpAddr, desired: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
    let present = socket.addresses()?;
    let Some(link) = link_of(socket, &present, node)? else {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("no interface has the node's address {node}"),
        ));
    };
    for stale in present.iter().filter(|existing| is_ours(existing) && !is_served_locally(existing)) {
        if stale.link != link.index || !desired.contains(&stale.address) {
            socket.delete_address(stale)?;
            info!(address = %stale.address, "released a load-balancer address");
        }
    }
    let on_link: BTreeSet<_> = present
        .iter()
        .filter(|existing| existing.link == link.index)
        .map(|existing| existing.address)
        .collect();
    let (mut added, mut outcome) = (BTreeSet::new(), Ok(()));
    for address in desired.difference(&on_link) {
        match socket.add_address(&entry(&link, *address, false)) {
            Ok(()) => {
                info!(%address, link = link.name, "added a load-balancer address");
                added.insert(*address);
            }
            // One Service's address must not hold back those of the others.
            Err(error) => {
                outcome = Err(io::Error::new(
                    error.kind(),
                    format!("cannot add {address} to {}: {error}", link.name),
                ))
            }
        }
    }
    announce(&link, &added);
    outcome.map(|()| added)
}

fn announce(link: &Link, addresses: &BTreeSet<IpAddr>) {
    for address in addresses {
        let sent = match address {
            IpAddr::V4(address) => arp::announce(link, *address),
            IpAddr::V6(address) => ndp::announce(link, *address),
        };
        if let Err(error) = sent {
            warn!(%address, %error, "cannot announce a load-balancer address");
        }
    }
}

fn link_of(socket: &mut Socket, present: &[AddressEntry], node: IpAddr) -> io::Result<Option<Link>> {
    let Some(index) = present.iter().find(|entry| entry.address == node).map(|entry| entry.link) else {
        return Ok(None);
    };
    Ok(socket.links()?.into_iter().find(|link| link.index == index))
}
