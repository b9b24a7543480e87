//! One kind of write is rejected for good, as by a quota or a webhook. All that does not depend on it must converge.

use serde_json::{Value, json};

use super::churn::provision;
use super::manifests::{NAMESPACE, claim_spec, image, node, workload};
use super::think;
use crate::cluster::Cluster;
use crate::object::Fields;
use crate::random::pick;
use crate::server::Store;

/// A state to reach, unless one of the writes that it `needs` is forbidden.
struct Goal {
    name: &'static str,
    needs: &'static [&'static str],
    is_met: fn(&Store) -> bool,
}

const GOALS: &[Goal] = &[
    Goal {
        name: "db's claims are retained",
        needs: &["update persistentvolumeclaims"],
        is_met: |store| store.all("PersistentVolumeClaim").all(|claim| claim.owners().is_empty()),
    },
    Goal {
        name: "db-0 is scaled away",
        needs: &["delete pods", "update persistentvolumeclaims"],
        is_met: |store| store.get("Pod", NAMESPACE, "db-0").is_none(),
    },
    Goal {
        name: "db-1 is created",
        needs: &["create pods", "create persistentvolumeclaims"],
        is_met: |store| store.get("Pod", NAMESPACE, "db-1").is_some(),
    },
    Goal {
        name: "db counts its pods",
        needs: &["update statefulsets/status"],
        is_met: |store| counts_pods(store, "StatefulSet", "replicas"),
    },
    Goal {
        name: "the new node has an agent",
        needs: &["create pods"],
        is_met: |store| pods(store, "agent").any(|pod| pod.spec("nodeName") == "node1"),
    },
    Goal {
        name: "the agents are updated",
        needs: &["create controllerrevisions", "create pods", "delete pods"],
        is_met: |store| pods(store, "agent").all(|pod| pod.image() == "v3"),
    },
    Goal {
        name: "agent counts its pods",
        needs: &["update daemonsets/status"],
        is_met: |store| counts_pods(store, "DaemonSet", "currentNumberScheduled"),
    },
    Goal {
        name: "the first revisions are pruned",
        needs: &["delete controllerrevisions"],
        is_met: |store| store.all("ControllerRevision").all(|revision| revision["revision"] != 1),
    },
    Goal {
        name: "web is scaled up",
        needs: &["update replicasets", "create pods"],
        is_met: |store| pods(store, "web").count() == 2,
    },
    Goal {
        name: "web's first ReplicaSet is pruned",
        needs: &["delete replicasets"],
        is_met: |store| store.all("ReplicaSet").count() == 1,
    },
    Goal {
        name: "web counts its pods",
        needs: &["update deployments/status", "update replicasets/status"],
        is_met: |store| counts_pods(store, "Deployment", "replicas"),
    },
];

pub(super) async fn workloads(cluster: &Cluster) {
    let spec = json!({
        "podManagementPolicy": "Parallel",
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim_spec()}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
    });
    let db = workload("StatefulSet", "db", spec);
    let agent = workload("DaemonSet", "agent", json!({}));
    let web = workload("Deployment", "web", json!({}));
    tokio::spawn(provision(cluster.clone()));

    // Each workload gets a revision to prune.
    for workload in [&db, &agent, &web] {
        cluster.create(workload);
    }
    cluster.converge().await;
    for workload in [&db, &agent, &web] {
        cluster.patch(workload, &image("v2"));
    }
    cluster.converge().await;

    let writes: Vec<_> = GOALS.iter().flat_map(|goal| goal.needs).copied().collect();
    let forbidden = pick(&writes);
    cluster.server().forbidden = Some(forbidden);
    cluster.server().report.fault("forbidden write", forbidden);
    cluster.start_faults();

    cluster.create(&node(1));
    cluster.patch(&agent, &image("v3"));
    cluster.patch(&db, &image("v3"));
    cluster.patch(&db, &json!({"spec": {"ordinals": {"start": 1}}}));
    cluster.patch(&web, &json!({"spec": {"paused": true, "replicas": 2}}));
    think().await;
    cluster.patch(&db, &json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain"}}}));
    for workload in [&db, &agent, &web] {
        cluster.patch(workload, &json!({"spec": {"revisionHistoryLimit": 0}}));
        think().await;
    }

    let check = || {
        let is_starved =
            |goal: &&Goal| !goal.needs.contains(&forbidden) && !(goal.is_met)(&cluster.server().store);
        match GOALS.iter().find(is_starved) {
            Some(goal) => Err(("starvation", format!("without {forbidden:?}, {:?} never holds", goal.name))),
            None => Ok(()),
        }
    };
    cluster.converge_to(check).await;

    // No event follows, so the final convergence shows that the rejected writes are retried.
    cluster.server().forbidden = None;
}

fn pods<'a>(store: &'a Store, app: &'a str) -> impl Iterator<Item = &'a Value> {
    store.all("Pod").filter(move |pod| pod.label("app") == app)
}

fn counts_pods(store: &Store, kind: &str, field: &str) -> bool {
    store.all(kind).all(|workload| workload.status(field).number() == pods(store, workload.name()).count())
}
