//! Pods, nodes and clusters for the tests of this crate.

use std::sync::Arc;

use client::Cache;
use serde_json::{Value, json};

use crate::cache::{ClusterState, Snapshot, Volumes};
use crate::node::{NodeInfo, PodInfo};

/// A node; `parts` may hold `labels`, `spec` and `allocatable`.
pub(crate) fn node(name: &str, parts: Value) -> NodeInfo {
    let allocatable = parts
        .get("allocatable")
        .cloned()
        .unwrap_or_else(|| json!({"cpu": "8", "memory": "8Gi", "pods": "110"}));
    let node = json!({
        "metadata": {"name": name, "labels": parts["labels"]},
        "spec": parts.get("spec").cloned().unwrap_or_default(),
        "status": {"allocatable": allocatable},
    });
    NodeInfo::new(Arc::new(serde_json::from_value(node).expect("a node")))
}

/// A pod of one container with these resources.
pub(crate) fn pod(name: &str, resources: Value) -> PodInfo {
    pod_with(name, json!({}), json!({"containers": [{"name": "c", "resources": resources}]}))
}

/// A pod with these labels and spec.
pub(crate) fn pod_with(name: &str, labels: Value, spec: Value) -> PodInfo {
    let pod = json!({"metadata": {"name": name, "namespace": "default", "uid": name, "labels": labels}, "spec": spec});
    PodInfo::new(Arc::new(serde_json::from_value(pod).expect("a pod")))
}

/// A cluster of these nodes with the pods on them.
pub(crate) fn snapshot(nodes: impl IntoIterator<Item = NodeInfo>) -> Snapshot {
    let volumes = Volumes { claims: Cache::of([]), volumes: Cache::of([]), classes: Cache::of([]) };
    let mut cluster = ClusterState::new(volumes);
    for node in nodes {
        cluster.set_node(node.name(), Some(node.node.clone()));
        for pod in &node.pods {
            cluster.place(node.name(), pod.clone());
        }
    }
    let nobody = pod("nobody", json!({}));
    cluster.snapshot(&nobody)
}

mod recorded {
    use super::*;
    use crate::framework::{Decision, decide};
    use crate::plugins::default_profile;

    #[test]
    fn a_pod_no_node_selects_gets_upstreams_message() {
        let nodes = [node("a", json!({})), node("b", json!({}))];
        let picky = pod_with("p", json!({}), json!({"containers": [], "nodeSelector": {"disk": "none"}}));
        let Decision::Unfit(diagnosis) = decide(&default_profile(), &picky, &snapshot(nodes), 0, 0) else {
            panic!()
        };
        let expected = "0/2 nodes are available: 2 node(s) didn't match Pod's node affinity/selector.";
        assert_eq!(diagnosis.message(), expected);
    }
}

mod fields {
    use super::*;
    use crate::framework::objection;
    use crate::plugins::default_profile;

    /// Why the pod does not fit the first node; empty if it does.
    fn reason(pod: &PodInfo, cluster: &Snapshot) -> String {
        objection(&default_profile(), pod, cluster, 0).unwrap_or_default().join(", ")
    }

    fn web(name: &str, spec: &Value) -> PodInfo {
        pod_with(name, json!({"app": "web"}), spec.clone())
    }

    #[test]
    fn a_sidecar_holds_its_host_port_and_a_plain_init_container_does_not() {
        for (policy, conflicts) in [(json!("Always"), true), (Value::Null, false)] {
            let spec = json!({"initContainers": [{"restartPolicy": policy, "ports": [{"hostPort": 80}]}]});
            let mut node = node("n", json!({}));
            node.add(web("first", &spec).into());
            assert_eq!(reason(&web("second", &spec), &snapshot([node])).contains("free ports"), conflicts);
        }
    }

    #[test]
    fn a_node_without_every_topology_key_is_no_empty_domain() {
        let over = |key| json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "web"}}});
        let spec = json!({"topologySpreadConstraints": [over("host"), over("zone")]});
        let mut zoned = node("a", json!({"labels": {"host": "a", "zone": "z"}}));
        zoned.add(web("first", &spec).into());
        let cluster = snapshot([zoned, node("b", json!({"labels": {"host": "b"}}))]);
        assert_eq!(reason(&web("second", &spec), &cluster), "");
    }

    #[test]
    fn a_spread_constraint_without_a_selector_still_needs_its_label() {
        let constraint = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"});
        let pod = web("p", &json!({"topologySpreadConstraints": [constraint]}));
        assert!(reason(&pod, &snapshot([node("n", json!({}))])).contains("missing required label"));
    }

    #[test]
    fn a_nominated_pod_satisfies_no_affinity() {
        let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "web"}}});
        let affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        let follower = pod_with("follower", json!({}), json!({"affinity": affinity}));
        for is_nominated in [false, true] {
            let mut node = node("n", json!({"labels": {"zone": "z"}}));
            node.add(PodInfo { is_nominated, ..web("web", &json!({})) }.into());
            assert_eq!(reason(&follower, &snapshot([node])).contains("affinity"), is_nominated);
        }
    }

    #[test]
    fn an_ephemeral_volume_does_not_take_a_strangers_claim() {
        let mut cluster = snapshot([node("n", json!({}))]);
        let claim = json!({"metadata": {"name": "p-data", "namespace": "default"}});
        cluster.volumes.claims = Cache::of([serde_json::from_value(claim).unwrap()]);
        let pod = web("p", &json!({"volumes": [{"name": "data", "ephemeral": {}}]}));
        assert!(reason(&pod, &cluster).contains("pod is not owner"));
    }
}
