//! Clusters written as YAML.

use serde_json::Value;
use windlass_proxy::cluster::Cluster;

/// Two nodes: "here" is ours.
const NODES: &str = "
kind: Node
metadata: {name: here}
spec: {podCIDR: 10.244.1.0/24, podCIDRs: [10.244.1.0/24]}
status: {addresses: [{type: InternalIP, address: 10.0.0.1}], conditions: [{type: Ready, status: 'True'}]}
---
kind: Node
metadata: {name: there}
spec: {podCIDR: 10.244.2.0/24, podCIDRs: [10.244.2.0/24]}
status: {addresses: [{type: InternalIP, address: 10.0.0.2}], conditions: [{type: Ready, status: 'True'}]}
";

/// The cluster of both nodes and the objects in `text`.
pub(crate) fn cluster(text: &str) -> Cluster {
    cluster_of(&format!("{NODES}\n---\n{text}"))
}

/// The cluster of just the objects in `text`.
pub(crate) fn cluster_of(text: &str) -> Cluster {
    let documents = api::yaml::documents(text).unwrap();
    let (mut services, mut slices, mut nodes, mut pods) = (vec![], vec![], vec![], vec![]);
    let (mut policies, mut peers, mut namespaces) = (vec![], vec![], vec![]);
    for document in documents {
        match document["kind"].as_str().unwrap() {
            "Service" => services.push(object(document)),
            "EndpointSlice" => slices.push(object(document)),
            "Node" => nodes.push(object(document)),
            "Pod" => {
                peers.push(object(document.clone()));
                // The caches hold the pods of this node alone.
                if document["spec"]["nodeName"] != "there" {
                    pods.push(object(document));
                }
            }
            "NetworkPolicy" => policies.push(object(document)),
            "Namespace" => namespaces.push(object(document)),
            other => panic!("no place for a {other}"),
        }
    }
    Cluster::of(services, slices, nodes, pods).with_policies(policies, peers, namespaces)
}

fn object<K: serde::de::DeserializeOwned>(mut document: Value) -> K {
    document.as_object_mut().unwrap().remove("kind");
    serde_json::from_value(document).unwrap()
}
