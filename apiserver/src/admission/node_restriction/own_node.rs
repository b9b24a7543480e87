//! What a kubelet may change in its own Node.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::json::JsonExt;
use serde_json::Value;

use super::{CheckResult, reject};
use crate::admission::Operation;
use crate::storage::Object;

const HOSTNAME: &str = "kubernetes.io/hostname";
const RESTRICTED: &str = "node-restriction.kubernetes.io";
/// The only `kubernetes.io` and `k8s.io` labels that a kubelet may set, besides those in [`LABEL_NAMESPACES`].
const LABELS: [&str; 11] = [
    HOSTNAME,
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
];
const LABEL_NAMESPACES: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Checks a kubelet's write to its own Node. `old` is null for a create.
pub(super) fn check(node: &str, operation: Operation, new: &Value, old: &Value) -> CheckResult {
    let config = |node: &Value| node["spec"].get("configSource").cloned();
    let labels = || forbidden_labels(&new["metadata"]["labels"], &old["metadata"]["labels"]);
    match operation {
        Operation::Create if config(new).is_some() => {
            reject(format!("node {node:?} is not allowed to create pods with a non-nil configSource"))
        }
        Operation::Create if !labels().is_empty() => reject(format!(
            "node {node:?} is not allowed to set the following labels: {}",
            labels().join(", ")
        )),
        Operation::Update if config(new).is_some() && config(new) != config(old) => reject(format!(
            "node {node:?} is not allowed to update configSource to a new non-nil configSource"
        )),
        Operation::Update if new["spec"].get("taints") != old["spec"].get("taints") => {
            reject(format!("node {node:?} is not allowed to modify taints"))
        }
        Operation::Update
            if new["metadata"].get("ownerReferences") != old["metadata"].get("ownerReferences") =>
        {
            reject(format!("node {node:?} is not allowed to modify ownerReferences"))
        }
        Operation::Update if !labels().is_empty() => {
            reject(format!("is not allowed to modify labels: {}", labels().join(", ")))
        }
        // Every node routes a pod range to the node that has it. Upstream's plugin has no such rule.
        Operation::Create | Operation::Update if pod_ranges(new) != pod_ranges(old) => reject(format!(
            "node {node:?} is not allowed to set spec.podCIDR or spec.podCIDRs; they are allocated to it"
        )),
        _ => Ok(()),
    }
}

/// The hostname label, if the write changes it to something else than the node's name.
pub(super) fn new_hostname<'a>(node: &str, new: &'a Value, old: &Value) -> Option<&'a str> {
    let hostname = new["metadata"]["labels"][HOSTNAME].as_str()?;
    (hostname != node && old["metadata"]["labels"][HOSTNAME] != hostname).then_some(hostname)
}

/// Whether another node has that name or hostname label. Local volumes select their node by the label, so a second node
/// with it would get their pods.
pub(super) fn is_taken(hostname: &str, node: &str, nodes: &[Arc<Object>]) -> bool {
    let mut others = nodes.iter().filter(|other| *other.name != *node);
    others.any(|other| {
        *other.name == *hostname || other.labels().get(HOSTNAME).is_some_and(|own| own == hostname)
    })
}

fn pod_ranges(node: &Value) -> BTreeSet<&str> {
    let all = node["spec"]["podCIDRs"]
        .items()
        .iter()
        .filter_map(Value::as_str)
        .chain([node["spec"]["podCIDR"].str()]);
    all.filter(|range| !range.is_empty()).collect()
}

/// The changed labels that a kubelet may not set.
fn forbidden_labels(new: &Value, old: &Value) -> Vec<String> {
    let keys = new.members().chain(old.members()).map(|(key, _)| key);
    let changed = keys.filter(|key| new.get(key) != old.get(key)).cloned();
    let is_below =
        |namespace: &str, root: &str| namespace == root || namespace.ends_with(&format!(".{root}"));
    let is_forbidden = |key: &String| {
        let namespace = key.split_once('/').map_or("", |(namespace, _)| namespace);
        let of_kubernetes = is_below(namespace, "kubernetes.io") || is_below(namespace, "k8s.io");
        let allowed =
            LABELS.contains(&key.as_str()) || LABEL_NAMESPACES.iter().any(|root| is_below(namespace, root));
        is_below(namespace, RESTRICTED) || (of_kubernetes && !allowed)
    };
    changed.filter(is_forbidden).collect::<BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubelets_set_only_labels_about_themselves() {
        let labels = json!({
            "kubernetes.io/hostname": "h", "example.com/x": "y", "kubelet.kubernetes.io/a": "b", "node.kubernetes.io/c": "d",
            "node-restriction.kubernetes.io/a": "b", "node-role.kubernetes.io/master": "",
        });
        let expected = ["node-restriction.kubernetes.io/a", "node-role.kubernetes.io/master"];
        assert_eq!(forbidden_labels(&labels, &Value::Null), expected);
        assert!(forbidden_labels(&labels, &labels).is_empty());
    }

    #[test]
    fn a_node_does_not_choose_its_pod_range() {
        let node = |spec: Value| json!({"spec": spec});
        let allocated = node(json!({"podCIDR": "10.244.1.0/24", "podCIDRs": ["10.244.1.0/24"]}));
        for chosen in [node(json!({"podCIDR": "10.0.0.0/8"})), node(json!({"podCIDRs": ["10.0.0.0/8"]}))] {
            assert!(
                check("n", Operation::Create, &chosen, &Value::Null).unwrap_err().contains("spec.podCIDR")
            );
            assert!(check("n", Operation::Update, &chosen, &node(json!({}))).is_err());
            assert!(check("n", Operation::Update, &chosen, &allocated).is_err());
        }
        assert_eq!(check("n", Operation::Create, &node(json!({})), &Value::Null), Ok(()));
        assert_eq!(check("n", Operation::Update, &allocated, &allocated), Ok(()));
    }

    #[test]
    fn a_node_does_not_take_the_hostname_of_another() {
        let node = |name: &str, hostname: &str| json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": name, "labels": {HOSTNAME: hostname}}});
        let nodes = [node("n", "old"), node("other", "alias")]
            .map(|node| Arc::new(Object::from_value(&node, 1).unwrap()));
        for (hostname, expected) in
            [("n", false), ("old", false), ("free", false), ("other", true), ("alias", true)]
        {
            let new = node("n", hostname);
            let found =
                new_hostname("n", &new, &node("n", "old")).is_some_and(|new| is_taken(new, "n", &nodes));
            assert_eq!(found, expected, "{hostname}");
        }
    }
}
