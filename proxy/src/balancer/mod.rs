//! The built-in layer 2 load balancer (compare MetalLB): one Ready node holds each address on the interface of its
//! subnet and responds to ARP and NDP for it, and every node translates it.

mod adoption;
mod announcer;
mod election;
mod failover;
mod interfaces;
mod listener;
mod snapshot;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use tracing::{info, warn};

pub(crate) use adoption::Adoption;
pub(crate) use announcer::guard_yielding;
pub use announcer::{HeldAddresses, guard};
pub(crate) use election::Balancers;
pub(crate) use failover::Failover;
pub(crate) use interfaces::Interfaces;
pub(crate) use snapshot::Snapshot;
pub use snapshot::remove_state;

use self::interfaces::Placement;
use netlink::{AddressEntry, LABEL_SUFFIX, LOOPBACK, Link, Socket, arp, ndp};

fn label(link: &Link) -> Option<String> {
    let label = format!("{}{LABEL_SUFFIX}", link.name);
    (label.len() < libc::IFNAMSIZ).then_some(label)
}

/// Whether the proxy added the address.
pub(crate) fn is_ours(entry: &AddressEntry) -> bool {
    entry.is_proxy_owned()
}

/// Adds an address that this node serves itself to the loopback interface.
pub(crate) fn hold_on_loopback(socket: &mut Socket, address: IpAddr) -> io::Result<()> {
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

/// Makes the node hold exactly the `desired` load-balancer addresses, each on the interface of its subnet, or else on
/// the one with the `node`'s address. Announces the new ones and returns them. An address that cannot be added is an
/// error, after the others have been added.
pub fn hold(socket: &mut Socket, node: IpAddr, desired: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
    let interfaces = Interfaces::read(socket)?;
    hold_on(socket, &interfaces, node, desired)
}

/// Like [`hold`], with `interfaces` that were just read.
pub(crate) fn hold_on(
    socket: &mut Socket,
    interfaces: &Interfaces,
    node: IpAddr,
    desired: &BTreeSet<IpAddr>,
) -> io::Result<BTreeSet<IpAddr>> {
    let mut missing = interfaces.place(node, desired)?;
    for existing in &interfaces.addresses {
        if missing.get(&existing.address).is_some_and(|link| link.index == existing.link) {
            missing.remove(&existing.address);
        } else if is_ours(existing) && !is_served_locally(existing) {
            socket.delete_address(existing)?;
            info!(address = %existing.address, "released a load-balancer address");
        }
    }

    let mut added = Placement::new();
    let mut outcome = Ok(());
    for (address, link) in missing {
        match socket.add_address(&entry(&link, address, false)) {
            Ok(()) => {
                info!(%address, link = link.name, "added a load-balancer address");
                added.insert(address, link);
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
    announce(&added);
    outcome.map(|()| added.into_keys().collect())
}

fn announce(placement: &Placement) {
    for (address, link) in placement {
        let sent = match address {
            IpAddr::V4(address) => arp::announce(link, *address),
            IpAddr::V6(address) => ndp::announce(link, *address),
        };
        if let Err(error) = sent {
            warn!(%address, %error, "cannot announce a load-balancer address");
        }
    }
}
