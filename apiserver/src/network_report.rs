//! What the built-in ingress and load balancer observe of one Service, Ingress or route. Upstream has no counterpart.
//!
//! They publish it where a namespace's users cannot read. A `Report` is that object's part, and is a representation of
//! the object, so it needs only the permission to get that.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Resource;
use api::json::JsonExt;
use serde_json::{Value, json};

use crate::admission::{ingress_classes, served_class};
use crate::error::Error;
use crate::offload;
use crate::storage::{Caches, Object, total_size};

pub(crate) const GROUP: &str = "networking.windlass.dev";
pub(crate) const KIND: &str = "Report";

/// The name of the built-in ingress's namespace and Service.
const INGRESS: &str = "windlass-ingress";
/// The annotation of that namespace that lists the pods for which the ingress passes in NetworkPolicies.
const POLICY_PEERS: &str = defaults::key::NETWORK_POLICY_PEERS;
/// The annotation in which a node's agent lists the load-balancer addresses on its interfaces.
const HELD_ADDRESSES: &str = defaults::key::HELD_ADDRESSES;
const LOAD_BALANCER_CLASS: &str = defaults::key::LOAD_BALANCER_CLASS;

/// Whether objects of this resource have a report.
pub(crate) fn is_offered(resource: &Resource) -> bool {
    match (&*resource.group, &*resource.kind) {
        ("", "Service") | ("networking.k8s.io", "Ingress") => true,
        ("gateway.networking.k8s.io", kind) => resource.namespaced && kind != "ReferenceGrant",
        _ => false,
    }
}

/// The report of an object that the client may read.
pub(crate) async fn of(caches: &Caches, object: &Value) -> Result<Value, Error> {
    let mut report = json!({"kind": KIND, "apiVersion": format!("{GROUP}/v1")});
    let mut addresses = Vec::new();

    match object["kind"].str() {
        "Service" => {
            let class = object["spec"]["loadBalancerClass"].as_str();
            if class.is_none_or(|class| class == LOAD_BALANCER_CLASS) {
                addresses = balancer_addresses(object);
            }
        }
        "Ingress" => {
            let cache = caches.of("networking.k8s.io", "ingressclasses").await?;
            let classes = ingress_classes(&cache, [object]);
            let is_built_in = served_class(object, &classes).is_some();

            report["isBuiltIn"] = is_built_in.into();
            report["ingress"] = of_ingress(caches, object).await?;
            if is_built_in {
                addresses = balancer_addresses(object);
            }
        }
        kind => {
            report["ingress"] = of_ingress(caches, object).await?;
            if kind == "Gateway" {
                let published = object["status"]["addresses"].items().iter();
                addresses.extend(published.filter_map(|address| address["value"].as_str()));
            }
        }
    }

    if !addresses.is_empty() {
        let nodes = caches.of("", "nodes").await?.list("");
        offload::charge(total_size(&nodes)).await;
        report["unheldAddresses"] = json!(unheld(&addresses, nodes.iter().map(|node| node.value())));
    }
    Ok(report)
}

fn balancer_addresses(object: &Value) -> Vec<&str> {
    let entries = object["status"]["loadBalancer"]["ingress"].items().iter();
    entries.filter(|entry| entry["ipMode"] != "Proxy").filter_map(|entry| entry["ip"].as_str()).collect()
}

/// The addresses that no Ready node has. `None` if a Ready node does not report its load-balancer addresses, and might
/// have one.
fn unheld<'a>(addresses: &[&'a str], nodes: impl Iterator<Item = Value>) -> Option<BTreeSet<&'a str>> {
    let mut unheld = BTreeSet::from_iter(addresses.iter().copied());
    let mut have_all_reported = true;

    for node in nodes {
        let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
        if !node["status"]["conditions"].items().iter().any(is_ready) {
            continue;
        }

        let held = node["metadata"]["annotations"][HELD_ADDRESSES].as_str();
        have_all_reported &= held.is_some();
        let own = node["status"]["addresses"].items().iter().map(|address| address["address"].str());
        for address in held.unwrap_or_default().split(',').chain(own) {
            unheld.remove(address);
        }
        if unheld.is_empty() {
            return Some(unheld);
        }
    }
    have_all_reported.then_some(unheld)
}

