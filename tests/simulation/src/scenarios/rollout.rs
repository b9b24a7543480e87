//! Rolling updates of a healthy workload: to a good template, to a broken one, and back, without waiting.

use serde_json::{Value, json};

use super::manifests::{image, workload};
use super::think;
use crate::cluster::Cluster;
use crate::invariants::Budget;
use crate::kubelet::BROKEN_IMAGE;
use crate::random::{between, pick};

const IMAGES: &[&str] = &["v2", "v3", BROKEN_IMAGE];

pub(super) async fn stateful_set(cluster: &Cluster) {
    let (budget, policy) = (budget(between(2..4), (1, 0)), pick(&["Parallel", "Parallel", "OrderedReady"]));
    let spec = json!({"replicas": budget.replicas, "podManagementPolicy": policy});
    // An ordered set waits for a broken pod until somebody deletes it, as upstream documents.
    let images = if policy == "Parallel" { IMAGES } else { &IMAGES[..2] };
    roll(cluster, workload("StatefulSet", "db", spec), budget, images).await;
}

pub(super) async fn deployment(cluster: &Cluster) {
    let budget = budget(between(2..4), pick(&[(1, 0), (0, 1), (1, 1)]));
    let spec = json!({"replicas": budget.replicas, "strategy": strategy(&budget)});
    roll(cluster, workload("Deployment", "web", spec), budget, IMAGES).await;
}

pub(super) async fn daemon_set(cluster: &Cluster) {
    let nodes = cluster.server().store.all("Node").count() as u32;
    let budget = budget(nodes, pick(&[(1, 0), (2, 0), (0, 1)]));
    let spec = json!({"updateStrategy": strategy(&budget)});
    roll(cluster, workload("DaemonSet", "agent", spec), budget, IMAGES).await;
}

fn budget(replicas: u32, (max_unavailable, max_surge): (u32, u32)) -> Budget {
    Budget { replicas, max_unavailable, max_surge, min_ready_seconds: pick(&[0, 0, 2]) }
}

fn strategy(budget: &Budget) -> Value {
    json!({"rollingUpdate": {"maxUnavailable": budget.max_unavailable, "maxSurge": budget.max_surge}})
}

async fn roll(cluster: &Cluster, mut workload: Value, budget: Budget, images: &[&str]) {
    workload["spec"]["minReadySeconds"] = budget.min_ready_seconds.into();
    cluster.create(&workload);
    cluster.converge().await;
    cluster.server().invariants.budget = Some(budget);
    cluster.start_faults();
    for _ in 0..between(1..3) {
        cluster.patch(&workload, &image(pick(images)));
        think().await;
        think().await;
    }
    cluster.patch(&workload, &image(pick(&["v1", "v2"])));
}
