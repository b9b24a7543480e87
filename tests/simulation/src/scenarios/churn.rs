//! Workloads that are scaled, updated, deleted and recreated while they lose pods and nodes.

use serde_json::{Value, json};

use super::manifests::{self, claim_spec, image, node, object, volume, workload};
use super::{any_policy, think};
use crate::cluster::Cluster;
use crate::object::Fields;
use crate::random::{between, chance, pick};

pub(super) async fn stateful_set(cluster: &Cluster) {
    let mut spec = json!({"replicas": 2, "podManagementPolicy": pick(&["Parallel", "OrderedReady"])});
    if chance(50) {
        spec["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim_spec()}]);
        let [scaled, deleted] = [(); 2].map(|()| pick(&["Retain", "Delete"]));
        spec["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": scaled, "whenDeleted": deleted});
        tokio::spawn(provision(cluster.clone()));
    }
    let set = workload("StatefulSet", "db", spec);
    let change = async || {
        let mut patch = scale_or_update();
        patch["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] =
            pick(&["Retain", "Delete"]).into();
        cluster.patch(&set, &patch);
    };
    churn(cluster, &set, change).await;
}

pub(super) async fn deployment(cluster: &Cluster) {
    let service = object("Service", "web", json!({"selector": {"app": "web"}, "ports": [{"port": 80}]}));
    cluster.create(&service);
    let strategy = json!({"type": pick(&["RollingUpdate", "Recreate"])});
    let spec =
        json!({"replicas": between(1..3), "strategy": strategy, "revisionHistoryLimit": between(0..2)});
    let deployment = workload("Deployment", "web", spec);
    let change = async || match between(0..4) {
        0 => cluster.recreate(&service, "Background").await,
        1 => cluster.delete_any("ReplicaSet", any_policy()),
        _ => cluster.patch(&deployment, &scale_or_update()),
    };
    churn(cluster, &deployment, change).await;
}

pub(super) async fn daemon_set(cluster: &Cluster) {
    let set = workload("DaemonSet", "agent", json!({}));
    let taint = json!({"spec": {"taints": [{"key": "drained", "effect": "NoExecute"}]}});
    let change = async || match (between(0..4), node(between(0..3))) {
        (0, node) => cluster.recreate(&node, "Background").await,
        (1, node) => cluster.delete(&node, "Background"),
        (2, node) => cluster.patch(&node, &taint),
        _ => cluster.patch(&set, &image("v2")),
    };
    churn(cluster, &set, change).await;
}

pub(super) async fn job(cluster: &Cluster) {
    let job = manifests::job(json!({
        "completions": between(1..4), "parallelism": between(1..3), "backoffLimit": between(0..3),
        "completionMode": pick(&["Indexed", "NonIndexed"]),
    }));
    let change = async || match (between(0..3), cluster.any("Pod")) {
        (0, Some(pod)) => cluster.patch(&pod, &json!({"metadata": {"labels": null}})),
        (1, _) => cluster.patch(&job, &json!({"spec": {"parallelism": between(1..3)}})),
        _ => cluster.patch(&job, &json!({"spec": {"suspend": chance(50)}})),
    };
    churn(cluster, &job, change).await;
}

/// Mixes what can happen to any workload with the `change` that is particular to this one.
async fn churn(cluster: &Cluster, workload: &Value, change: impl AsyncFn()) {
    cluster.create(workload);
    for _ in 0..between(2..5) {
        think().await;
        match between(0..4) {
            0 => cluster.recreate(workload, any_policy()).await,
            1 => cluster.delete_any("Pod", "Background"),
            _ => change().await,
        }
    }
    if chance(25) {
        think().await;
        cluster.delete(workload, any_policy());
    }
}

fn scale_or_update() -> Value {
    if chance(60) { json!({"spec": {"replicas": between(0..4)}}) } else { image(pick(&["v1", "v2"])) }
}

/// Keeps one volume free.
pub(super) async fn provision(cluster: Cluster) {
    let mut volumes = cluster.server().store.history("PersistentVolume");
    loop {
        if !cluster.server().store.all("PersistentVolume").any(|volume| volume.spec("claimRef").is_null()) {
            cluster.create(&volume());
        }
        volumes.changed().await.expect("the store outlives its watches");
    }
}
