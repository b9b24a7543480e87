//! Force-deletes pods that no kubelet will remove (on deleted or out-of-service nodes, or unscheduled and
//! terminating), finished pods beyond a threshold, and replicas that a node's shutdown ended, which upstream keeps.
//! Upstream: `PodGCController` (`gc`).
//!
//! Reads the nodes, and the pods that are finished, being deleted, or on a node that is not there.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Error, Index, Key, Object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{self, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use crate::context::Context;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::Steps;
use crate::{batch, nodes, pod_control, pods, selection};

const NAME: &str = "pod-garbage-collector-controller";
const PERIOD: Duration = Duration::from_secs(20);
/// How long a node must be missing before its pods count as lost.
const QUARANTINE: Duration = Duration::from_secs(40);
/// How long the status and logs of a replica that a shutdown ended can still be read.
const SHUTDOWN_RETENTION: SignedDuration = SignedDuration::from_hours(1);
const SHUT_DOWN: &str = "shut down";
const FINISHED: &str = "finished";
const TERMINATING: &str = "terminating";

pub(super) fn register(setup: &mut Setup) {
    let collector = Collector {
        ctx: setup.context(NAME),
        by_state: setup.caches.pods.index_many(states),
        threshold: setup.flags.terminated_pod_gc_threshold,
        missing: Mutex::default(),
    };
    setup.repeat(NAME, PERIOD, collector, Collector::collect);
}

/// Why a pod is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// Finished, and beyond `--terminated-pod-gc-threshold`.
    Surplus,
    /// Terminating, with no kubelet to finish the deletion.
    Stranded,
    /// Bound to a node that does not exist. The pod is deleted after [`QUARANTINE`].
    Orphaned,
    /// A replica that its node's shutdown ended, after [`SHUTDOWN_RETENTION`].
    ShutDown,
}

/// The pods to delete. A `threshold` of 0 keeps all finished pods.
fn plan(pods: &[Arc<Pod>], nodes: &[Arc<Node>], threshold: usize, now: Timestamp) -> Vec<(Reason, Arc<Pod>)> {
    let by_name: HashMap<_, _> = nodes.iter().map(|node| (node.name(), node)).collect();
    let lost = |pod: &Pod| match (pods::node_name(pod), pod.is_terminating()) {
        ("", true) => Some(Reason::Stranded),
        ("", false) => None,
        (name, terminating) => match by_name.get(name) {
            None => Some(Reason::Orphaned),
            Some(node) => (terminating && is_out_of_service(node)).then_some(Reason::Stranded),
        },
    };
    // A time far ahead is from a wrong clock, and would keep the pod for as long.
    let is_expired =
        |ended: Timestamp| threshold > 0 && now.duration_since(ended).abs() >= SHUTDOWN_RETENTION;
    let reason = |pod: &Pod| {
        lost(pod).or_else(|| replica_shut_down_at(pod).is_some_and(is_expired).then_some(Reason::ShutDown))
    };

    let mut to_delete: Vec<_> = pods.iter().filter_map(|pod| Some((reason(pod)?, pod.clone()))).collect();
    let mut finished: Vec<_> =
        pods.iter().filter(|pod| pods::is_finished(pod) && reason(pod).is_none()).cloned().collect();
    if threshold > 0 && finished.len() > threshold {
        let is_evicted = |pod: &Pod| pod.status.reason.as_deref() == Some("Evicted");
        finished.sort_by_key(|pod| (!is_evicted(pod), pod.created));
        finished.truncate(finished.len() - threshold);
        to_delete.extend(finished.into_iter().map(|pod| (Reason::Surplus, pod)));
    }
    to_delete
}

/// When a node's shutdown ended or rejected a pod of a ReplicaSet or ReplicationController. Other controllers delete
/// their finished pods, or count them.
fn replica_shut_down_at(pod: &Pod) -> Option<Timestamp> {
    let owner = pod.controller().filter(|_| pods::is_finished(pod) && !pod.is_terminating())?;
    let kind = (owner.api_version.as_str(), owner.kind.as_str());
    if !matches!(kind, ("apps/v1", "ReplicaSet") | ("v1", "ReplicationController")) {
        return None;
    }

    let is_by_kubelet = pods::condition(pod, "DisruptionTarget")
        .is_some_and(|condition| condition.reason.as_deref() == Some("TerminationByKubelet"));
    // An eviction and a preemption set that condition too, but with a reason of their own.
    match pod.status.reason.as_deref() {
        Some("NodeShutdown") => Some(pod.created),
        None | Some("Terminated") if is_by_kubelet => pod.times.disruption,
        _ => None,
    }
}

