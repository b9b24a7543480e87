//! Node claims: which key and addresses a node name was given to. A ConfigMap for each name is written before a
//! certificate is approved. Its creation decides between two hosts that ask for one name, also before either has a
//! Node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use client::{Client, Error, Key, ListOptions, Object, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde::Deserialize;

use super::address_proof::Response;
use super::{NAMESPACE, record, reserved};
use crate::pki::keys::digest;
use crate::text::comma_separated;

/// The label of every claim: `pending` until its Node exists, then `bound`.
pub const LABEL: &str = "windlass.dev/node-claim";

/// The claim on one node name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Claim {
    pub node: String,
    /// The SHA-256 of the public key of the node's client certificate; empty if unknown.
    pub key: String,
    /// When the client certificate was requested.
    pub requested: Timestamp,
    /// The addresses in the node's serving certificates.
    pub addresses: BTreeSet<IpAddr>,
    /// The addresses at which no probe has reached the node, and which no administrator has allowed.
    pub unproved: BTreeSet<IpAddr>,
    /// The UID of the Node whose deletion ends the claim.
    pub node_uid: Option<String>,
    /// The metadata of the stored ConfigMap; without a UID if there is none yet.
    metadata: ObjectMeta,
}

/// The part of a Node that certificates depend on. Nothing else that its kubelet writes can make it unreadable.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeIdentity {
    pub metadata: NodeMetadata,
    status: NodeStatus,
}

/// The name, UID and annotations of a Node.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NodeMetadata {
    pub name: String,
    pub uid: String,
    annotations: serde_json::Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Option<Vec<NodeAddress>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct NodeAddress {
    address: Option<String>,
}

/// The claim on `name` and the Node of that name. A claim whose Node was deleted is removed, not returned.
pub async fn find(client: &Client, name: &str) -> Result<(Option<Claim>, Option<NodeIdentity>), Error> {
    let stored = client.api::<ConfigMap>().get(&key(name)).await?;
    let node = match client.get(&Target::of::<Node>().named(name)).await {
        Err(error) if error.is_not_found() => None,
        found => Some(NodeIdentity::decode(&found?)?),
    };
    match stored.map(Claim::decode) {
        Some(claim) if claim.has_ended(node.as_ref()) => {
            claim.delete(client).await?;
            Ok((None, node))
        }
        claim => Ok((claim, node)),
    }
}

/// All claims, or only those whose Node has not been seen.
pub async fn list(client: &Client, only_pending: bool) -> Result<Vec<Claim>, Error> {
    let labels = if only_pending { format!("{LABEL}=pending") } else { LABEL.to_owned() };
    let options = ListOptions { labels, ..ListOptions::default() };
    Ok(client.api::<ConfigMap>().list(NAMESPACE, &options).await?.into_iter().map(Claim::decode).collect())
}

/// Finds a node other than `own` that reports one of the `wanted` names or addresses, or has a certificate for one.
/// Returns that node and what it has.
pub fn holder<'a>(
    own: &str,
    wanted: &BTreeSet<String>,
    nodes: &'a [NodeIdentity],
    claims: &'a [Claim],
) -> Option<(&'a str, String)> {
    let mut reported = nodes.iter().flat_map(|node| {
        let name = node.metadata.name.as_str();
        node.addresses().chain([name]).map(move |one| (name, reserved::canonical(one)))
    });
    reported
        .find(|(node, name)| *node != own && wanted.contains(name))
        .or_else(|| claimant(own, wanted, nodes, claims))
}

/// Finds a node other than `own` that has a certificate for one of the `wanted` addresses, whatever nodes report.
pub fn claimant<'a>(
    own: &str,
    wanted: &BTreeSet<String>,
    nodes: &[NodeIdentity],
    claims: &'a [Claim],
) -> Option<(&'a str, String)> {
    let by_name: HashMap<_, _> = nodes.iter().map(|node| (node.metadata.name.as_str(), node)).collect();
    let live = claims.iter().filter(|claim| !claim.has_ended(by_name.get(claim.node.as_str()).copied()));
    let mut certified =
        live.flat_map(|claim| claim.addresses.iter().map(|one| (claim.node.as_str(), one.to_string())));
    certified.find(|(node, name)| *node != own && wanted.contains(name))
}

/// The ConfigMap of a claim. A node's name may be too long for a prefix.
pub(crate) fn key(node: &str) -> Key {
    Key::new(NAMESPACE, format!("windlass-node-{}", digest(node)))
}

impl Claim {
    /// An empty claim that is not stored yet.
    pub fn new(node: &str) -> Self {
        Self { node: node.to_owned(), metadata: record::named(&key(node).name), ..Self::default() }
    }

