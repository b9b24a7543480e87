//! A rolling update keeps within `maxUnavailable` and `maxSurge`.

use super::CheckResult;
use crate::clock;
use crate::object::Fields;
use crate::server::{Change, Store};

/// The limits of the cluster's only workload.
pub(crate) struct Budget {
    pub(crate) replicas: u32,
    pub(crate) max_unavailable: u32,
    pub(crate) max_surge: u32,
    pub(crate) min_ready_seconds: u32,
}

impl Budget {
    pub(super) fn check(&self, store: &Store, change: &Change) -> CheckResult {
        let Self { replicas, max_unavailable, max_surge, min_ready_seconds } = *self;
        let object = &change.new.value;
        // As upstream, a wrong clock makes a pod count as available too early, or an old one as unavailable.
        let is_decidable = min_ready_seconds == 0 || !clock::was_wrong();
        if is_decidable && object.kind() == "Pod" && object.is_terminating() {
            let available = store.all("Pod").filter(|pod| pod.is_available(min_ready_seconds as usize));
            // A second daemon pod on one node does not make up for another node's.
            let is_daemon = store.all("DaemonSet").next().is_some();
            let distinct =
                available.map(|pod| if is_daemon { pod.spec("nodeName").text() } else { pod.name() });
            let available = distinct.collect::<std::collections::BTreeSet<_>>().len();
            require!(
                available >= (replicas - max_unavailable) as usize,
                "{available} of {replicas} pods are available with maxUnavailable {max_unavailable}"
            );
        }
        if object.kind() == "ReplicaSet" {
            let desired: usize = store.all("ReplicaSet").map(|set| set.spec("replicas").number()).sum();
            require!(
                desired <= (replicas + max_surge) as usize,
                "ReplicaSets ask for {desired} of {replicas} pods with maxSurge {max_surge}"
            );
        }
        Ok(())
    }
}