async fn of_ingress(caches: &Caches, route: &Value) -> Result<Value, Error> {
    let namespace = route["metadata"]["namespace"].str();
    let maps = caches.live_list("", "configmaps", INGRESS).await?;
    let read = |name: String| {
        let found = maps.iter().find(|map| *map.name == *name);
        found.map(|map| map.value()["data"].take())
    };
    let parse = |text: &Value| serde_json::from_str::<Vec<Value>>(text.str()).unwrap_or_default();
    offload::charge(total_size(&maps)).await;

    let record = read(format!("problems-{namespace}")).unwrap_or_default();
    let problems = &record[route["metadata"]["uid"].str()];
    let mut is_complete = problems.is_string() || record["truncated"].is_null();

    let nodes = ready_replicas(&caches.live_list("discovery.k8s.io", "endpointslices", INGRESS).await?);
    let mut failures = Vec::new();
    for node in &nodes {
        let published = read(format!("failures-{node}"));
        is_complete &= published.is_some();
        failures.extend(parse(&published.unwrap_or_default()[namespace]));
    }
    failures
        .retain(|failure| failure["kind"] == route["kind"] && failure["name"] == route["metadata"]["name"]);

    // A pod always admits its own node. That is named only to a namespace that knows it from its pods.
    let pods = caches.of("", "pods").await?;
    let only_node =
        nodes.first().filter(|node| nodes.len() == 1 && !pods.on_node(node, namespace).is_empty());

    Ok(json!({
        "isComplete": is_complete,
        "readyReplicas": nodes.len(),
        "onlyNode": only_node,
        "policyPeers": policy_peers(caches).await?,
        "problems": parse(problems),
        "failures": failures,
    }))
}

/// The nodes of the replicas that take requests.
fn ready_replicas(slices: &[Arc<Object>]) -> BTreeSet<String> {
    let is_of_replica = |slice: &&Arc<Object>| {
        slice.labels().get("kubernetes.io/service-name").is_some_and(|service| service == INGRESS)
    };

    let mut nodes = BTreeSet::new();
    for slice in slices.iter().filter(is_of_replica).map(|slice| slice.value()) {
        let ready =
            slice["endpoints"].items().iter().filter(|endpoint| endpoint["conditions"]["ready"] != false);
        nodes.extend(ready.map(|endpoint| endpoint["nodeName"].str().to_owned()));
    }
    nodes
}

/// What a NetworkPolicy must select to admit the ingress: a namespace, its labels, and the labels of a pod.
async fn policy_peers(caches: &Caches) -> Result<Vec<Value>, Error> {
    let namespaces = caches.of("", "namespaces").await?;
    let own = namespaces.get("", INGRESS).map(|namespace| namespace.value()).unwrap_or_default();
    let listed = own["metadata"]["annotations"][POLICY_PEERS].str();

    let with_labels = |peer: Value| {
        let name = peer["namespace"].str();
        let labels = namespaces.get("", name).map_or_else(
            || json!({"kubernetes.io/metadata.name": name}),
            |namespace| json!(namespace.labels()),
        );
        json!({"namespace": name, "labels": peer["labels"], "namespaceLabels": labels})
    };
    Ok(serde_json::from_str::<Vec<Value>>(listed).unwrap_or_default().into_iter().map(with_labels).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_unheld_only_if_every_ready_node_says_so() {
        let node = |(ready, held): &(&str, Option<&str>)| {
            json!({
                "metadata": {"annotations": {HELD_ADDRESSES: held}},
                "status": {"conditions": [{"type": "Ready", "status": ready}], "addresses": [{"address": "own"}]},
            })
        };
        for (address, nodes, expected) in [
            ("b", &[("True", None), ("True", Some("a,b"))][..], Some(0)),
            ("own", &[("True", None)], Some(0)),
            ("b", &[("True", Some("a")), ("Unknown", Some("b"))], Some(1)),
            ("b", &[("True", Some("")), ("True", None)], None),
        ] {
            assert_eq!(
                unheld(&[address], nodes.iter().map(node)).map(|all| all.len()),
                expected,
                "{nodes:?}"
            );
        }
    }
}
