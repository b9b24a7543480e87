//! Copies the ports that each ingress replica reserves from its EndpointSlice to its Node, where the scheduler, the
//! kubelet and the proxies read them. A replica may write no Node, and could not clean up after it is turned off.

use std::collections::BTreeMap;

use anyhow::Result;
use client::{Client, ListOptions, Object, PatchKind, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde_json::{Value, json};

use crate::cluster::ingress::NAMESPACE;

const ANNOTATION: &str = defaults::key::INGRESS_PORTS;

/// Keeps the Nodes' annotations current until the watch ends.
pub(super) async fn run(client: Client) -> Result<()> {
    let slices = Target::of::<EndpointSlice>().in_namespace(NAMESPACE);
    let replicas =
        ListOptions { labels: format!("kubernetes.io/service-name={NAMESPACE}"), ..ListOptions::default() };
    let nodes = client.api::<Node>();
    let mut events = client.watch(&slices, &replicas).await?;
    let mut copied = None;

    loop {
        let listed = client.list(&slices, &replicas).await?.items;
        if copied.as_ref() != Some(&listed) {
            let parsed: Vec<Value> =
                listed.iter().map(|item| serde_json::from_slice(item)).collect::<Result<_, _>>()?;
            let reserved = by_node(&parsed);
            for node in nodes.list("", &ListOptions::default()).await? {
                if let Some(patch) = patch(&node, &reserved) {
                    nodes.patch(&node.key(), PatchKind::Merge, &patch).await?;
                }
            }
            copied = Some(listed);
        }

        if events.next().await.transpose()?.is_none() {
            return Ok(());
        }
    }
}

/// Takes a slice's node from its name, `NODE-FAMILY`, which is the only part that a replica cannot choose.
fn by_node(slices: &[Value]) -> BTreeMap<&str, &str> {
    let entries = slices.iter().filter_map(|slice| {
        let (node, _) = slice["metadata"]["name"].as_str()?.rsplit_once('-')?;
        Some((node, slice["metadata"]["annotations"][ANNOTATION].as_str()?))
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
