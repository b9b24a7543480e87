//! The peer list: a ConfigMap with each node's WireGuard key and addresses. See docs/network/wireguard.md.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tracing::warn;
use wladm_host::cluster::claims::{Claim, NodeIdentity};
use wladm_host::node::host::Host;

use super::key::PrivateKey;

pub(super) const NAME: &str = "windlass-wireguard";
/// The annotation of a worker's Node that holds its [`Offer`].
pub(super) const ANNOTATION: &str = "windlass.dev/wireguard-key";
/// Has room for the proofs to 80 control planes.
const MAX_OFFER_BYTES: usize = 4096;

/// The entries by the names of their nodes.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PeerList(BTreeMap<String, Entry>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    public_key: Option<String>,
    /// The first is the endpoint.
    addresses: Vec<IpAddr>,
    /// Those of `addresses` that the node has not proved.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unproved: Vec<IpAddr>,
    control_plane: bool,
}

/// A worker's public key, with a proof of possession for each control plane.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Offer {
    public_key: String,
    proofs: Vec<String>,
}

impl PeerList {
    /// Leaves out malformed entries, which [`Self::next`] then replaces.
    pub(super) fn decode(stored: Option<&ConfigMap>) -> Self {
        let data = stored.and_then(|map| map.data.as_ref()).into_iter().flatten();
        Self(data.filter_map(|(name, json)| Some((name.clone(), serde_json::from_str(json).ok()?))).collect())
    }

    pub(super) fn encode(&self) -> BTreeMap<String, String> {
        self.0.iter().map(|(name, entry)| (name.clone(), json!(entry).to_string())).collect()
    }

    pub(super) fn key_of(&self, node: &str) -> Option<&String> {
        self.0.get(node)?.public_key.as_ref()
    }

    /// Whether a node is listed, but has no claim.
    pub(super) fn lacks_address(&self, node: &str) -> bool {
        self.0.get(node).is_some_and(|entry| entry.addresses.is_empty())
    }

    /// The value of [`ANNOTATION`] for a worker.
    pub(super) fn offer(&self, node: &str, key: &PrivateKey) -> String {
        let verifiers = self.0.values().filter(|entry| entry.control_plane);
        let proofs = verifiers.filter_map(|entry| key.prove(node, entry.public_key.as_ref()?)).collect();
        json!(Offer { public_key: key.public(), proofs }).to_string()
    }

    /// The list as the control plane `host` updates it. Each control plane writes its own entry. A worker gets the
    /// addresses of its claim, whatever it reports, and keeps its key until it proves another.
    pub(super) fn next(
        &self,
        host: &Host,
        key: &PrivateKey,
        nodes: &[NodeIdentity],
        claims: &[Claim],
    ) -> Self {
        let mut next = BTreeMap::new();
        for machine in &host.cluster.control_planes {
            let (public_key, addresses) = match self.0.get(&machine.name) {
                _ if *machine == host.machine => (Some(key.public()), host.addresses().collect()),
                Some(stored) if stored.control_plane => (stored.public_key.clone(), stored.addresses.clone()),
                _ => (None, vec![machine.address]),
            };
            next.insert(
                machine.name.clone(),
                Entry { public_key, addresses, unproved: Vec::new(), control_plane: true },
            );
        }
        let mut taken: BTreeSet<_> = next.values().flat_map(|entry| entry.addresses.clone()).collect();
        let claims = BTreeMap::from_iter(claims.iter().map(|claim| (&claim.node, claim)));
        for node in nodes {
            let name = &node.metadata.name;
            next.entry(name.clone()).or_insert_with(|| {
                let claim = claims.get(name).filter(|claim| !claim.has_ended(Some(node)));
                let mut addresses =
                    Vec::from_iter(claim.into_iter().flat_map(|claim| claim.addresses.clone()));
                addresses.retain(|address| taken.insert(*address));
                addresses.sort_by_key(|address| address.is_ipv4() != host.machine.address.is_ipv4());
                addresses.dedup_by_key(|address| address.is_ipv4());
                let public_key = self.new_key(node, key).or_else(|| self.key_of(name).cloned());
                let mut unproved = addresses.clone();
                unproved.retain(|address| claim.is_some_and(|claim| claim.unproved.contains(address)));
                Entry { public_key, addresses, unproved, control_plane: false }
            });
        }
        Self(next)
    }

    /// The key that a worker offers in place of its listed one, if it has proved it.
    fn new_key(&self, node: &NodeIdentity, verifier: &PrivateKey) -> Option<String> {
        let (name, offer) = (&node.metadata.name, node.annotation(ANNOTATION)?);
        let offer =
            (offer.len() <= MAX_OFFER_BYTES).then(|| serde_json::from_str::<Offer>(offer).ok()).flatten();
        let cause = match offer {
            None => "the offer is malformed",
            Some(offer) if self.key_of(name) == Some(&offer.public_key) => return None,
            Some(offer)
                if self.0.values().any(|entry| entry.public_key.as_ref() == Some(&offer.public_key)) =>
            {
                "another node has it"
            }
            Some(offer) if verifier.verifies(name, &offer.public_key, &offer.proofs) => {
                return Some(offer.public_key);
            }
            Some(_) => "it has no valid proof for this control plane",
        };
        warn!(node = name, "a WireGuard key is not accepted: {cause}");
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, offer: &str) -> NodeIdentity {
        let status = json!({"addresses": [{"address": "192.0.2.99"}]});
        let node = json!({"metadata": {"name": name, "annotations": {ANNOTATION: offer}}, "status": status});
        api::decode::from_value(&node).unwrap()
    }

    #[test]
    fn a_worker_is_listed_only_with_a_key_that_it_has_proved() {
        let host = Host::example("/".as_ref());
        let [own, first, second] = [(); 3].map(|()| PrivateKey::generate());
        let list = PeerList::default().next(&host, &own, &[], &[]);
        let offer = list.offer("w1", &first);
        let list = list.next(&host, &own, &[node("copy", &offer), node("w1", &offer)], &[]);
        assert_eq!([list.key_of("copy"), list.key_of("w1")], [None, Some(&first.public())]);
        for (offer, expected) in [
            ("{".to_owned(), &first),
            (PeerList::default().offer("w1", &second), &first),
            (list.offer("w1", &second), &second),
        ] {
            let next = list.next(&host, &own, &[node("w1", &offer)], &[]);
            assert_eq!(next.key_of("w1"), Some(&expected.public()), "{offer}");
        }
        assert_eq!(list.next(&host, &own, &[], &[]).key_of("w1"), None);
    }

    #[test]
    fn a_worker_is_listed_only_with_claimed_addresses_that_no_control_plane_has() {
        let (mut host, mut claim) = (Host::example("/".as_ref()), Claim::new("w1"));
        host.secondary_address = "fd00::11".parse().ok();
        claim.addresses = ["192.0.2.21", "fd00::11"].map(|one| one.parse().unwrap()).into();
        let list = PeerList::default().next(&host, &PrivateKey::generate(), &[node("w1", "")], &[claim]);
        let entry: serde_json::Value = serde_json::from_str(&list.encode()["w1"]).unwrap();
        assert_eq!(entry, json!({"publicKey": null, "addresses": ["192.0.2.21"], "controlPlane": false}));
    }
}
