//! The objects that scenarios create.

use serde_json::{Value, json};

pub(crate) const NAMESPACE: &str = "test";

pub(crate) fn namespace(name: &str) -> Value {
    json!({"kind": "Namespace", "metadata": {"name": name}})
}

/// A ready node with one CPU.
pub(crate) fn node(number: u32) -> Value {
    let resources = json!({"cpu": "1", "memory": "1Gi", "pods": "110"});
    json!({
        "kind": "Node",
        "metadata": {"name": format!("node{number}")},
        "status": {"capacity": resources, "allocatable": resources, "conditions": [{"type": "Ready", "status": "True"}]},
    })
}

pub(super) fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

pub(super) fn config_map(name: &str) -> Value {
    json!({"kind": "ConfigMap", "metadata": {"name": name, "namespace": NAMESPACE}})
}

pub(super) fn pod(name: &str) -> Value {
    object("Pod", name, pod_spec("v1"))
}

/// Completes `spec` with a selector and a template of the image `v1`.
pub(super) fn workload(kind: &str, name: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": name}});
    spec["template"] = json!({"metadata": {"labels": {"app": name}}, "spec": pod_spec("v1")});
    object(kind, name, spec)
}

pub(super) fn job(mut spec: Value) -> Value {
    spec["template"]["spec"] = pod_spec("v1");
    spec["template"]["spec"]["restartPolicy"] = "Never".into();
    object("Job", "work", spec)
}

/// The patch that gives a workload another image.
pub(super) fn image(image: &str) -> Value {
    json!({"spec": {"template": {"spec": pod_spec(image)}}})
}

pub(super) fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
}

pub(super) fn volume() -> Value {
    json!({
        "kind": "PersistentVolume",
        "metadata": {"generateName": "disk-"},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}},
    })
}

fn pod_spec(image: &str) -> Value {
    json!({"containers": [{"name": "main", "image": image}]})
}
