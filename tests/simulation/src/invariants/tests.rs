//! Each invariant rejects a history that violates it, and accepts that history up to its last step.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Preconditions;
use serde_json::{Value, json};

use super::*;
use crate::daemon::Component;
use crate::object::time_in;

const FIRST: Actor = Actor::Daemon(Component::Controllers, 0);
const SECOND: Actor = Actor::Daemon(Component::Controllers, 1);

#[derive(Default)]
struct History {
    store: Store,
    invariants: Invariants,
}

impl History {
    fn of(objects: &[&Value]) -> Self {
        let mut history = Self::default();
        for object in objects {
            assert!(history.put(FIRST, object).is_empty(), "{object}");
        }
        history
    }

    fn put(&mut self, actor: Actor, object: &Value) -> Vec<&'static str> {
        let change = self.store.put(object.clone());
        self.invariants.check(&self.store, actor, &change, None).into_iter().map(|found| found.0).collect()
    }

    fn remove(&mut self, object: &Value, delete: Option<&DeleteOptions>) -> Vec<&'static str> {
        let change = self.store.remove(object.clone());
        self.invariants.check(&self.store, FIRST, &change, delete).into_iter().map(|found| found.0).collect()
    }
}

fn object(kind: &str, name: &str, rest: Value) -> Value {
    api::patch::merge(&json!({"kind": kind, "metadata": {"name": name, "uid": name}}), &rest)
}

fn dependent() -> Value {
    object("ConfigMap", "dependent", json!({"metadata": {"ownerReferences": [{"uid": "owner"}]}}))
}

#[test]
fn a_second_pod_down_exceeds_the_budget() {
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": time_in(-60)}]}});
    let mut history = History::of(&[&object("Pod", "a", ready.clone()), &object("Pod", "b", ready)]);
    history.invariants.budget =
        Some(Budget { replicas: 2, max_unavailable: 1, max_surge: 0, min_ready_seconds: 0 });
    let deleted = |name| object("Pod", name, json!({"metadata": {"deletionTimestamp": time_in(0)}}));
    assert!(history.put(FIRST, &deleted("a")).is_empty());
    assert_eq!(history.put(FIRST, &deleted("b")), ["availability"]);
    assert_eq!(
        history.put(FIRST, &object("ReplicaSet", "set", json!({"spec": {"replicas": 3}}))),
        ["availability"]
    );
}

#[test]
fn one_pod_too_many_exceeds_quota_and_node() {
    let quota = object("ResourceQuota", "quota", json!({"spec": {"hard": {"pods": "1"}}}));
    let node = object("Node", "node", json!({"status": {"allocatable": {"cpu": "1"}}}));
    let containers = json!([{"resources": {"requests": {"cpu": "1"}}}]);
    let pod = |name, node: Option<&str>| {
        object("Pod", name, json!({"spec": {"nodeName": node, "containers": containers}}))
    };
    let mut history = History::of(&[&quota, &node, &pod("a", None), &pod("a", Some("node"))]);
    assert_eq!(history.put(FIRST, &pod("b", None)), ["quota"]);
    assert_eq!(history.put(FIRST, &pod("b", Some("node"))), ["overcommit"]);
}

#[test]
fn a_stolen_lease_and_a_deposed_leaders_write_are_overlaps() {
    let spec = json!({"holderIdentity": "one", "leaseDurationSeconds": 3600, "renewTime": time_in(0)});
    let lease = object("Lease", Component::Controllers.lease(), json!({"spec": spec}));
    let mut history = History::default();
    history.invariants.leaders.are_elected = true;
    assert_eq!(history.put(FIRST, &dependent()), ["leadership"]);
    assert!(history.put(FIRST, &lease).is_empty() && history.put(FIRST, &dependent()).is_empty());
    assert_eq!(history.put(SECOND, &lease), ["leadership"]);
    assert_eq!(history.put(FIRST, &dependent()), ["leadership"]);
}

#[test]
fn only_garbage_is_collected_and_only_by_uid() {
    let preconditions = Some(Preconditions { uid: Some("dependent".to_owned()), ..Default::default() });
    let (by_uid, by_name) = (DeleteOptions { preconditions, ..Default::default() }, DeleteOptions::default());
    let (owner, dependent) =
        (object("ConfigMap", "owner", json!({"metadata": {"finalizers": ["orphan"]}})), dependent());
    assert!(History::of(&[&dependent]).remove(&dependent, Some(&by_uid)).is_empty());
    assert_eq!(History::of(&[&dependent]).remove(&dependent, Some(&by_name)), ["precondition"]);
    assert_eq!(History::of(&[&dependent, &owner]).remove(&dependent, Some(&by_uid)), ["collection"]);
    assert_eq!(History::of(&[&dependent, &owner]).remove(&owner, None), ["orphaning"]);
}

#[test]
fn a_volume_is_released_only_without_its_claim() {
    let released = json!({"spec": {"claimRef": {"uid": "claim"}}, "status": {"phase": "Released"}});
    let volume = object("PersistentVolume", "volume", released);
    let mut history = History::of(&[&volume, &object("PersistentVolumeClaim", "claim", json!({}))]);
    assert_eq!(history.put(FIRST, &volume), ["collection"]);
}

#[test]
fn leftovers_and_unmet_specs_have_not_converged() {
    let violated =
        |object: Value| convergence::check(&History::of(&[&object]).store).err().map(|found| found.0);
    let tracked = json!({"metadata": {"finalizers": ["batch.kubernetes.io/job-tracking"]}});
    assert_eq!(violated(object("Pod", "pod", json!({}))), None);
    assert_eq!(violated(object("Pod", "pod", tracked)), Some("finalizers"));
    assert_eq!(violated(dependent()), Some("convergence"));
    for kind in ["Deployment", "Job", "ReplicaSet", "StatefulSet"] {
        assert_eq!(violated(object(kind, "idle", json!({"spec": {"replicas": 1}}))), Some("convergence"));
    }
}