fn states(pod: &Pod) -> Vec<String> {
    let states = [
        (FINISHED, pods::is_finished(pod)),
        (TERMINATING, pod.is_terminating()),
        (SHUT_DOWN, replica_shut_down_at(pod).is_some()),
    ];
    states.into_iter().filter(|(_, holds)| *holds).map(|(state, _)| state.to_owned()).collect()
}

/// All pods that [`plan`] could delete or would count, in the order of their keys.
fn candidates(
    by_state: &Index<Pod>,
    by_node: &Index<Pod>,
    nodes: &[Arc<Node>],
    threshold: usize,
) -> Vec<Arc<Pod>> {
    let known: HashSet<_> = nodes.iter().map(|node| node.name()).collect();
    let mut missing = by_node.values();
    missing.retain(|name| !known.contains(name.as_str()));
    let mut pods = selection::union(by_node, &missing);
    pods.extend(by_state.get(TERMINATING));
    pods.extend(by_state.get(SHUT_DOWN));
    if threshold > 0 && by_state.count(FINISHED) > threshold {
        pods.extend(by_state.get(FINISHED));
    }
    selection::distinct(pods)
}

fn is_out_of_service(node: &Node) -> bool {
    nodes::has_out_of_service_taint(node) && !nodes::is_ready(node)
}

struct Collector {
    ctx: Context,
    by_state: Index<Pod>,
    threshold: usize,
    /// Since when pods name a node that is not there.
    missing: Mutex<HashMap<String, Instant>>,
}

impl Collector {
    async fn collect(self: Arc<Self>) -> Result<(), Error> {
        let nodes = self.ctx.caches.nodes.list();
        let candidates = candidates(&self.by_state, &self.ctx.caches.pods_by_node, &nodes, self.threshold);
        let mut to_delete = plan(&candidates, &nodes, self.threshold, Timestamp::now());
        let orphans = to_delete.iter().filter(|(reason, _)| *reason == Reason::Orphaned);
        let nodes: HashSet<_> = orphans.map(|(_, pod)| pods::node_name(pod).to_owned()).collect();

        let mut steps = Steps::default();
        let lost = steps.record(self.confirm_missing(nodes).await)?.unwrap_or_default();
        to_delete.retain(|(reason, pod)| *reason != Reason::Orphaned || lost.contains(pods::node_name(pod)));
        steps.record(
            batch::all(to_delete.iter().map(|(reason, pod)| self.force_delete(*reason, pod))).await,
        )?;
        steps.finish()
    }

    /// The missing nodes whose quarantine is over and whose absence a live read confirms.
    async fn confirm_missing(&self, missing: HashSet<String>) -> Result<HashSet<String>, Error> {
        let now = Instant::now();
        let due: Vec<_> = {
            let mut since = self.missing.lock();
            since.retain(|name, _| missing.contains(name));
            let waited =
                |name: &String| now.duration_since(*since.entry(name.clone()).or_insert(now)) >= QUARANTINE;
            missing.into_iter().filter(waited).collect()
        };
        let mut lost = HashSet::new();
        for name in due {
            if self.ctx.api::<Node>().get(&Key::new("", &*name)).await?.is_none() {
                lost.insert(name);
            }
        }
        Ok(lost)
    }

