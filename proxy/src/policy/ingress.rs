//! The built-in ingress as a peer of NetworkPolicies. It runs on hosts, so its connections get a source address that
//! no other process there has, and selectors that match its labels stand for that address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use client::{Key, Object};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::Deserialize;
use tracing::warn;

use crate::nft::{self, Element, Family, Table};
use crate::pods::Nodes;
use crate::pods::rules::INGRESS_SOURCE;
use crate::pods::topology::gateway;
use crate::services::MASQUERADE_MARK;

/// The name of the ingress's namespace, and of the Service whose EndpointSlices list its replicas.
const NAME: &str = "windlass-ingress";
/// The annotation of that namespace with the ingress's identities, as a JSON list.
const PEERS_ANNOTATION: &str = defaults::key::NETWORK_POLICY_PEERS;
const MAX_IDENTITIES: usize = 32;
/// The most ports, over all replicas, that an egress rule opens. Tenants add ports with their Gateways.
const MAX_LISTENERS: usize = 256;

/// A pod that the ingress counts as.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct Identity {
    pub namespace: String,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    #[serde(skip)]
    pub namespace_labels: BTreeMap<String, String>,
}

/// Where the ingress runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Replicas {
    /// For each address from which a replica's node reaches pods, the replica's own source address.
    pub(super) sources: BTreeMap<IpAddr, IpAddr>,
    /// The TCP ports that replicas have bound, with their addresses.
    pub(super) listeners: Vec<(u16, IpAddr)>,
}

impl Replicas {
    /// Reads the EndpointSlices of [`service`].
    pub(crate) fn of(slices: &[Arc<EndpointSlice>], nodes: &Nodes) -> Self {
        let mut sources = BTreeMap::new();
        let mut listeners = BTreeSet::new();
        for slice in slices {
            let name = slice.endpoints.iter().flatten().find_map(|endpoint| endpoint.node_name.as_deref());
            let Some((addresses, ranges)) = name.and_then(|name| nodes.find(name)) else { continue };
            for range in ranges {
                let own = addresses.iter().copied().filter(|one| Family::of(*one) == Family::of_range(range));
                sources.extend(own.chain([gateway(range)]).map(|address| (address, source(range))));
            }
            for port in slice.ports.iter().flatten().filter_map(|port| nft::port(port.port?)) {
                listeners.extend(addresses.iter().take(MAX_LISTENERS).map(|address| (port, *address)));
            }
        }
        Self { sources, listeners: listeners.into_iter().take(MAX_LISTENERS).collect() }
    }

    pub(super) fn in_family(mut self, family: Family) -> Self {
        self.sources.retain(|address, _| Family::of(*address) == family);
        self.listeners.retain(|(_, address)| Family::of(*address) == family);
        self
    }
}

pub(crate) fn service() -> Key {
    Key::new(NAME, NAME)
}

/// The ingress's identities; none unless the cluster has opted in.
pub(super) fn identities(namespaces: &[Arc<Namespace>]) -> Vec<Identity> {
    let find = |name: &str| namespaces.iter().find(|one| one.name() == name).map(|one| &one.metadata);
    let text = find(NAME).and_then(|own| own.annotations.as_ref()?.get(PEERS_ANNOTATION));
    let mut all = match text.map(|text| serde_json::from_str::<Vec<Identity>>(text)) {
        Some(Ok(all)) if all.len() <= MAX_IDENTITIES => all,
        Some(_) => {
            warn!(
                "ignoring {PEERS_ANNOTATION} of {NAME}: write up to {MAX_IDENTITIES} of {{namespace, labels}} as a JSON list"
            );
            Vec::new()
        }
        None => Vec::new(),
    };
    for identity in &mut all {
        // An alias's namespace has usually gone with the controller that ran there.
        let implied = || [("kubernetes.io/metadata.name".to_owned(), identity.namespace.clone())].into();
        identity.namespace_labels =
            find(&identity.namespace).and_then(|namespace| namespace.labels.clone()).unwrap_or_else(implied);
    }
    all
}

/// Makes the pods table translate the source of `user`'s connections to the pods of other nodes. `ranges` are the
/// pod ranges of this node.
pub(crate) fn translate_source(table: &mut Table, user: u32, ranges: &[IpNet]) {
    let family = table.family();
    let ip = family.word();
    // The first translation ends all NAT chains, so the services table would not clear its mark.
    let rule = format!(
        "meta skuid {user} meta l4proto tcp {ip} daddr @pods {ip} daddr != @node-pods \
         meta mark set meta mark & {:#010x} snat to meta l4proto map @{INGRESS_SOURCE} fully-random",
        !MASQUERADE_MARK
    );
    let hook = "type nat hook postrouting priority 95;".to_owned();
    table.need_chain("ingress-postrouting".to_owned(), || vec![hook, rule]);
    let range = ranges.iter().find(|range| Family::of_range(range) == family);
    let element = range.map(|range| Element::new(INGRESS_SOURCE, "tcp", source(range).to_string()));
    table.set(&Key::new("", "(ingress)"), Vec::from_iter(element));
}

/// No pod gets the network address of a range. The agent's health check has it, but never sends to another node.
fn source(range: &IpNet) -> IpAddr {
    range.network()
}
