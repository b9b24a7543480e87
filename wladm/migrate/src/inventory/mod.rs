//! The old cluster's objects and its kubelets' settings. Nothing is written, and of Secrets only the metadata is read.

pub(crate) mod admission;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::Resource;
use api::json::JsonExt;
use client::{Client, ListOptions, Target, View};
use futures_util::{StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use self::admission::Verdicts;
use super::mentions;
use super::metadata::{Metadata, WAS_APPLIED, pick};

const PAGE_SIZE: i64 = 100;
const KUBELET_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_KUBELETS: usize = 16;
/// The kinds that only the cluster's own parts write.
const RECORD_KINDS: [&str; 11] = [
    "CSINode",
    "CSIStorageCapacity",
    "CertificateSigningRequest",
    "ComponentStatus",
    "ControllerRevision",
    "Event",
    "IPAddress",
    "Lease",
    "PodCertificateRequest",
    "ResourceSlice",
    "VolumeAttachment",
];
/// The groups of the custom resources whose spec the plan reads.
const READ_GROUPS: [&str; 3] = [".helm.cattle.io", ".k3s.cattle.io", ".metallb.io"];
const READ_CONFIG_MAPS: [&str; 3] = ["coredns", "kubeadm-config", "kubelet-config"];
const WORKLOADS: [&str; 8] = [
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "ReplicaSet",
    "ReplicationController",
    "CronJob",
    "Job",
    "Pod",
];

#[derive(Default)]
pub(crate) struct Inventory {
    /// By kind, which is `KIND.GROUP` for a custom resource.
    pub objects: BTreeMap<String, Vec<Value>>,
    /// Each resource that could not be listed, with the error.
    pub unread: Vec<String>,
    pub verdicts: Verdicts,
    /// The effective KubeletConfiguration of each node that has responded.
    pub kubelets: BTreeMap<String, Value>,
    /// The addresses of the file servers that volumes name.
    pub resolved: BTreeMap<String, Vec<IpAddr>>,
}

impl Inventory {
    pub(crate) async fn read(client: &Client) -> Result<Self> {
        let mut inventory = Self::default();
        inventory.list(client, "Node", Target::of::<Node>()).await;
        ensure!(
            !inventory.all("Node").is_empty(),
            "{}",
            inventory.unread.first().map_or("it has no nodes", String::as_str)
        );

        // An older Kubernetes lacks whole groups, and its error for those does not say so.
        let discovery: Value = client::decode(&client.document("/apis", "application/json").await?)?;
        let versions = discovery["groups"].items().iter().flat_map(|group| group["versions"].items());
        let served = Vec::from_iter(versions.map(|version| version["groupVersion"].str()).chain(["v1"]));

        for resource in api::builtin() {
            let is_read = served.contains(&resource.api_version().as_str())
                && resource.verbs.iter().any(|verb| verb == "list")
                && resource.kind != "Node"
                && !RECORD_KINDS.contains(&resource.kind.as_str())
                && preferred(&resource.kind).is_some_and(|best| best.version == resource.version);
            if is_read {
                let target = collection(&resource.group, &resource.version, &resource.plural);
                inventory.list(client, &resource.kind, target).await;
            }
        }

        for definition in inventory.all("CustomResourceDefinition").to_vec() {
            let spec = &definition["spec"];
            let served = spec["versions"].items().iter().filter(|version| version["served"] == true);
            let Some(version) = served.max_by_key(|version| version["storage"] == true) else { continue };

            let group = spec["group"].str();
            let target = collection(group, version["name"].str(), spec["names"]["plural"].str());
            inventory.list(client, &format!("{}.{group}", spec["names"]["kind"].str()), target).await;
        }

        let names = Vec::from_iter(inventory.all("Node").iter().map(|node| node.name().to_owned()));
        let responses = stream::iter(names).map(|name| kubelet_config(client, name));
        let responses: Vec<_> = responses.buffer_unordered(CONCURRENT_KUBELETS).collect().await;
        inventory.kubelets = responses.into_iter().flatten().collect();
        Ok(inventory)
    }

    async fn list(&mut self, client: &Client, kind: &str, target: Target) {
        let view = if kind == "Secret" { View::Metadata } else { View::Whole };
        let mut options = ListOptions { limit: PAGE_SIZE, ..ListOptions::default() };

        let mut read = async || loop {
            let page = client.list_as(&target, &options, view).await?;
            for item in &page.items {
                self.add(kind, client::decode(item)?);
            }
            if page.continue_token.is_empty() {
                return Ok::<_, client::Error>(());
            }
            options.continue_token = page.continue_token;
        };
        let result = read().await;

        // An older Kubernetes lacks some of the resources.
        if let Some(error) = result.err().filter(|error| error.code() != Some(404)) {
            self.unread.push(format!(
                "{}: {:#}",
                format!("{}.{}", target.resource, target.group).trim_end_matches('.'),
                anyhow::Error::from(error)
            ));
        }
    }

    /// Judges the whole object, and keeps only what the plan reads later, since a cluster may hold gigabytes.
    pub(crate) fn add(&mut self, kind: &str, mut object: Value) {
        object["kind"] = kind.split('.').next().into();
        if let Some(resource) = preferred(kind) {
            self.verdicts.add(resource, &object);
        }

        // The last applied configuration of a Secret has its values.
        let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
        let applied =
            annotations.and_then(|all| all.remove("kubectl.kubernetes.io/last-applied-configuration"));
        let mut kept = trimmed(kind, &object);
        if applied.is_some() {
            kept[WAS_APPLIED] = true.into();
        }
        mentions::record(&object, &mut kept);
        self.objects.entry(kind.to_owned()).or_default().push(kept);
    }

    pub(crate) fn all(&self, kind: &str) -> &[Value] {
        self.objects.get(kind).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn get(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        self.all(kind).iter().find(|object| object.namespace() == namespace && object.name() == name)
    }

    /// Whether a resource, such as `services`, could not be listed.
    pub(crate) fn lacks(&self, resource: &str) -> bool {
        self.unread.iter().any(|line| line.split([':', '.']).next() == Some(resource))
    }

    /// The objects of the kinds that the user's manifests and charts have made.
    pub(crate) fn own<'a>(&'a self, kinds: &'a [&str]) -> impl Iterator<Item = &'a Value> {
        kinds
            .iter()
            .flat_map(|kind| self.all(kind))
            .filter(|object| !object.is_bundled() && object.owner().is_none())
    }

    /// The workloads of the user and of operators, each with its pods' spec.
    pub(crate) fn workloads(&self) -> impl Iterator<Item = (&Value, &Value)> {
        let all = WORKLOADS.iter().flat_map(|kind| self.all(kind));
        all.filter(|workload| !workload.is_bundled() && !is_derived(workload)).map(|workload| {
            let spec = match workload["kind"].str() {
                "Pod" => &workload["spec"],
                "CronJob" => &workload["spec"]["jobTemplate"]["spec"]["template"]["spec"],
                _ => &workload["spec"]["template"]["spec"],
            };
            (workload, spec)
        })
    }

    /// The workloads that have one of the words in their name or in an image's.
    pub(crate) fn running(&self, words: &[&str]) -> Vec<&Value> {
        let matches = |(workload, spec): &(&Value, &Value)| {
            let mut names =
                containers(spec).map(|container| container["image"].str()).chain([workload.name()]);
            names.any(|name| words.iter().any(|word| name.contains(word)))
        };
        self.workloads().filter(matches).map(|(workload, _)| workload).collect()
    }

    /// The custom resources, by `KIND.GROUP`.
    pub(crate) fn custom(&self) -> impl Iterator<Item = (&str, &[Value])> {
        let custom = self.objects.iter().filter(|(kind, objects)| kind.contains('.') && !objects.is_empty());
        custom.map(|(kind, objects)| (kind.as_str(), objects.as_slice()))
    }
}

/// The containers and init containers of a pod's spec.
pub(crate) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    spec["containers"].items().iter().chain(spec["initContainers"].items())
}

/// Whether a built-in controller or k3s's Helm controller has made the object from another one.
pub(crate) fn is_derived(object: &Value) -> bool {
    object.owner().is_some_and(|kind| {
        WORKLOADS.contains(&kind) || matches!(kind, "Node" | "Service" | "Endpoints" | "HelmChart")
    })
}

/// A built-in kind in its newest stable version.
pub(crate) fn preferred(kind: &str) -> Option<&'static Resource> {
    let versions = api::builtin().iter().filter(|resource| resource.kind == kind);
    versions
        .max_by_key(|resource| (Reverse(resource.version.len()), resource.version.clone()))
        .map(|resource| &**resource)
}

