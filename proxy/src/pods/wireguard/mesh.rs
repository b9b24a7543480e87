//! Plans the device's peers. Keys and addresses come from the peer list, a ConfigMap that no worker can write.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use client::Object;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use serde::Deserialize;
use tracing::warn;

use super::PORT;
use crate::pods::Nodes;
use crate::problems::{self, ByObject, Problem};
use netlink::wireguard::{Key, Peer, Update};

/// Below the 30 seconds for which Linux's NAT keeps a UDP flow.
const KEEPALIVE_SECONDS: u16 = 25;
/// A node has one address of each family.
const MAX_ADDRESSES: usize = 2;

/// The desired WireGuard network of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mesh {
    /// The cluster's pod ranges.
    pub ranges: Vec<IpNet>,
    /// The proved addresses of the other nodes, with a key or without.
    pub addresses: BTreeSet<IpAddr>,
    /// The addresses of the nodes whose packets arrive from another one.
    pub behind_nat: BTreeSet<IpAddr>,
    /// The listed addresses of this node.
    pub(super) own_addresses: Vec<IpAddr>,
    /// What this node's own entry lacks.
    pub(super) problem: Option<String>,
    peers: BTreeMap<Key, Peer>,
}

/// A value of the peer list, whose keys are the names of Nodes.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    public_key: Option<String>,
    addresses: Vec<IpAddr>,
    /// Those of `addresses` that may be another machine's. Only the kubelet's port, which has TLS, is tunnelled there.
    unproved: Vec<IpAddr>,
}

impl Mesh {
    /// `list` is the data of the peer list, `present` are the peers that the device has, and `earlier` is the last plan.
    pub(crate) fn plan(
        nodes: &Nodes,
        ranges: &[IpNet],
        list: &BTreeMap<String, String>,
        present: &BTreeMap<Key, Peer>,
        earlier: &Self,
    ) -> Self {
        let name = nodes.local_node().node;
        let own = Entry::of(list, &name);
        let mut mesh = Self { ranges: ranges.to_vec(), problem: own.problem(&name), ..Self::default() };
        for (name, reported, pod_ranges) in nodes.peers() {
            let entry = Entry::of(list, name);
            mesh.addresses.extend(entry.addresses.iter().filter(|ip| !entry.unproved.contains(ip)));
            if entry.addresses.is_empty() {
                // A lost entry must not turn the traffic to its node into plaintext.
                mesh.addresses.extend(reported.iter().filter(|ip| earlier.addresses.contains(*ip)));
            }
            let Some(key) = entry.key() else { continue };
            let roamed = present.get(&key).and_then(|peer| peer.endpoint);
            if roamed.is_some_and(|from| !entry.addresses.contains(&from.ip())) {
                mesh.behind_nat.extend(&entry.addresses);
            }
            // An endpoint need not be trusted: it gets only ciphertext.
            let is_underlay = |ip: &&IpAddr| !ranges.iter().any(|range| range.contains(*ip));
            let endpoint =
                entry.addresses.iter().chain(reported).find(is_underlay).map(|ip| SocketAddr::new(*ip, PORT));
            let hosts = entry.addresses.into_iter().map(IpNet::from);
            let allowed_ips = hosts.chain(pod_ranges.iter().copied()).collect();
            mesh.peers.entry(key).or_insert(Peer {
                endpoint,
                keepalive_seconds: KEEPALIVE_SECONDS,
                allowed_ips,
            });
        }
        Self { own_addresses: own.addresses, ..mesh }
    }

    /// The changes that the `present` peers need. An endpoint that the device has learned stays until its node moves.
    pub(super) fn updates(&self, present: &BTreeMap<Key, Peer>) -> Vec<Update> {
        let removed = present.keys().filter(|key| !self.peers.contains_key(*key));
        let changed = self.peers.iter().filter_map(|(key, desired)| {
            let Some(present) = present.get(key) else { return Some(Update::SetPeer(*key, desired.clone())) };
            let is_stale = present.endpoint.is_none_or(|endpoint| {
                let host = IpNet::from(endpoint.ip());
                present.allowed_ips.contains(&host) && !desired.allowed_ips.contains(&host)
                    || self.ranges.iter().any(|range| range.contains(&host))
            });
            let update = Peer { endpoint: desired.endpoint.filter(|_| is_stale), ..desired.clone() };
            (update != Peer { endpoint: None, ..present.clone() }).then_some(Update::SetPeer(*key, update))
        });
        removed.map(|key| Update::RemovePeer(*key)).chain(changed).collect()
    }
}

