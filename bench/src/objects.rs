//! Nodes, pods and workloads for the benchmarks at scale, and the few fields of them that are read back.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use client::{Client, ListOptions, Target, WriteOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

/// Requests in flight while objects are created.
pub(crate) const WRITERS: usize = 64;
/// Objects in a page of a list.
const PAGE: i64 = 2_000;
const ZONES: usize = 3;
/// The capacity of a node.
pub(crate) const NODE_MILLICORES: u64 = 4_000;
pub(crate) const NODE_PODS: u64 = 110;
pub(crate) const IMAGE: &str = "registry.k8s.io/pause:3.10";

/// An object, and the collection to post it to.
pub(crate) type Creation = (Target, Value);

/// Creates objects, several at a time.
pub(crate) async fn create_all(client: &Client, objects: impl IntoIterator<Item = Creation>) -> Result<()> {
    let create = |(target, object): Creation| async move {
        let created = client.create(&target, object.to_string().into(), &WriteOptions::default()).await;
        created.map(drop).with_context(|| format!("cannot create {}", target.path()))
    };
    stream::iter(objects).map(create).buffer_unordered(WRITERS).try_collect().await
}

/// Lists a collection in pages, and deserializes each object as `T`.
pub(crate) async fn list<T: DeserializeOwned>(
    client: &Client,
    target: &Target,
    labels: &str,
) -> Result<Vec<T>> {
    let mut options = ListOptions { labels: labels.to_owned(), limit: PAGE, ..ListOptions::default() };
    let mut objects = Vec::new();
    loop {
        let page = client.list(target, &options).await?;
        for item in &page.items {
            objects.push(serde_json::from_slice(item)?);
        }
        if page.continue_token.is_empty() {
            return Ok(objects);
        }
        options.continue_token = page.continue_token;
    }
}

pub(crate) fn now() -> Time {
    Time(Timestamp::now())
}

pub(crate) fn node_name(index: usize) -> String {
    format!("node-{index}")
}

/// A node's IP. It is a loopback address, so nothing leaves the machine if a component dials it.
pub(crate) fn node_address(index: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 1).to_bits() + index as u32)
}

/// A ready node as a kubelet registers it, with ten images.
pub(crate) fn node(index: usize) -> Creation {
    let name = node_name(index);
    let capacity = json!({
        "cpu": format!("{NODE_MILLICORES}m"), "memory": "32Gi", "ephemeral-storage": "100Gi", "pods": NODE_PODS.to_string(),
    });
    let image = |number: u64| {
        let repository = format!("registry.example/team/app-{number}");
        let names = [format!("{repository}@sha256:{number:064x}"), format!("{repository}:1.0")];
        json!({"names": names, "sizeBytes": (10 - number) << 24})
    };
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "labels": {
            "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64",
            "topology.kubernetes.io/zone": format!("zone-{}", index % ZONES),
        }},
        "status": {
            "capacity": capacity, "allocatable": capacity, "conditions": node_conditions(),
            "addresses": [{"type": "InternalIP", "address": node_address(index)}],
            "images": (0..10).map(image).collect::<Vec<_>>(),
            "nodeInfo": {
                "architecture": "amd64", "operatingSystem": "linux", "osImage": "Debian GNU/Linux 12 (bookworm)",
                "kernelVersion": "6.1.0", "kubeletVersion": "v1.36.0", "kubeProxyVersion": "",
                "containerRuntimeVersion": "containerd://2.1.0",
                "machineID": format!("{index:032x}"), "systemUUID": format!("{index:036x}"), "bootID": format!("{index:036x}"),
            },
        },
    });
    (Target::of::<Node>(), node)
}

/// The conditions of a healthy node.
pub(crate) fn node_conditions() -> Value {
    let condition = |(kind, status, reason, message)| {
        json!({
            "type": kind, "status": status, "reason": reason, "message": message,
            "lastHeartbeatTime": now(), "lastTransitionTime": now(),
        })
    };
    let conditions = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        ("Ready", "True", "KubeletReady", "kubelet is posting ready status"),
    ];
    conditions.map(condition).into_iter().collect()
}

/// A pod of one container with the label `app`.
pub(crate) fn template(app: &str, millicores: u64) -> Value {
    let resources = json!({"requests": {"cpu": format!("{millicores}m"), "memory": "100Mi"}});
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"containers": [{"name": "app", "image": IMAGE, "resources": resources}]},
    })
}

/// A Deployment whose pods have its name as their label `app`.
pub(crate) fn deployment(namespace: &str, name: &str, replicas: usize) -> Creation {
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template(name, 10)},
    });
    (Target::of::<Deployment>().in_namespace(namespace), deployment)
}

/// What the benchmarks read of any object. Fields that its kind lacks are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub(crate) metadata: Metadata,
    pub(crate) spec: Spec,
    pub(crate) status: Status,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) deletion_timestamp: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) node_name: String,
    pub(crate) restart_policy: String,
    pub(crate) taints: Vec<IgnoredAny>,
    pub(crate) replicas: usize,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Status {
    pub(crate) phase: String,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) replicas: usize,
    pub(crate) ready_replicas: usize,
    pub(crate) desired_number_scheduled: usize,
    pub(crate) number_ready: usize,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Condition {
    r#type: String,
    status: String,
}

impl Summary {
    /// Returns the label `app`, or an empty string.
    pub(crate) fn app(&self) -> &str {
        self.metadata.labels.get("app").map_or("", String::as_str)
    }

    /// Whether the condition of this type is true.
    pub(crate) fn is(&self, condition: &str) -> bool {
        self.status.conditions.iter().any(|one| one.r#type == condition && one.status == "True")
    }
}
