//! Two replicas of each daemon, kept busy while their leaders are stopped, killed and partitioned.

use jiff::Timestamp;
use serde_json::json;

use super::manifests::workload;
use crate::cluster::Cluster;
use crate::daemon::Component;
use crate::object::Fields;
use crate::random::{between, chance, pause, pick};

pub(super) async fn failover(cluster: &Cluster) {
    let component = pick(&[Component::Controllers, Component::Scheduler]);
    let rival = chance(60).then(|| tokio::spawn(take_released_lease(cluster.clone(), component)));
    let set = workload("ReplicaSet", "web", json!({"replicas": 1}));
    cluster.create(&set);
    for _ in 0..between(6..12) {
        pause(0..3000).await;
        cluster.patch(&set, &json!({"spec": {"replicas": between(0..4)}}));
    }
    if let Some(rival) = rival {
        rival.abort();
    }
}

/// A candidate with other settings: it takes the lease the moment it is released, for a duration of its own.
async fn take_released_lease(cluster: Cluster, component: Component) {
    let lease = json!({"kind": "Lease", "metadata": {"namespace": "kube-system", "name": component.lease()}});
    let mut leases = cluster.server().store.history("Lease");
    while !cluster.get(&lease).is_some_and(|lease| lease.spec("holderIdentity").text().is_empty()) {
        leases.changed().await.expect("the store outlives its watches");
    }
    let now = format!("{:.6}", Timestamp::now());
    let spec = json!({"holderIdentity": "rival", "leaseDurationSeconds": pick(&[5, 25]), "renewTime": now});
    cluster.patch(&lease, &json!({"spec": spec}));
}
