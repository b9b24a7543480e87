//! Which endpoints a service port may use on this node: readiness, topology hints, local policies
//! and the fall-back to terminating endpoints, as upstream's proxy decides it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ServicePort;
use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};

use crate::nft::Family;

/// Slices with this label are for DNS alone.
const HEADLESS: &str = "service.kubernetes.io/headless";

/// What the choice depends on beside the service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The name of this node.
    pub node: String,
    /// Its label `topology.kubernetes.io/zone`; empty if it has none.
    pub zone: String,
    /// Its internal address.
    pub address: Option<IpAddr>,
}

/// One place that answers for a service port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// Where it listens.
    pub address: SocketAddr,
    /// It takes new connections and is not terminating.
    pub ready: bool,
    /// It answers, perhaps while terminating.
    pub serving: bool,
    /// Its pod is being deleted.
    pub terminating: bool,
    /// It is on this node.
    pub local: bool,
    nodes: Vec<String>,
    zones: Vec<String>,
}

/// The endpoints to use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Usable {
    /// For traffic that may go to any node.
    pub cluster: Vec<SocketAddr>,
    /// For traffic that must stay on this node.
    pub local: Vec<SocketAddr>,
    /// Whether any node has a usable endpoint.
    pub anywhere: bool,
}

/// The protocol of a service or endpoint port.
pub(super) fn protocol(named: Option<&str>) -> &str {
    named.unwrap_or("TCP")
}

/// The endpoints of one port and family, each address once, in the order of addresses.
pub(super) fn of_port(
    slices: &[Arc<EndpointSlice>],
    port: &ServicePort,
    family: Family,
    place: &Place,
) -> Vec<Endpoint> {
    let mut found: BTreeMap<SocketAddr, Endpoint> = BTreeMap::new();
    for slice in slices.iter().filter(|slice| slice.address_type == family.name()) {
        if slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(HEADLESS)) {
            continue;
        }
        let wanted = slice.ports.iter().flatten().find(|one| {
            one.name.as_deref().unwrap_or_default() == port.name.as_deref().unwrap_or_default()
                && protocol(one.protocol.as_deref()) == protocol(port.protocol.as_deref())
        });
        let Some(number) = wanted.and_then(|one| one.port).and_then(|number| u16::try_from(number).ok())
        else {
            continue;
        };
        for one in slice.endpoints.iter().flatten() {
            let Some(endpoint) = endpoint(one, number, place) else { continue };
            // While an endpoint moves between slices it is in both: the ready side counts.
            let known = found.get(&endpoint.address);
            if known.is_none_or(|known| !known.ready) {
                found.insert(endpoint.address, endpoint);
            }
        }
    }
    found.into_values().collect()
}

fn endpoint(one: &ApiEndpoint, port: u16, place: &Place) -> Option<Endpoint> {
    // The API lets consumers use the first address alone: all are of the same pod.
    let address: IpAddr = one.addresses.first()?.parse().ok()?;
    let conditions = one.conditions.as_ref();
    let ready = conditions.and_then(|all| all.ready).unwrap_or(true);
    let hints = one.hints.as_ref();
    Some(Endpoint {
        address: SocketAddr::new(address, port),
        ready,
        serving: conditions.and_then(|all| all.serving).unwrap_or(ready),
        terminating: conditions.and_then(|all| all.terminating).unwrap_or(false),
        local: one.node_name.as_deref() == Some(place.node.as_str()),
        nodes: hints
            .and_then(|all| all.for_nodes.as_ref())
            .into_iter()
            .flatten()
            .map(|to| to.name.clone())
            .collect(),
        zones: hints
            .and_then(|all| all.for_zones.as_ref())
            .into_iter()
            .flatten()
            .map(|to| to.name.clone())
            .collect(),
    })
}

/// Chooses among the endpoints of a port.
pub(super) fn usable(endpoints: &[Endpoint], place: &Place) -> Usable {
    let pick = |wanted: &dyn Fn(&Endpoint) -> bool| -> Vec<SocketAddr> {
        endpoints.iter().filter(|one| wanted(one)).map(|one| one.address).collect()
    };
    let near = nearness(endpoints, place);
    let mut cluster = pick(&|one| one.ready && near(one));
    if cluster.is_empty() {
        cluster = pick(&|one| one.serving && one.terminating);
    }
    let mut local = pick(&|one| one.local && one.ready);
    if local.is_empty() {
        local = pick(&|one| one.local && one.serving && one.terminating);
    }
    Usable { anywhere: !cluster.is_empty(), cluster, local }
}

/// Hints count only if every ready endpoint has one and at least one of them is meant for us.
fn nearness<'a>(endpoints: &[Endpoint], place: &'a Place) -> Box<dyn Fn(&Endpoint) -> bool + 'a> {
    let ready = || endpoints.iter().filter(|one| one.ready);
    let for_node = |one: &Endpoint| one.nodes.contains(&place.node);
    let for_zone = |one: &Endpoint| one.zones.contains(&place.zone);
    if ready().all(|one| !one.nodes.is_empty()) && ready().any(for_node) {
        return Box::new(for_node);
    }
    if ready().all(|one| !one.zones.is_empty()) && ready().any(for_zone) {
        return Box::new(for_zone);
    }
    Box::new(|_| true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn place() -> Place {
        Place { node: "here".into(), zone: "a".into(), address: None }
    }

    /// Endpoints as (last part of the address, node, conditions and hints).
    fn chosen(endpoints: Value) -> (Vec<u8>, Vec<u8>) {
        let slice = json!({"metadata": {"name": "s"}, "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": endpoints});
        let slices = [Arc::new(serde_json::from_value::<EndpointSlice>(slice).unwrap())];
        let port = ServicePort { port: 80, ..Default::default() };
        let usable = usable(&of_port(&slices, &port, Family::V4, &place()), &place());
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
    fn hints_count_only_if_all_have_one_and_one_is_ours() {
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
