//! Probes the addresses of CSRs in the background, so that an address that never responds delays no other node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use client::Raw;
use futures_util::future::join_all;
use tokio::task::{Id, JoinSet};
use tracing::Instrument;
use wladm_host::cluster::address_proof::{self, PORT, Response};

/// The most CSRs that are probed at once. With 16 addresses each, they take half of the usual 1,024 descriptors.
const MAX_PROBED_REQUESTS: usize = 32;

/// What each probed address responded.
pub(super) type Responses = BTreeMap<IpAddr, Response>;

/// The addresses that a node has yet to prove.
pub(super) struct Challenge {
    pub node: String,
    pub addresses: BTreeSet<IpAddr>,
}

/// The probes in flight, for one CSR of each node. Dropping it cancels them.
#[derive(Default)]
pub(super) struct Probes {
    tasks: JoinSet<(Raw, Responses)>,
    nodes: HashMap<Id, String>,
}

impl Probes {
    /// Returns false if the CSR has to wait for other probes.
    pub(super) fn start(&mut self, csr: Raw, Challenge { node, addresses }: Challenge) -> bool {
        if self.nodes.len() == MAX_PROBED_REQUESTS || self.nodes.values().any(|other| *other == node) {
            return false;
        }
        let probe =
            |address: IpAddr| async move { (address, address_proof::probe((address, PORT).into()).await) };
        let all = join_all(addresses.into_iter().map(probe));
        let task = self.tasks.spawn(async move { (csr, all.await.into_iter().collect()) }.in_current_span());
        self.nodes.insert(task.id(), node);
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The next CSR whose probes have ended; `None` if none is in flight. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<(Raw, Responses)> {
        let (task, probed) =
            self.tasks.join_next_with_id().await?.expect("a probe neither panics nor is aborted");
        self.nodes.remove(&task);
        Some(probed)
    }
}
