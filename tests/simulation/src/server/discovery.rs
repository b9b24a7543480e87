//! Aggregated discovery of the kinds that scenarios use.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use client::Raw;
use serde_json::{Value, json};

/// Each costs the garbage collector a watch, and the namespace controller a list in every sweep.
const KINDS: [&str; 15] = [
    "ConfigMap",
    "ControllerRevision",
    "DaemonSet",
    "Deployment",
    "EndpointSlice",
    "Job",
    "Namespace",
    "Node",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Pod",
    "ReplicaSet",
    "ResourceQuota",
    "Service",
    "StatefulSet",
];

pub(crate) fn document(path: &str) -> Raw {
    static DOCUMENTS: LazyLock<[Raw; 2]> = LazyLock::new(|| [groups(true), groups(false)]);
    match path {
        "/api" => DOCUMENTS[0].clone(),
        "/apis" => DOCUMENTS[1].clone(),
        _ => panic!("{path} is not simulated"),
    }
}

fn groups(is_core: bool) -> Raw {
    let mut groups = BTreeMap::<_, Vec<Value>>::new();
    for resource in KINDS.into_iter().map(super::resource_of).filter(|one| one.group.is_empty() == is_core) {
        groups.entry((&resource.group, &resource.version)).or_default().push(json!({
            "resource": resource.plural,
            "responseKind": {"kind": resource.kind},
            "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
            "verbs": resource.verbs,
        }));
    }
    let items = groups.into_iter().map(|((group, version), resources)| {
        let version = json!({"version": version, "freshness": "Current", "resources": resources});
        json!({"metadata": {"name": group}, "versions": [version]})
    });
    json!({"items": items.collect::<Value>()}).to_string().into()
}
