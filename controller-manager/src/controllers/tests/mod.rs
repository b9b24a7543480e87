//! Tests of whole controllers against a fake API server, and their shared fixtures.

mod autoscaler;
mod clocks;
mod extreme;
mod growth;
mod live_server;
mod load_balancer;
mod provider;
mod rejections;
mod release_1_37;
mod server;
mod stale_caches;
mod storage;
mod templates;
mod unknown_fields;
mod unserved_apis;
mod waiting_claims;

use serde_json::{Value, json};

use self::server::{resource_of, writes, writes_after, writes_with};
use super::{ALL, select};
use crate::tests::fixtures::with;

const PAST: &str = "2020-01-01T00:00:00Z";
const UNPROTECT: &str = "$deleteFromPrimitiveList/finalizers";

/// An object whose UID is its name.
fn object(kind: &str, name: &str, mut object: Value) -> Value {
    object["kind"] = json!(kind);
    let meta = &mut object["metadata"];
    (meta["name"], meta["uid"], meta["resourceVersion"]) = (json!(name), json!(name), json!("1"));
    if resource_of(kind).is_none_or(|resource| resource.namespaced) {
        meta["namespace"] = json!("ns");
    }
    object
}

/// A later version of the object.
fn changed(object: &Value, path: &str, value: Value) -> Value {
    with(&with(object, path, value), "metadata.resourceVersion", json!("2"))
}

fn recreated(object: &Value) -> Value {
    changed(object, "metadata.uid", json!("other"))
}

fn deleted(object: &Value, finalizer: &str) -> Value {
    with(&with(object, "metadata.finalizers", json!([finalizer])), "metadata.deletionTimestamp", json!(PAST))
}

/// A workload named `w`.
fn workload(kind: &str, mut spec: Value) -> Value {
    (spec["selector"], spec["template"]) = (json!({"matchLabels": {"app": "w"}}), json!({}));
    object(kind, "w", json!({"spec": spec}))
}

/// A ready pod of that workload, on node `n`.
fn pod(name: &str, kind: &str) -> Value {
    let version = if kind == "Job" { "batch/v1" } else { "apps/v1" };
    let owner = json!({"apiVersion": version, "kind": kind, "name": "w", "uid": "w", "controller": true});
    let labels = json!({
        "app": "w",
        "statefulset.kubernetes.io/pod-name": name,
        "apps.kubernetes.io/pod-index": name.trim_start_matches("w-"),
    });
    let pod = json!({
        "metadata": {"labels": labels, "ownerReferences": [owner]},
        "spec": {"nodeName": "n", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    });
    object("Pod", name, pod)
}

/// The controller takes `step` in the cached state, but not if the live state is `live`.
async fn guarded(controller: &str, step: &str, cached: Value, live: Value) {
    let (cached, live) = (cached.as_array().unwrap(), live.as_array().unwrap());
    let fresh = writes(controller, cached, cached).await;
    assert!(fresh.contains(step), "{controller}: no {step} in\n{fresh}");
    let stale = writes(controller, cached, live).await;
    assert!(!stale.contains(step), "{controller}: {step} in\n{stale}");
}

#[test]
fn a_list_of_controllers_means_what_upstream_means() {
    let names = |wanted: &[&str]| {
        let wanted: Vec<_> = wanted.iter().map(|&name| name.to_owned()).collect();
        select(&wanted).map(|found| found.iter().map(|one| one.name).collect::<Vec<_>>())
    };
    assert_eq!(names(&["deployment-controller"]).unwrap(), ["deployment-controller"]);
    let rest = names(&["*", "-deployment-controller"]).unwrap();
    assert!(rest.len() == ALL.len() - 3 && !rest.contains(&"deployment-controller"));
    let publisher = "service-ca-certificate-publisher-controller";
    assert!(!rest.contains(&publisher) && names(&["*", publisher]).unwrap().contains(&publisher));
    let kubeadm = names(&["*", "bootstrapsigner", "-tokencleaner"]).unwrap();
    assert!(
        kubeadm.contains(&"bootstrap-signer-controller") && !kubeadm.contains(&"token-cleaner-controller")
    );
    let migration = ["garbage-collector-controller", "storage-version-migrator-controller"];
    assert_eq!(names(&["garbagecollector", "svm"]).unwrap(), migration);
    assert!(super::aliases::ALIASES.iter().all(|(alias, name)| names(&[alias]).unwrap() == [*name]));
    assert!(names(&["*", "-deploymant"]).unwrap_err().to_string().contains("deploymant"));
}
