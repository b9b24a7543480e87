//! Announces the load-balancer addresses of this node periodically, and resolves address conflicts. A node that is
//! partitioned from the API server cannot see a failover, but it does receive the new holder's announcement.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{debug, info, warn};

use super::listener::Listener;
use super::{Failover, Interfaces, announce, hold};
use crate::cluster::Cluster;
use netlink::Socket;

/// How often held addresses are announced.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a new address is announced again, in case a neighbour missed the first announcement.
const REANNOUNCE_DELAY: Duration = Duration::from_millis(500);
/// The time allowed for a failover to reach this node's caches.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// The interval for probing an unreachable API server, and the delay before a retry after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The load-balancer addresses this node should hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldAddresses {
    /// The node's own address, which identifies the interface for addresses outside its subnets.
    pub node: Option<IpAddr>,
    /// The load-balancer addresses.
    pub addresses: BTreeSet<IpAddr>,
}

/// Announces and defends the addresses in `held` until its sender is dropped.
pub async fn guard(held: watch::Receiver<HeldAddresses>, cluster: Cluster) {
    guard_yielding(held, cluster, Failover::default()).await
}

/// Like [`guard`]. `failover` records when the addresses are left to another host, and must not be put back.
pub(crate) async fn guard_yielding(
    mut held: watch::Receiver<HeldAddresses>,
    cluster: Cluster,
    failover: Failover,
) {
    while held.wait_for(|held| !held.addresses.is_empty()).await.is_ok() {
        if let Err(error) = defend_addresses(&mut held, &cluster, &failover).await {
            warn!(%error, "cannot announce load-balancer addresses; retrying");
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Announces and defends the held addresses. Returns when there are none left or the node's address changes.
async fn defend_addresses(
    held: &mut watch::Receiver<HeldAddresses>,
    cluster: &Cluster,
    failover: &Failover,
) -> io::Result<()> {
    let node = held.borrow().node.ok_or(io::ErrorKind::AddrNotAvailable)?;
    let mut socket = Socket::route()?;
    let mut listener = Listener::default();
    // An earlier run may have yielded the addresses.
    let is_holder = || !failover.has_yielded.load(Ordering::SeqCst);
    let mut announcements = interval(ANNOUNCE_INTERVAL);
    announcements.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let current = held.borrow_and_update().clone();
        if current.addresses.is_empty() || current.node != Some(node) {
            return Ok(());
        }
        // An interface may have come or gone since the last round.
        listener.listen_for(Interfaces::read(&mut socket)?.place(node, &current.addresses)?)?;

        tokio::select! {
            changed = held.changed() => {
                if changed.is_err() {
                    return Ok(());
                }
                sleep(REANNOUNCE_DELAY).await;
                announcements.reset_immediately();
            }
            _ = announcements.tick() => {
                if is_holder() {
                    announce(&Interfaces::read(&mut socket)?.place(node, &current.addresses)?);
                }
            }
            claimed = next_conflict(&listener, is_holder) => {
                let claimed = claimed?;
                resolve_conflict(&mut socket, node, claimed, held, cluster, failover).await?;
                // The claims that were queued meanwhile are outdated.
                listener = Listener::default();
            }
        }
    }
}

/// Waits for a claim that is made while this node is the holder.
async fn next_conflict(listener: &Listener, is_holder: impl Fn() -> bool) -> io::Result<IpAddr> {
    loop {
        let claimed = listener.next_claim().await?;
        if is_holder() {
            return Ok(claimed);
        }
    }
}

/// Handles another host's claim to a held address. The host that can still reach the API server wins.
async fn resolve_conflict(
    socket: &mut Socket,
    node: IpAddr,
    claimed: IpAddr,
    held: &watch::Receiver<HeldAddresses>,
    cluster: &Cluster,
    failover: &Failover,
) -> io::Result<()> {
    if !cluster.is_reachable().await {
        info!(address = %claimed, "API server is unreachable and another host claims a load-balancer address; releasing all of them");
        failover.has_yielded.store(true, Ordering::SeqCst);
        if let Err(error) = hold(socket, node, &failover.desired(&BTreeSet::new())) {
            warn!(%error, "cannot release the load-balancer addresses; retrying at the next check");
        }
        while !failover.is_election_current(cluster).await {
            sleep(RETRY_INTERVAL).await;
        }
    }
    sleep(FAILOVER_DELAY).await;
    // The API server is reachable, so this run's first election will settle the conflict.
    if failover.is_adopted.load(Ordering::SeqCst) {
        return Ok(());
    }
    failover.has_yielded.store(false, Ordering::SeqCst);
    let current = held.borrow().clone();
    let added = hold(socket, node, &failover.desired(&current.addresses))?;
    if added.is_empty() && current.addresses.contains(&claimed) {
        debug!(address = %claimed, "another host claims a load-balancer address of this node; announcing it again");
        announce(&Interfaces::read(socket)?.place(node, [&claimed])?);
    }
    Ok(())
}