    async fn force_delete(&self, reason: Reason, pod: &Pod) -> Result<(), Error> {
        let node = Key::new("", pods::node_name(pod));
        // A forced delete lets a successor start while a node that has come back still runs this pod.
        if reason == Reason::Stranded
            && !node.name.is_empty()
            && self.ctx.api::<Node>().get(&node).await?.is_some_and(|node| !is_out_of_service(&node))
        {
            return Ok(());
        }
        if !pods::is_finished(pod) {
            let mut status = json!({"phase": "Failed", "observedGeneration": pod.generation});
            if reason == Reason::Orphaned {
                status["conditions"] = json!([{
                    "type": "DisruptionTarget",
                    "status": "True",
                    "observedGeneration": pod.generation,
                    "reason": "DeletionByPodGC",
                    "message": "PodGC: node no longer exists",
                    "lastTransitionTime": k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(Timestamp::now()),
                }]);
            }
            if !pod_control::patch_status(&self.ctx, pod, status).await? {
                return Ok(());
            }
        }
        let preconditions = Preconditions { uid: Some(pod.uid().to_owned()), ..Default::default() };
        let force = DeleteOptions {
            grace_period_seconds: Some(0),
            preconditions: Some(preconditions),
            ..Default::default()
        };
        self.ctx.api::<v1::Pod>().delete_with(&pod.key(), force).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::taints::OUT_OF_SERVICE;
    use client::Cache;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;

    #[test]
    fn only_orphaned_stranded_and_surplus_pods_are_deleted() {
        let node = |name: &str, ready: &str, taint: &str| {
            let condition = json!({"type": "Ready", "status": ready});
            let taints = json!([{"key": taint, "effect": "NoExecute"}]);
            let node = json!({"metadata": {"name": name}, "spec": {"taints": taints}, "status": {"conditions": [condition]}});
            Arc::new(serde_json::from_value::<Node>(node).unwrap())
        };
        let pod = |name: &str, node: &str, phase: &str, deleted: Option<&str>| {
            let meta = json!({"name": name, "deletionTimestamp": deleted, "creationTimestamp": format!("2026-01-0{}T00:00:00Z", name.len())});
            let pod = json!({"metadata": meta, "spec": {"nodeName": node, "containers": []}, "status": {"phase": phase}});
            Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
        };
        let (gone, then) = ("gone", Some("2026-01-01T00:00:00Z"));
        let nodes = [node("up", "True", OUT_OF_SERVICE), node("off", "False", OUT_OF_SERVICE)];
        let pods = [
            pod("runs", "up", "Running", None),
            pod("ends", "up", "Running", then),
            pod("lost", gone, "Running", None),
            pod("stuck", "off", "Running", then),
            pod("waits", "", "Pending", None),
            pod("unborn", "", "Pending", then),
            pod("old", "up", "Succeeded", None),
            pod("newer", "up", "Failed", None),
        ];
        let now = Timestamp::UNIX_EPOCH;
        let taken = |threshold| {
            let plan = plan(&pods, &nodes, threshold, now);
            plan.into_iter().map(|(reason, pod)| (reason, pod.name().to_owned())).collect::<Vec<_>>()
        };
        let always = [(Reason::Orphaned, "lost"), (Reason::Stranded, "stuck"), (Reason::Stranded, "unborn")];
        let always = always.map(|(reason, name)| (reason, name.to_owned()));
        assert_eq!(taken(0), always);
        assert_eq!(taken(1)[3..], [(Reason::Surplus, "old".to_owned())]);

        let mut random = StdRng::seed_from_u64(17);
        for threshold in 0..20 {
            let cache = Cache::of((0..30).map(|at| {
                let node = *["", "up", "off", gone, "lost"].choose(&mut random).unwrap();
                let phase = ["Running", "Failed"].choose(&mut random).unwrap();
                Pod::clone(&pod(
                    &at.to_string(),
                    node,
                    phase,
                    *[then, None, None].choose(&mut random).unwrap(),
                ))
            }));
            let by_node = cache.index(|pod| Some(pods::node_name(pod)).filter(|name| !name.is_empty()));
            let candidates = candidates(&cache.index_many(states), &by_node, &nodes, threshold);
            assert_eq!(
                plan(&candidates, &nodes, threshold, now),
                plan(&cache.list(), &nodes, threshold, now)
            );
        }
    }

    #[test]
    fn replicas_that_a_shutdown_ended_are_deleted_after_an_hour() {
        let nodes = [Arc::new(serde_json::from_value::<Node>(json!({"metadata": {"name": "n"}})).unwrap())];
        let (ended, by_kubelet) = ("2026-01-01T00:00:00Z", "TerminationByKubelet");
        for (kind, phase, reason, disruption, is_deleted) in [
            ("ReplicaSet", "Succeeded", None, by_kubelet, true),
            ("ReplicaSet", "Failed", Some("Terminated"), by_kubelet, true),
            ("ReplicaSet", "Failed", Some("NodeShutdown"), "", true),
            ("ReplicaSet", "Failed", Some("Evicted"), by_kubelet, false),
            ("ReplicaSet", "Failed", None, "", false),
            ("ReplicaSet", "Running", None, by_kubelet, false),
            ("Job", "Failed", Some("Terminated"), by_kubelet, false),
            ("", "Succeeded", None, by_kubelet, false),
        ] {
            let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": "o", "controller": !kind.is_empty()});
            let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": disruption, "lastTransitionTime": ended});
            let pod = json!({
                "metadata": {"name": "p", "creationTimestamp": ended, "ownerReferences": [owner]},
                "spec": {"nodeName": "n", "containers": []},
                "status": {"phase": phase, "reason": reason, "conditions": [condition]},
            });
            let cache = Cache::of([serde_json::from_value::<Pod>(pod.clone()).unwrap()]);
            let (by_state, by_node) =
                (cache.index_many(states), cache.index(|pod| Some(pods::node_name(pod))));
            let deletes = |threshold, minutes| {
                let now = ended.parse::<Timestamp>().unwrap() + SignedDuration::from_mins(minutes);
                !plan(&candidates(&by_state, &by_node, &nodes, threshold), &nodes, threshold, now).is_empty()
            };

            assert_eq!([deletes(100, 60), deletes(100, -600)], [is_deleted; 2], "{pod}");
            assert_eq!([deletes(100, 59), deletes(0, 60)], [false; 2], "{pod}");
        }
    }
}
