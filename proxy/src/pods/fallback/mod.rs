//! Moves a peer from its direct route to VXLAN where the network drops packets with pod addresses, as clouds do.
//!
//! Each node pings the gateway address of its peers' pod ranges from its own. While that fails, it keeps a tunnel on
//! standby and sends hellos through it. Two nodes switch only when the pings of both fail and their hellos pass in
//! both directions, so a peer that is down, or whose proxy sends no hellos, keeps its direct route.

mod hello;
mod peer;
mod ping;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use self::hello::HelloSocket;
pub(crate) use self::peer::Path;
use self::peer::{Observation, Peer};
use self::ping::Pinger;
use super::vxlan;

/// The time between two probes of a peer that does not respond, which is also the timeout of each.
const ROUND: Duration = Duration::from_secs(1);
/// The probes that are sent before the responses are read, which must fit into a socket's buffer.
const MAX_BURST: usize = 32;

/// A peer on the node's link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    /// The local end of the tunnel, should it be needed.
    pub local: IpAddr,
    /// The pods' gateway on this node and on the peer, for each family that can be routed directly. There is a list for
    /// each Node that reports the peer's address, and the path works if one of them responds.
    pub gateways: Vec<Vec<(IpAddr, IpAddr)>>,
}

/// The peers to probe, by the remote end of their tunnel.
pub(crate) type Probes = BTreeMap<IpAddr, Probe>;
/// The paths other than [`Path::Direct`], by the remote end of their tunnel.
pub(crate) type Paths = BTreeMap<IpAddr, Path>;

/// Probes the peers and updates `paths`, from which it also takes the initial state. Returns when `probes` is closed.
pub(crate) async fn run(mut probes: watch::Receiver<Probes>, paths: watch::Sender<Paths>) {
    let mut peers: BTreeMap<_, _> =
        paths.borrow().iter().map(|(remote, path)| (*remote, Peer::at(*path))).collect();
    let hellos = match HelloSocket::open() {
        Ok(hellos) => hellos,
        Err(error) => return warn!(%error, "cannot probe the direct routes; VXLAN will not replace one"),
    };
    while probes.wait_for(|probes| !probes.is_empty() || !peers.is_empty()).await.is_ok() {
        let (current, deadline) = (probes.borrow().clone(), Instant::now() + ROUND);
        peers.retain(|remote, _| current.contains_key(remote));
        current.keys().for_each(|remote| _ = peers.entry(*remote).or_default());
        if let Err(error) = round(&current, &mut peers, &hellos, deadline).await {
            debug!(%error, "cannot probe the direct routes");
        }
        let now = peers.iter().map(|(remote, peer)| (*remote, peer.path()));
        let now: Paths = now.filter(|(_, path)| *path != Path::Direct).collect();
        paths.send_if_modified(|before| std::mem::replace(before, now) != *before);
    }
}

/// Sends the pings and hellos that are due, collects those that arrive until `deadline`, and steps each peer.
async fn round(
    probes: &Probes,
    peers: &mut BTreeMap<IpAddr, Peer>,
    hellos: &HelloSocket,
    deadline: Instant,
) -> io::Result<()> {
    let (mut pinger, mut pinged) = (Pinger::default(), BTreeSet::new());
    for (remote, probe) in probes {
        let peer = &peers[remote];
        if let Some(hello) = peer.hello()
            && let Err(error) = hello::send(probe.local, *remote, hello)
        {
            debug!(%remote, %error, "cannot send a hello through the tunnel");
        }
        if !peer.is_due() {
            continue;
        }
        // An ARP request has the source address of the packet that causes it, and must not be dropped for that.
        let _ = pinger.send(probe.local, *remote);
        // A ping that could not be sent says nothing about the network.
        let sent = probe
            .gateways
            .iter()
            .filter(|pairs| pairs.iter().all(|(from, to)| pinger.send(*from, *to).is_ok()));
        if sent.count() > 0 {
            pinged.insert(*remote);
            if pinged.len() % MAX_BURST == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
                pinger.receive();
            }
        }
    }
    sleep_until(deadline).await;
    pinger.receive();
    let heard = hellos.receive()?;
    for (remote, peer) in peers {
        let has_responded =
            probes[remote].gateways.iter().any(|pairs| pairs.iter().all(|(_, to)| pinger.has_response(*to)));
        let (hello, before) = (heard.get(&vxlan::mac(*remote)).copied(), peer.path());
        peer.step(Observation { ping: pinged.contains(remote).then_some(has_responded), hello });
        match (before == Path::Tunnel, peer.path() == Path::Tunnel) {
            (false, true) => {
                info!(node = %remote, "the network drops pod addresses; using VXLAN to this node")
            }
            (true, false) => {
                info!(node = %remote, "no response through VXLAN; using the direct route to this node")
            }
            _ => {}
        }
    }
    Ok(())
}
