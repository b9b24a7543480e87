//! Selects the endpoints that a Service port uses on this node: readiness, topology hints, local traffic policies and
//! the fallback to terminating endpoints. The counterpart of kube-proxy's CategorizeEndpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};

use super::exposure::Port;
use crate::nft::{self, Family};

/// Slices with this label are used only by DNS.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";
/// Endpoints times ports of one Service that are read, in each family.
const MAX_READ: usize = 131_072;

/// The properties of this node that endpoint selection depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalNode {
    /// The name of this node.
    pub node: String,
    /// The node's label `topology.kubernetes.io/zone`; empty if it has none.
    pub zone: String,
    /// The node's first InternalIP.
    pub address: Option<IpAddr>,
}

/// One endpoint of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub address: SocketAddr,
    /// Serving and not terminating.
    pub ready: bool,
    /// Passes its readiness probe, perhaps while terminating.
    pub serving: bool,
    pub terminating: bool,
    /// On this node.
    pub local: bool,
    /// Whether its hints name this node; `None` without hints for nodes.
    for_node: Option<bool>,
    for_zone: Option<bool>,
}

/// The endpoints to use under each traffic policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CategorizedEndpoints {
    /// For traffic that may go to any node.
    pub cluster: Vec<SocketAddr>,
    /// For traffic that must stay on this node.
    pub local: Vec<SocketAddr>,
    /// Whether any node has a usable endpoint.
    pub anywhere: bool,
}

/// The slices of one Service and family, read once for all its ports.
#[derive(Debug)]
pub(super) struct Backends<'a> {
    /// The endpoints of each slice, without port numbers.
    slices: Vec<Vec<Endpoint>>,
    /// By name and protocol: the slices that have the port, and its number there.
    ports: BTreeMap<(&'a str, &'static str), Vec<(usize, u16)>>,
    /// Some endpoints were left out because of `MAX_READ`.
    pub is_partial: bool,
}

impl<'a> Backends<'a> {
    pub(super) fn new(
        slices: &'a [Arc<EndpointSlice>],
        wanted: &[Port<'a>],
        family: Family,
        local_node: &LocalNode,
    ) -> Self {
        // A valid Service has each name once.
        let mut ports: BTreeMap<_, Vec<(usize, u16)>> =
            wanted.iter().map(|port| ((port.name, port.number.0), Vec::new())).collect();
        let (mut all, mut pairs, mut total) = (Vec::new(), 0, 0);
        for slice in slices.iter().filter(|slice| slice.address_type == family.name()) {
            if slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(HEADLESS)) {
                continue;
            }
            let endpoints =
                slice.endpoints.iter().flatten().filter_map(|candidate| endpoint(candidate, local_node));
            let endpoints: Vec<_> =
                endpoints.filter(|candidate| Family::of(candidate.address.ip()) == family).collect();
            for port in slice.ports.iter().flatten() {
                let Some(protocol) = nft::protocol(port.protocol.as_deref()) else { continue };
                let known = ports.get_mut(&(port.name.as_deref().unwrap_or_default(), protocol));
                let Some((known, number)) = known.zip(port.port.and_then(nft::port)) else { continue };
                if known.last().is_none_or(|(slice, _)| *slice != all.len()) {
                    known.push((all.len(), number));
                    (pairs, total) = (pairs + 1, total + endpoints.len());
                }
            }
            all.push(endpoints);
        }
        let is_partial = total > MAX_READ;
        for endpoints in all.iter_mut().filter(|_| is_partial) {
            rotate(endpoints, local_node);
            endpoints.sort_by_key(|candidate| (!candidate.ready, !candidate.local, !candidate.serving));
            endpoints.truncate((MAX_READ / pairs).max(1));
        }
        Self { slices: all, ports, is_partial }
    }

    /// The endpoints of one port, each address once, in the order of addresses.
    pub(super) fn of(&self, port: &Port<'a>) -> Vec<Endpoint> {
        let mut found = Vec::new();
        for (slice, number) in self.ports.get(&(port.name, port.number.0)).into_iter().flatten() {
            let at = |endpoint: &Endpoint| Endpoint {
                address: SocketAddr::new(endpoint.address.ip(), *number),
                ..*endpoint
            };
            found.extend(self.slices[*slice].iter().map(at));
        }
        // While an endpoint moves between slices it is in both: the ready side counts.
        found.sort_by_key(|endpoint| (endpoint.address, !endpoint.ready, !endpoint.serving));
        found.dedup_by_key(|endpoint| endpoint.address);
        found
    }

    /// The addresses of the ready endpoints on this node that serve any port.
    pub(super) fn local(&self) -> BTreeSet<IpAddr> {
        let slices: BTreeSet<_> = self.ports.values().flatten().map(|(slice, _)| *slice).collect();
        let endpoints = slices.into_iter().flat_map(|slice| &self.slices[slice]);
        endpoints
            .filter(|endpoint| endpoint.local && endpoint.ready)
            .map(|endpoint| endpoint.address.ip())
            .collect()
    }
}

/// Rotates the list by a hash of the node's name, so that nodes which truncate it keep different endpoints.
pub(super) fn rotate<T>(endpoints: &mut [T], local_node: &LocalNode) {
    let hash = usize::try_from(process::fnv::hash64(local_node.node.as_bytes()) >> 32).unwrap_or(0);
    endpoints.rotate_left(hash.checked_rem(endpoints.len()).unwrap_or(0));
}

