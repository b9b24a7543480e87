//! Services, EndpointSlices, Secrets, Nodes and Namespaces.

use std::collections::BTreeMap;
use std::net::IpAddr;

use annotations::Annotated;
use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::{Deserialize, Deserializer};

use super::referenced::{Content, Data};
use super::{ObservedCondition, Text, is_condition_true};

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct Service {
    pub metadata: Annotated,
    pub spec: ServiceSpec,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceSpec {
    r#type: Text,
    external_name: Option<Text>,
    #[serde(rename = "externalIPs")]
    external_ips: Option<Box<[Text]>>,
    pub ports: Box<[Port]>,
    /// A hash of each label with its value, sorted.
    #[serde(deserialize_with = "label_hashes")]
    selector: Box<[u64]>,
}

fn label_hashes<'de, D: Deserializer<'de>>(from: D) -> Result<Box<[u64]>, D::Error> {
    let labels = Option::<BTreeMap<Text, Text>>::deserialize(from)?.unwrap_or_default();
    let mut hashes: Box<[u64]> =
        labels.iter().map(|(key, value)| process::fnv::hash64(format!("{key}={value}").as_bytes())).collect();
    hashes.sort_unstable();
    Ok(hashes)
}

impl ServiceSpec {
    /// Whether this Service selects every pod that `other` selects.
    pub(crate) fn selects_all_of(&self, other: &Self) -> bool {
        !self.selector.is_empty()
            && self.selector.iter().all(|label| other.selector.binary_search(label).is_ok())
    }

    pub(crate) fn external_ips(&self) -> impl Iterator<Item = IpAddr> {
        self.external_ips.iter().flatten().filter_map(|address| address.parse().ok())
    }

    /// The field `externalName`, which stays behind unvalidated when the type changes.
    pub(crate) fn external_name(&self) -> Option<&str> {
        self.external_name.as_deref().filter(|_| &*self.r#type == "ExternalName")
    }
}

/// A port of a Service or an EndpointSlice.
#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Port {
    pub name: Text,
    /// 0 for a number outside the port range, which an EndpointSlice may have.
    #[serde(deserialize_with = "port_number")]
    pub port: u16,
    pub protocol: Option<Text>,
    pub app_protocol: Option<Text>,
    pub target_port: Option<IntOrString>,
}

fn port_number<'de, D: Deserializer<'de>>(from: D) -> Result<u16, D::Error> {
    Ok(Option::<i64>::deserialize(from)?.and_then(|number| number.try_into().ok()).unwrap_or(0))
}

impl Port {
    pub(crate) fn is_tcp(&self) -> bool {
        self.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
    }
}

/// The load-balancer status of a Service.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceStatus {
    metadata: ServiceMetadata,
    status: LoadBalancerStatus<ServiceAddress>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceMetadata {
    annotations: ServiceAnnotations,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceAnnotations {
    #[serde(rename = "windlass.dev/gateway-digest")]
    digest: Text,
    #[serde(rename = "windlass.dev/gateway")]
    gateway: Text,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct LoadBalancerStatus<A: Default = Address> {
    pub load_balancer: LoadBalancer<A>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LoadBalancer<A: Default> {
    pub ingress: Box<[A]>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceAddress {
    #[serde(flatten)]
    address: Address,
    ports: Box<[Port]>,
}

/// An entry of `status.loadBalancer.ingress`.
#[derive(Clone, Debug, Default, Deserialize, serde::Serialize, PartialEq)]
#[serde(default)]
pub(crate) struct Address {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<Text>,
}

impl ServiceStatus {
    /// The Gateway whose Service this is.
    pub(crate) fn gateway(&self) -> Option<client::Key> {
        self.metadata
            .annotations
            .gateway
            .split_once('/')
            .map(|(namespace, name)| client::Key::new(namespace, name))
    }

    /// The digest of what was last applied to a Gateway's Service; empty for any other.
    pub(crate) fn digest(&self) -> &str {
        &self.metadata.annotations.digest
    }

    pub(crate) fn addresses(&self) -> Vec<Address> {
        self.status.load_balancer.ingress.iter().map(|entry| entry.address.clone()).collect()
    }

    pub(crate) fn has_addresses(&self) -> bool {
        !self.status.load_balancer.ingress.is_empty()
    }

    /// The TCP ports that the load balancer has granted the Service at one of `addresses`.
    pub(crate) fn ports_at(&self, addresses: &[IpAddr]) -> impl Iterator<Item = u16> {
        let entries = self.status.load_balancer.ingress.iter().filter(|entry| {
            entry.address.ip.as_ref().and_then(|ip| ip.parse().ok()).is_some_and(|ip| addresses.contains(&ip))
        });
        entries.flat_map(|entry| &entry.ports).filter(|port| port.is_tcp()).map(|port| port.port)
    }
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Slice {
    pub metadata: SliceMetadata,
    address_type: Text,
    ports: Option<Box<[Port]>>,
    endpoints: Option<Box<[Endpoint]>>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct SliceMetadata {
    pub labels: SliceLabels,
    pub annotations: SliceAnnotations,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct SliceLabels {
    #[serde(rename = "kubernetes.io/service-name")]
    pub service: Text,
}

/// The annotations on the EndpointSlices of the ingress's own replicas.
#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct SliceAnnotations {
    /// A JSON object with the bind error of each port.
    #[serde(rename = "windlass.dev/bind-errors")]
    pub bind_errors: Text,
    #[serde(rename = "windlass.dev/ingress-ports")]
    pub reservations: Text,
    #[serde(rename = "windlass.dev/port-users")]
    pub port_users: Text,
    #[serde(rename = "windlass.dev/node-uid")]
    pub node_uid: Text,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Endpoint {
    addresses: Box<[Text]>,
    conditions: EndpointConditions,
    pub node_name: Text,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct EndpointConditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

impl Slice {
    /// Why the slice's replica has not bound some ports.
    pub(crate) fn bind_errors(&self) -> BTreeMap<u16, String> {
        serde_json::from_str(&self.metadata.annotations.bind_errors).unwrap_or_default()
    }

    /// The ports that the slice's replica has reserved, each with the namespaces that may use it nevertheless.
    pub(crate) fn reservations(&self) -> BTreeMap<u16, Vec<String>> {
        serde_json::from_str(&self.metadata.annotations.reservations).unwrap_or_default()
    }

    /// Those of the namespaces in [`Self::reservations`] that use their port on the replica's node now.
    pub(crate) fn port_users(&self) -> BTreeMap<u16, Vec<String>> {
        serde_json::from_str(&self.metadata.annotations.port_users).unwrap_or_default()
    }

    pub(crate) fn ports(&self) -> &[Port] {
        self.ports.as_deref().unwrap_or_default()
    }

    /// The slice's endpoints; none for FQDN, where the API server would accept `127.0.0.1` as a name.
    pub(crate) fn endpoints(&self) -> &[Endpoint] {
        self.endpoints.as_deref().filter(|_| &*self.address_type != "FQDN").unwrap_or_default()
    }
}

impl Endpoint {
    /// The endpoint's first address; further ones belong to the same pod.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.addresses.first()?.parse().ok()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.conditions.ready.unwrap_or(true)
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.conditions.serving.unwrap_or(true) && self.conditions.terminating.unwrap_or(false)
    }
}

/// The keys `tls.crt` and `tls.key` of a Secret of type `kubernetes.io/tls`.
#[derive(Deserialize, PartialEq)]
#[serde(from = "Data<ByteString>")]
pub(crate) struct Secret(pub Content);

impl From<Data<ByteString>> for Secret {
    fn from(Data { mut data }: Data<ByteString>) -> Self {
        let entry = |key: &str| (key.to_owned(), data.remove(key).unwrap_or_default().0);
        Self(Content::of_data(["tls.crt", "tls.key"].map(entry).into()))
    }
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(super) struct Conditions {
    conditions: Option<Box<[ObservedCondition]>>,
}

impl Conditions {
    pub(super) fn is_true(&self, kind: &str) -> bool {
        is_condition_true(self.conditions.as_deref().unwrap_or_default(), kind)
    }
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct Node {
    status: NodeStatus,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct NodeStatus {
    conditions: Option<Box<[ObservedCondition]>>,
    addresses: Option<Box<[NodeAddress]>>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
struct NodeAddress {
    address: Text,
}

impl Node {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.status.addresses.iter().flatten().filter_map(|entry| entry.address.parse().ok())
    }

    pub(crate) fn is_ready(&self) -> bool {
        is_condition_true(self.status.conditions.as_deref().unwrap_or_default(), "Ready")
    }
}

/// The ConfigMap `nodes`. It is no flag, since all replicas must agree on it while hosts are reconfigured one by one.
#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct NodeList {
    pub data: NodeChoice,
}

#[derive(Clone, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct NodeChoice {
    /// One name on each line.
    names: Text,
    /// A label selector that all of them match, which narrows the watch of Nodes.
    pub selector: Text,
}

impl NodeChoice {
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.lines()
    }
}

/// A ConfigMap that lists the hosts which one namespace holds under `--exclusive-hosts`.
#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct HostRecord {
    pub data: HeldHosts,
}

impl HostRecord {
    pub(crate) fn name(namespace: &str) -> String {
        format!("hosts-{namespace}")
    }

    /// Each node's proxy may write one ConfigMap beside the records, with any label. Only the name tells them apart.
    pub(crate) fn is_genuine(&self, key: &client::Key) -> bool {
        key.name == Self::name(&self.data.namespace)
    }
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct HeldHosts {
    pub namespace: Text,
    /// One host on each line, sorted.
    pub hosts: Text,
}

#[derive(Deserialize, PartialEq)]
pub(crate) struct Namespace {
    pub metadata: Labels,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct Labels {
    pub labels: BTreeMap<String, String>,
}