    /// Whether it was bound to another Node than `node`, the one that has its name now.
    pub fn has_ended(&self, node: Option<&NodeIdentity>) -> bool {
        self.node_uid.as_ref().is_some_and(|uid| node.is_none_or(|node| node.metadata.uid != *uid))
    }

    /// Records which of the claim's addresses the node has not proved. Such a one stays so, as a later probe could
    /// reach the node through its WireGuard tunnel.
    pub fn record_probes(&mut self, responses: &BTreeMap<IpAddr, Response>) {
        let silent = responses.iter().filter(|(_, response)| !matches!(response, Response::Certificate(_)));
        self.unproved.extend(silent.map(|(address, _)| address));
        self.unproved.retain(|address| self.addresses.contains(address));
    }

    /// Stores the claim, bound to `node` if that exists. Fails on a conflict.
    pub async fn save(mut self, client: &Client, node: Option<&NodeIdentity>) -> Result<(), Error> {
        self.node_uid = node.map(|node| node.metadata.uid.clone());
        let (api, object) = (client.api::<ConfigMap>(), self.encode());
        if object.uid().is_empty() { api.create(&object).await } else { api.update(&object).await }.map(drop)
    }

    /// Frees the name and the addresses.
    pub async fn delete(&self, client: &Client) -> Result<(), Error> {
        let uid = self.metadata.uid.as_deref().unwrap_or_default();
        client.api::<ConfigMap>().delete(&key(&self.node), uid).await
    }

    fn decode(object: ConfigMap) -> Self {
        let text =
            |name: &str| object.data.as_ref().and_then(|data| data.get(name)).map_or("", String::as_str);
        let addresses = |name: &str| text(name).split(',').filter_map(|one| one.parse().ok()).collect();
        Self {
            node: text("node").to_owned(),
            key: text("key").to_owned(),
            requested: text("requested").parse().unwrap_or_default(),
            addresses: addresses("addresses"),
            unproved: addresses("unproved"),
            node_uid: object.metadata.owner_references.iter().flatten().next().map(|owner| owner.uid.clone()),
            metadata: object.metadata.clone(),
        }
    }

    fn encode(self) -> ConfigMap {
        let mut metadata = self.metadata;
        let state = if self.node_uid.is_some() { "bound" } else { "pending" };
        metadata.labels.get_or_insert_default().insert(LABEL.to_owned(), state.to_owned());
        metadata.owner_references = self.node_uid.map(|uid| {
            let (api_version, kind) = ("v1".to_owned(), "Node".to_owned());
            vec![OwnerReference {
                api_version,
                kind,
                name: self.node.clone(),
                uid,
                ..OwnerReference::default()
            }]
        });
        let data = [
            ("node", self.node),
            ("key", self.key),
            ("requested", self.requested.to_string()),
            ("addresses", comma_separated(self.addresses)),
            ("unproved", comma_separated(self.unproved)),
        ];
        let data = Some(data.map(|(name, value)| (name.to_owned(), value)).into());
        ConfigMap { metadata, data, ..ConfigMap::default() }
    }
}

impl NodeIdentity {
    /// All Nodes.
    pub async fn list(client: &Client) -> Result<Vec<Self>, Error> {
        let page = client.list(&Target::of::<Node>(), &ListOptions::default()).await?;
        page.items.iter().map(|json| Self::decode(json)).collect()
    }

    /// The addresses and host names that the node's kubelet reports.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.status.addresses.iter().flatten().filter_map(|one| one.address.as_deref())
    }

    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.metadata.annotations[name].as_str()
    }

    fn decode(json: &[u8]) -> Result<Self, Error> {
        serde_json::from_slice(json).map_err(|error| Error::Protocol(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_survives_storage_and_ends_with_its_node() {
        let node = |uid: &str| {
            let json = format!(r#"{{"metadata": {{"uid": "{uid}", "creationTimestamp": "-0001"}}}}"#);
            NodeIdentity::decode(json.as_bytes()).unwrap()
        };
        let mut claim = Claim::new(&"n".repeat(253));
        (claim.key, claim.requested) = ("k".to_owned(), Timestamp::from_second(7).unwrap());
        claim.addresses = ["192.0.2.1", "fd00::1"].map(|one| one.parse().unwrap()).into();
        for response in [Response::Unreachable, Response::Certificate(Vec::new().into())] {
            claim.record_probes(&[([192, 0, 2, 1].into(), response)].into());
            assert_eq!(comma_separated(&claim.unproved), "192.0.2.1");
        }
        assert!(!claim.has_ended(None));
        claim.node_uid = Some("a".to_owned());
        let stored = Claim::decode(claim.clone().encode());
        assert_eq!(Claim { metadata: claim.metadata.clone(), ..stored.clone() }, claim);
        assert_eq!(
            [None, Some(&node("b")), Some(&node("a"))].map(|it| stored.has_ended(it)),
            [true, true, false]
        );
    }
}
