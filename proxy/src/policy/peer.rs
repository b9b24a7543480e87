//! The projection of a Pod for NetworkPolicies. Every node caches all pods of the cluster, so it must be small.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::pod::MIRROR_ANNOTATION;
use client::Object;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Deserializer, Serialize};

use crate::nft::{self, Family};
use crate::pods::attachments::Attachment;

pub(super) const DNS_PORT: u16 = 53;

/// A pod with only the fields that NetworkPolicies use.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PeerPod {
    #[serde(deserialize_with = "trim_metadata")]
    metadata: ObjectMeta,
    spec: Spec,
    status: Status,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    node_name: String,
    host_network: bool,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Container {
    ports: Vec<Port>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Port {
    name: String,
    container_port: i32,
    protocol: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    phase: String,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<Address>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Address {
    ip: String,
}

/// Deserializes only name, labels and version: annotations and managed fields are most of an object's size.
fn trim_metadata<'de, D: Deserializer<'de>>(from: D) -> Result<ObjectMeta, D::Error> {
    /// No other field can make a pod unreadable.
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct TrimmedMetadata {
        uid: Option<String>,
        name: Option<String>,
        namespace: Option<String>,
        resource_version: Option<String>,
        labels: Option<BTreeMap<String, String>>,
        annotations: Option<BTreeMap<String, String>>,
    }
    let all = TrimmedMetadata::deserialize(from)?;
    let mirror = all.annotations.and_then(|mut all| all.remove_entry(MIRROR_ANNOTATION));
    Ok(ObjectMeta {
        uid: all.uid,
        annotations: mirror.map(|entry| [entry].into()),
        name: all.name,
        namespace: all.namespace,
        labels: all.labels,
        resource_version: all.resource_version,
        ..ObjectMeta::default()
    })
}

impl k8s_openapi::Resource for PeerPod {
    const API_VERSION: &'static str = "v1";
    const GROUP: &'static str = "";
    const KIND: &'static str = "Pod";
    const VERSION: &'static str = "v1";
    const URL_PATH_SEGMENT: &'static str = "pods";
    type Scope = k8s_openapi::NamespaceResourceScope;
}

impl k8s_openapi::Metadata for PeerPod {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl PeerPod {
    /// The pod that policies written for CoreDNS expect behind the cluster DNS address.
    pub(super) fn cluster_dns() -> Self {
        let ports = [("dns", "UDP"), ("dns-tcp", "TCP")].map(|(name, protocol)| Port {
            name: name.to_owned(),
            container_port: DNS_PORT.into(),
            protocol: protocol.to_owned(),
        });
        let mut pod = Self::default();
        pod.metadata.namespace = Some("kube-system".to_owned());
        pod.metadata.labels = Some([("k8s-app".to_owned(), "kube-dns".to_owned())].into());
        pod.spec.containers.push(Container { ports: ports.into() });
        pod
    }

    /// A copy of the pod with these addresses, whatever its status says.
    pub(super) fn at(&self, addresses: &[IpAddr]) -> Self {
        let pod_ips = addresses.iter().map(|address| Address { ip: address.to_string() }).collect();
        Self { status: Status { pod_ips, ..Status::default() }, ..self.clone() }
    }

    /// Whether the attachment belongs to this pod, and not to an earlier one with the same name.
    pub(super) fn owns(&self, attachment: &Attachment) -> bool {
        if attachment.is_anonymous() {
            return attachment.addresses.iter().any(|ip| self.address(Family::of(*ip)) == Some(*ip));
        }
        let mirrored = self.metadata.annotations.as_ref().and_then(|all| all.get(MIRROR_ANNOTATION));
        attachment.name == self.name()
            && attachment.namespace == self.namespace()
            && (attachment.uid.is_empty() || attachment.uid == mirrored.map_or(self.uid(), String::as_str))
    }

    /// The pod's IP in a family; `None` before it has one, after it has terminated, and with `hostNetwork`.
    pub(super) fn address(&self, family: Family) -> Option<IpAddr> {
        if self.spec.host_network || matches!(self.status.phase.as_str(), "Succeeded" | "Failed") {
            return None;
        }
        let addresses = self.status.pod_ips.iter().filter_map(|entry| entry.ip.parse().ok());
        addresses.into_iter().find(|address| Family::of(*address) == family)
    }

    /// Whether the pod is bound to `node`.
    pub(super) fn is_on(&self, node: &str) -> bool {
        self.spec.node_name == node
    }

    /// The name, protocol and number of each port.
    pub(super) fn ports(&self) -> impl Iterator<Item = (&str, &'static str, u16)> {
        self.containers().flat_map(|container| &container.ports).filter_map(|port| {
            Some((port.name.as_str(), nft::protocol(Some(&port.protocol))?, nft::port(port.container_port)?))
        })
    }

    /// The number of the pod's containers and ports.
    pub(super) fn size(&self) -> usize {
        self.containers().map(|container| 1 + container.ports.len()).sum()
    }

    fn containers(&self) -> impl Iterator<Item = &Container> {
        self.spec.containers.iter().chain(&self.spec.init_containers)
    }

    /// Whether two versions of the pod are equivalent for every policy.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let addresses = |pod: &Self| Family::ALL.map(|family| pod.address(family));
        self.metadata.labels == other.metadata.labels
            && self.metadata.uid == other.metadata.uid
            && addresses(self) == addresses(other)
            && self.spec.node_name == other.spec.node_name
    }

    /// The pod's labels.
    pub(super) fn labels(&self) -> &BTreeMap<String, String> {
        labels(&self.metadata)
    }
}

pub(super) fn labels(metadata: &ObjectMeta) -> &BTreeMap<String, String> {
    metadata.labels.as_ref().unwrap_or(const { &BTreeMap::new() })
}