fn endpoint(source: &ApiEndpoint, local_node: &LocalNode) -> Option<Endpoint> {
    // The API lets consumers use the first address alone: all are of the same pod.
    let address: IpAddr = source.addresses.first()?.parse().ok()?;
    let conditions = source.conditions.as_ref();
    let ready = conditions.and_then(|all| all.ready).unwrap_or(true);
    let nodes = source.hints.as_ref().and_then(|all| all.for_nodes.as_ref()).filter(|all| !all.is_empty());
    let zones = source.hints.as_ref().and_then(|all| all.for_zones.as_ref()).filter(|all| !all.is_empty());
    Some(Endpoint {
        address: SocketAddr::new(address, 0),
        ready,
        serving: conditions.and_then(|all| all.serving).unwrap_or(ready),
        terminating: conditions.and_then(|all| all.terminating).unwrap_or(false),
        local: source.node_name.as_deref() == Some(local_node.node.as_str()),
        for_node: nodes.map(|all| all.iter().any(|to| to.name == local_node.node)),
        for_zone: zones.map(|all| all.iter().any(|to| to.name == local_node.zone)),
    })
}

/// Selects the endpoints of a port for the Cluster and Local traffic policies.
pub(super) fn categorize_endpoints(endpoints: &[Endpoint]) -> CategorizedEndpoints {
    let pick = |wanted: &dyn Fn(&Endpoint) -> bool| -> Vec<SocketAddr> {
        endpoints.iter().filter(|endpoint| wanted(endpoint)).map(|endpoint| endpoint.address).collect()
    };
    let is_preferred = topology_filter(endpoints);
    let mut cluster = pick(&|endpoint| endpoint.ready && is_preferred(endpoint));
    if cluster.is_empty() {
        cluster = pick(&|endpoint| endpoint.serving && endpoint.terminating);
    }
    let mut local = pick(&|endpoint| endpoint.local && endpoint.ready);
    if local.is_empty() {
        local = pick(&|endpoint| endpoint.local && endpoint.serving && endpoint.terminating);
    }
    CategorizedEndpoints { anywhere: !cluster.is_empty(), cluster, local }
}

/// The topology hint filter. Hints apply only if every ready endpoint has one, and one names this node or zone.
fn topology_filter(endpoints: &[Endpoint]) -> fn(&Endpoint) -> bool {
    let ready = || endpoints.iter().filter(|endpoint| endpoint.ready);
    let counts = |hint: fn(&Endpoint) -> Option<bool>| {
        ready().all(|endpoint| hint(endpoint).is_some())
            && ready().any(|endpoint| hint(endpoint) == Some(true))
    };
    if counts(|endpoint| endpoint.for_node) {
        |endpoint| endpoint.for_node == Some(true)
    } else if counts(|endpoint| endpoint.for_zone) {
        |endpoint| endpoint.for_zone == Some(true)
    } else {
        |_| true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn local_node() -> LocalNode {
        LocalNode { node: "here".into(), zone: "a".into(), address: None }
    }

    /// Endpoints as (last part of the address, node, conditions and hints).
    fn chosen(endpoints: Value) -> (Vec<u8>, Vec<u8>) {
        let slice = json!({"metadata": {"name": "s"}, "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": endpoints});
        let slices = [Arc::new(serde_json::from_value::<EndpointSlice>(slice).unwrap())];
        let port = Port { name: "", number: ("tcp", 80), node_port: None };
        let usable =
            categorize_endpoints(&Backends::new(&slices, &[port], Family::V4, &local_node()).of(&port));
        let last = |all: Vec<SocketAddr>| {
            all.iter().map(|one| one.ip().to_string().rsplit('.').next().unwrap().parse().unwrap()).collect()
        };
        (last(usable.cluster), last(usable.local))
    }

    // The cases follow KEP-1669 (terminating endpoints), KEP-2086 (internal policy), KEP-4444 (hints).
    #[test]
    fn terminating_endpoints_serve_only_while_there_is_no_ready_one() {
        let draining = json!({"ready": false, "serving": true, "terminating": true});
        let dead = json!({"ready": false, "serving": false, "terminating": true});
        let with_ready = json!([
            {"addresses": ["10.0.0.1"], "nodeName": "here", "conditions": draining},
            {"addresses": ["10.0.0.2"], "nodeName": "there", "conditions": {"ready": true}},
        ]);
        assert_eq!(chosen(with_ready), (vec![2], vec![1]), "each policy falls back by itself");
        let none_ready = json!([
            {"addresses": ["10.0.0.1"], "nodeName": "here", "conditions": draining},
            {"addresses": ["10.0.0.2"], "nodeName": "there", "conditions": dead},
        ]);
        assert_eq!(chosen(none_ready), (vec![1], vec![1]));
    }

    #[test]
    fn hints_apply_only_if_all_have_one_and_one_matches() {
        let to = |zone: &str| json!({"forZones": [{"name": zone}]});
        let all = json!([
            {"addresses": ["10.0.0.1"], "hints": to("a")},
            {"addresses": ["10.0.0.2"], "hints": to("b")},
        ]);
        assert_eq!(chosen(all).0, [1]);
        let one_without = json!([
            {"addresses": ["10.0.0.1"], "hints": to("a")},
            {"addresses": ["10.0.0.2"]},
        ]);
        assert_eq!(chosen(one_without).0, [1, 2]);
        let none_ours = json!([
            {"addresses": ["10.0.0.1"], "hints": to("c")},
            {"addresses": ["10.0.0.2"], "hints": to("b")},
        ]);
        assert_eq!(chosen(none_ours).0, [1, 2]);
    }
}
