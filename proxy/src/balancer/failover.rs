//! Failover without the API server, when no Node changes and so the election stands still. The runners-up probe each
//! address by ARP or NDP, take one that stays silent, and release it as soon as another host claims it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::listener::Listener;
use super::{Adoption, HeldAddresses, Interfaces};
use crate::cluster::Cluster;
use netlink::Socket;

/// How often a candidate checks that the API server is reachable.
const API_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How many more unanswered probes each rank waits for than the one before it.
const PROBES_PER_RANK: usize = 2;
/// The most addresses that a node probes: the replies must fit its socket's buffer.
const MAX_PROBED: usize = 128;

/// This node's rank in the election of each address; the elected holder has 0.
pub(crate) type Ranks = BTreeMap<IpAddr, usize>;

/// Where this node departs from the election. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failover {
    pub ranks: watch::Sender<Ranks>,
    /// The addresses that this node holds because nobody else does.
    pub taken: watch::Sender<BTreeSet<IpAddr>>,
    /// The elected addresses are left to another host while the API server is unreachable.
    pub(super) has_yielded: Arc<AtomicBool>,
    /// The election's result is that of an earlier run, and may be outdated.
    pub(super) is_adopted: Arc<AtomicBool>,
}

impl Failover {
    /// Continues from an earlier run, and returns the addresses that it was elected for. Call it before [`Self::run`].
    pub(crate) fn adopt(&self, adoption: Adoption) -> HeldAddresses {
        self.is_adopted.store(true, Ordering::SeqCst);
        self.has_yielded.store(adoption.has_yielded, Ordering::SeqCst);
        self.ranks.send_replace(adoption.ranks);
        self.taken.send_replace(adoption.taken);
        adoption.held
    }

    /// Records that this run has held an election of its own.
    pub(crate) fn end_adoption(&self) {
        if self.is_adopted.swap(false, Ordering::SeqCst) {
            self.has_yielded.store(false, Ordering::SeqCst);
        }
    }

    /// Whether this node would know if another had been elected.
    pub(super) async fn is_election_current(&self, cluster: &Cluster) -> bool {
        !self.is_adopted.load(Ordering::SeqCst) && cluster.is_reachable().await
    }

    /// The addresses to hold, given those that this node is elected for.
    pub(crate) fn desired(&self, elected: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        let taken = self.taken.borrow();
        if self.has_yielded.load(Ordering::SeqCst) { taken.clone() } else { elected | &taken }
    }

    /// Keeps `taken` current until it is dropped.
    pub(crate) async fn run(self, held: watch::Receiver<HeldAddresses>, cluster: Cluster) {
        let (is_api_down, mut ranks) = (AtomicBool::new(false), self.ranks.subscribe());
        let check_api = async {
            while ranks.wait_for(|ranks| !ranks.is_empty()).await.is_ok() {
                let is_down = !self.candidates(true).is_empty() && !cluster.is_reachable().await;
                is_api_down.store(is_down, Ordering::SeqCst);
                sleep(API_CHECK_INTERVAL).await;
            }
        };
        let probe = async {
            // An adopted address stays until another host claims it.
            let mut silence =
                Silence(self.taken.borrow().iter().map(|address| (*address, usize::MAX)).collect());
            let mut listener = Listener::default();
            loop {
                let (candidates, node) =
                    (self.candidates(is_api_down.load(Ordering::SeqCst)), held.borrow().node);
                let claimed = match node.filter(|_| !candidates.is_empty()) {
                    Some(node) => probe(&mut listener, node, &candidates)
                        .await
                        .inspect_err(|error| debug!(%error, "cannot probe load-balancer addresses"))
                        .ok(),
                    None => None,
                };
                // A node that cannot probe must not take anything.
                let taken =
                    claimed.as_ref().map(|claimed| silence.step(&candidates, claimed)).unwrap_or_default();
                self.taken.send_if_modified(|present| std::mem::replace(present, taken) != *present);
                if claimed.is_none() {
                    (silence, listener) = Default::default();
                    sleep(PROBE_INTERVAL).await;
                }
            }
        };
        tokio::join!(check_api, probe);
    }

    /// The addresses to probe. A taken one stays after the API server returns, as its lost holder is still Ready then.
    fn candidates(&self, is_api_down: bool) -> Ranks {
        let (taken, has_yielded) = (self.taken.borrow().clone(), self.has_yielded.load(Ordering::SeqCst));
        let mut all = Vec::from_iter(self.ranks.borrow().clone());
        all.retain(|(address, rank)| (*rank > 0 || has_yielded) && (is_api_down || taken.contains(address)));
        all.sort_by_key(|(_, rank)| *rank);
        all.into_iter().take(MAX_PROBED).collect()
    }
}

/// Probes each address once, and returns those that another host claims within the interval.
async fn probe(listener: &mut Listener, node: IpAddr, candidates: &Ranks) -> io::Result<BTreeSet<IpAddr>> {
    listener.listen_for(Interfaces::read(&mut Socket::route()?)?.place(node, candidates.keys())?)?;
    listener.probe()?;

    let mut claimed = BTreeSet::new();
    let listen = async {
        loop {
            match listener.next_claim().await {
                Ok(address) => _ = claimed.insert(address),
                Err(error) => return error,
            }
        }
    };
    timeout(PROBE_INTERVAL, listen).await.map_or(Ok(claimed), Err)
}

/// The consecutive unanswered probes of each address.
#[derive(Default)]
struct Silence(BTreeMap<IpAddr, usize>);

impl Silence {
    /// Records a round of probes, and returns the addresses to hold.
    fn step(&mut self, candidates: &Ranks, claimed: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        let silent = candidates.keys().filter(|address| !claimed.contains(address));
        self.0 = silent
            .map(|address| (*address, self.0.get(address).map_or(1, |probes| probes.saturating_add(1))))
            .collect();
        let due = self
            .0
            .iter()
            .filter(|(address, probes)| **probes >= (candidates[*address] + 1) * PROBES_PER_RANK);
        due.map(|(address, _)| *address).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 200));

    #[test]
    fn of_two_nodes_that_took_an_address_at_once_the_better_rank_keeps_it() {
        let mut nodes = [1, 2].map(|rank| (Ranks::from([(ADDRESS, rank)]), Silence([(ADDRESS, 99)].into())));
        let mut holds = [true, true];
        for _ in 0..20 {
            holds = [0, 1].map(|index| {
                let (ranks, silence) = &mut nodes[index];
                !silence.step(ranks, &holds[1 - index].then_some(ADDRESS).into_iter().collect()).is_empty()
            });
            assert!(!holds[1]);
        }
        assert!(holds[0]);
    }

    #[test]
    fn only_an_outage_starts_the_probes() {
        for (rank, has_yielded, is_taken, is_api_down, is_probed) in [
            (1, false, false, false, false),
            (1, false, false, true, true),
            (1, false, true, false, true),
            (0, false, true, true, false),
            (0, true, false, true, true),
        ] {
            let failover = Failover { has_yielded: Arc::new(has_yielded.into()), ..Default::default() };
            failover.ranks.send_replace([(ADDRESS, rank)].into());
            failover.taken.send_modify(|taken| taken.extend(is_taken.then_some(ADDRESS)));
            assert_eq!(failover.candidates(is_api_down).contains_key(&ADDRESS), is_probed);
        }
    }
}