pub(crate) fn collection(group: &str, version: &str, resource: &str) -> Target {
    Target { group: group.into(), version: version.into(), resource: resource.into(), ..Target::default() }
}

async fn kubelet_config(client: &Client, node: String) -> Option<(String, Value)> {
    let path = format!("{}/proxy/configz", Target::of::<Node>().named(&node).path());
    let response = tokio::time::timeout(KUBELET_TIMEOUT, client.document(&path, "application/json")).await;
    let document: Value = serde_json::from_slice(&response.ok()?.ok()?).ok()?;
    Some((node, document.get("kubeletconfig").filter(|config| config.is_object())?.clone()))
}

fn trimmed(kind: &str, object: &Value) -> Value {
    const METADATA: [&str; 7] = [
        "name",
        "namespace",
        "labels",
        "annotations",
        "ownerReferences",
        "creationTimestamp",
        "deletionTimestamp",
    ];

    let fields: &[&str] = match kind {
        "ConfigMap" if READ_CONFIG_MAPS.contains(&object.name()) => &["kind", "data"],
        "StorageClass" => &["kind", "provisioner", "reclaimPolicy"],
        "ClusterRoleBinding" | "RoleBinding" => &["kind", "subjects"],
        "Node" | "Service" | "Ingress" => &["kind", "spec", "status"],
        _ if kind.ends_with("WebhookConfiguration") => &["kind", "webhooks"],
        _ if kind.contains('.') && !READ_GROUPS.iter().any(|group| kind.ends_with(group)) => &["kind"],
        _ => &["kind", "spec"],
    };
    let mut kept = pick(object, fields);
    kept["metadata"] = pick(&object["metadata"], &METADATA);

    if kind == "CustomResourceDefinition" {
        let versions = object["spec"]["versions"].items().iter();
        kept["spec"]["versions"] =
            versions.map(|version| pick(version, &["name", "served", "storage"])).collect();
    } else if WORKLOADS.contains(&kind) && is_derived(object) {
        kept["spec"] = pick(&object["spec"], &["nodeName", "volumes"]);
    } else if kind.contains('.') {
        kept["metadata"]["annotations"] =
            pick(&object["metadata"]["annotations"], &["objectset.rio.cattle.io/owner-name"]);
        kept["metadata"]["labels"] = json!({});
        if kept["spec"].is_null() {
            kept["spec"] = pick(&object["spec"], &["selector"]);
        }
    }
    kept
}