impl Entry {
    /// Empty for a node that has no valid entry.
    fn of(list: &BTreeMap<String, String>, node: &str) -> Self {
        match list.get(node).map(|json| serde_json::from_str::<Self>(json)) {
            Some(Ok(entry)) if entry.addresses.len() <= MAX_ADDRESSES => return entry,
            Some(Ok(_)) => warn!(node, "ignoring a WireGuard peer with more than {MAX_ADDRESSES} addresses"),
            Some(Err(error)) => warn!(node, %error, "ignoring a malformed WireGuard peer"),
            None => {}
        }
        Self::default()
    }

    fn key(&self) -> Option<Key> {
        parse_key(self.public_key.as_ref()?)
    }

    fn problem(&self, node: &str) -> Option<String> {
        if self.key().is_none() {
            return Some(format!(
                "the peer list has no key of {node}: see the agents' logs here and on the control planes"
            ));
        }
        self.addresses.is_empty().then(|| {
            format!("the peer list has no address of {node}: run `wladm address allow {node} IP` on a control plane")
        })
    }
}

/// Records a problem for each node that has an unproved address in the peer list.
pub(crate) fn report_unproved(nodes: &[Arc<Node>], list: &BTreeMap<String, String>, found: &mut ByObject) {
    for node in nodes {
        let name = node.name();
        if let Some(address) = Entry::of(list, name).unproved.first() {
            let message = format!(
                "no control plane has reached the node at {address}, so traffic to its host ports and hostNetwork pods \
                 bypasses WireGuard: if the address is the node's, run `wladm address allow {name} {address}`"
            );
            problems::record(found, &**node, Problem::new("AddressUnproved", message));
        }
    }
}

/// Parses a key as `wg` prints it.
pub(super) fn parse_key(text: &str) -> Option<Key> {
    BASE64_STANDARD.decode(text.trim()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {

    use serde_json::json;

    use super::*;
    use crate::tests::guards::node;

    /// The node `late` reports the pod range and the address of `peer`.
    fn plan(peer_address: &str, present: &BTreeMap<Key, Peer>) -> Mesh {
        let nodes = [
            node("own", 2020, "10.244.1.0/24", &["10.0.0.1"]),
            node("peer", 2021, "10.244.2.0/24", &["10.0.0.2"]),
            node("late", 2022, "10.244.2.0/25", &["10.0.0.2"]),
        ];
        let nodes = Nodes::of(&nodes.map(|node| Arc::new(serde_json::from_value(node).unwrap())), "own");
        let list = [("peer", 2, peer_address), ("late", 3, "10.0.0.3")].map(|(name, key, address)| {
            let entry = json!({"publicKey": BASE64_STANDARD.encode([key; 32]), "addresses": [address]});
            (name.to_owned(), entry.to_string())
        });
        Mesh::plan(&nodes, &[], &list.into(), present, &Mesh::default())
    }

    #[test]
    fn a_node_is_not_allowed_what_it_reports_of_another() {
        let mesh = plan("10.0.0.2", &BTreeMap::new());
        let allowed = Vec::from_iter(mesh.peers.values().map(|peer| format!("{:?}", peer.allowed_ips)));
        assert_eq!(allowed, ["{10.0.0.2/32, 10.244.2.0/24}", "{10.0.0.3/32}"]);
        assert!(mesh.problem.unwrap().contains("no key of own"));
    }

    #[test]
    fn an_endpoint_follows_its_nodes_address_unless_it_is_a_nat() {
        let mut present = plan("10.0.0.2", &BTreeMap::new()).peers;
        let after_move = |present: &BTreeMap<Key, Peer>| match &plan("10.0.0.9", present).updates(present)[..]
        {
            [Update::SetPeer(_, peer)] => peer.endpoint,
            _ => panic!("one peer has changed"),
        };
        assert_eq!(after_move(&present), "10.0.0.9:8473".parse().ok());
        present.get_mut(&[2; 32]).unwrap().endpoint = "192.0.2.1:40000".parse().ok();
        assert_eq!(after_move(&present), None);
        assert!(plan("10.0.0.2", &present).updates(&present).is_empty());
    }
}
