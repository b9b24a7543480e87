//! Copies the ports that each ingress replica reserves from its EndpointSlice to its Node, where the scheduler, the
//! kubelet and the proxies read them. A replica may write no Node, and could not clean up after it is turned off.

use std::collections::BTreeMap;

use anyhow::Result;
use client::{Api, Client, Key, ListOptions, Object, PatchKind, RawKind, Target};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};
use wladm_host::cluster::ingress::NAMESPACE;
use wladm_host::cluster::watch::next_change;

const ANNOTATION: &str = defaults::key::INGRESS_PORTS;

/// Keeps the Nodes' annotations current until the watch ends. Only the start lists all Nodes.
pub(crate) async fn run(client: Client) -> Result<()> {
    let slices = Target::of::<EndpointSlice>().in_namespace(NAMESPACE);
    let replicas =
        ListOptions { labels: format!("kubernetes.io/service-name={NAMESPACE}"), ..ListOptions::default() };
    let nodes = client.api::<Node>();

    let page = client.list(&slices, &replicas).await?;
    let mut known = BTreeMap::new();
    for json in &page.items {
        let slice: Value = serde_json::from_slice(json)?;
        known.insert(name(&slice).to_owned(), slice);
    }

    let reserved = by_node(known.values());
    for node in nodes.list("", &ListOptions::default()).await? {
        annotate(&nodes, &node, &reserved).await?;
    }

    let options = ListOptions { resource_version: page.resource_version, ..replicas };
    let mut events = client.watch(&slices, &options).await?;
    while let Some(event) = next_change(&mut events).await? {
        let slice: Value = serde_json::from_slice(&event.object)?;
        let name = name(&slice).to_owned();
        let Some(node) = node_of(&name) else { continue };
        match event.kind {
            RawKind::Deleted => known.remove(&name),
            _ => known.insert(name.clone(), slice),
        };

        if let Some(live) = nodes.get(&Key::new("", node)).await? {
            let own = known.iter().filter(|(name, _)| node_of(name) == Some(node));
            let reserved = by_node(own.map(|(_, slice)| slice));
            annotate(&nodes, &live, &reserved).await?;
        }
    }
    Ok(())
}

async fn annotate(nodes: &Api<Node>, node: &Node, reserved: &BTreeMap<&str, &str>) -> Result<()> {
    if let Some(patch) = patch(node, reserved) {
        nodes.patch(&node.key(), PatchKind::Merge, &patch).await?;
    }
    Ok(())
}

fn name(slice: &Value) -> &str {
    slice["metadata"]["name"].as_str().unwrap_or_default()
}

/// Takes a slice's node from its name, `NODE-FAMILY`, which is the only part that a replica cannot choose.
fn node_of(slice: &str) -> Option<&str> {
    slice.rsplit_once('-').map(|(node, _)| node).filter(|node| !node.is_empty())
}

fn by_node<'a>(slices: impl IntoIterator<Item = &'a Value>) -> BTreeMap<&'a str, &'a str> {
    let entries = slices.into_iter().filter_map(|slice| {
        Some((node_of(name(slice))?, slice["metadata"]["annotations"][ANNOTATION].as_str()?))
    });
    entries.filter(|(_, ports)| !ports.is_empty()).collect()
}

fn patch(node: &Node, reserved: &BTreeMap<&str, &str>) -> Option<Value> {
    let present = node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
    let desired = reserved.get(node.name()).copied();
    (present.map(String::as_str) != desired)
        .then(|| json!({"metadata": {"annotations": {ANNOTATION: desired}}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_the_ports_of_its_own_replica_or_none() {
        const PORTS: &str = r#"{"80":[]}"#;
        let object =
            |name: &str, ports: &str| json!({"metadata": {"name": name, "annotations": {ANNOTATION: ports}}});
        let slices = [object("edge-1-ipv4", PORTS), object("idle-ipv6", "")];

        for (name, present, expected) in [
            ("edge-1", "", Some(json!(PORTS))),
            ("edge-1", PORTS, None),
            ("idle", PORTS, Some(Value::Null)),
            ("edge", PORTS, Some(Value::Null)),
        ] {
            let node: Node = api::decode::from_value(&object(name, present)).unwrap();
            let expected = expected.map(|value| json!({"metadata": {"annotations": {ANNOTATION: value}}}));
            assert_eq!(patch(&node, &by_node(&slices)), expected, "{name}");
        }
    }
}
