//! Pods, nodes and clusters for the tests of this crate.

mod extreme;

use std::sync::Arc;

use client::{Cache, Object};
use serde_json::{Value, json};

use crate::cache::{Cluster, ClusterState, Volumes};
use crate::devices::Devices;
use crate::framework::{Attempt, Filters};
use crate::node::{NodeInfo, NodeProperties, PodInfo};
use crate::plugins::default_profile;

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
pub(crate) fn snapshot(nodes: impl IntoIterator<Item = NodeInfo>) -> Cluster {
    snapshot_with(nodes, &[])
}

/// A cache of the objects whose `kind` is that of `K`.
pub(crate) fn cache<K: Object>(objects: &[Value]) -> Cache<K> {
    let found = objects.iter().filter(|object| object["kind"] == K::KIND);
    Cache::of(found.map(|object| serde_json::from_value(object.clone()).expect("an object")))
}

/// A cluster of these nodes and of the storage and device objects in `all`.
pub(crate) fn snapshot_with(nodes: impl IntoIterator<Item = NodeInfo>, all: &[Value]) -> Cluster {
    cluster_state(nodes, all).view().clone()
}

/// The scheduler's cache for these nodes and objects.
pub(crate) fn cluster_state(nodes: impl IntoIterator<Item = NodeInfo>, all: &[Value]) -> ClusterState {
    let volumes =
        Volumes::new(cache(all), cache(all), cache(all), cache(all), cache(all), &cache(all), &cache(all));
    let devices = Devices::new(cache(all));
    for slice in cache(all).list() {
        devices.inventory.write().set_slice(None, Some(slice));
    }
    for rule in cache(all).list() {
        devices.inventory.write().taint_rules.set(None, Some(rule));
    }
    for claim in cache(all).list() {
        devices.inventory.write().set_claim(&claim, false);
    }
    let mut cluster = ClusterState::new(Arc::new(volumes), Arc::new(devices));
    for node in nodes {
        cluster.set_node(NodeProperties::new(node.object().clone()));
        for pod in &node.pods {
            cluster.place(node.name(), pod.clone());
        }
    }
    cluster
}

/// For each node, why the pod does not fit; empty if it does.
pub(crate) fn reasons(pod: &PodInfo, cluster: &Cluster) -> Vec<String> {
    let framework = default_profile();
    let attempt = Attempt::pre_filter(&framework, pod, cluster);
    let of = |node: &Arc<NodeInfo>| match &attempt {
        Ok(attempt) => attempt.run_filters(node, Filters::All).map(|(_, status)| status.reasons().join(", ")),
        Err(diagnosis) => diagnosis.pre_filter_message.clone(),
    };
    cluster.nodes.iter().map(|node| of(node).unwrap_or_default()).collect()
}

mod recorded {
    use super::*;
    use crate::framework::{ScheduleResult, schedule_pod};

    #[test]
    fn a_pod_no_node_selects_gets_upstreams_message() {
        let nodes = [node("a", json!({})), node("b", json!({}))];
        let picky = pod_with("p", json!({}), json!({"containers": [], "nodeSelector": {"disk": "none"}}));
        let ScheduleResult::Unschedulable(diagnosis) =
            schedule_pod(&default_profile(), &picky, &snapshot(nodes))
        else {
            panic!()
        };
        let expected = "0/2 nodes are available: 2 node(s) didn't match Pod's node affinity/selector.";
        assert_eq!(diagnosis.message(), expected);
    }

    #[test]
    fn a_daemon_sets_pod_is_held_against_its_own_node_alone() {
        let nodes = [node("a", json!({"allocatable": {"pods": "0"}})), node("b", json!({}))];
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]});
        let required =
            json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
        let pod = pod_with("p", json!({}), json!({"affinity": {"nodeAffinity": required}}));
        let ScheduleResult::Unschedulable(diagnosis) =
            schedule_pod(&default_profile(), &pod, &snapshot(nodes))
        else {
            panic!()
        };
        let expected =
            "0/2 nodes are available: 1 Too many pods, 1 node(s) didn't satisfy plugin(s) [NodeAffinity].";
        assert_eq!(diagnosis.message(), expected);
    }
}

mod fields {
    use super::*;

    /// Why the pod does not fit the first node; empty if it does.
    fn reason(pod: &PodInfo, cluster: &Cluster) -> String {
        reasons(pod, cluster).remove(0)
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
            let mut state = cluster_state([node("n", json!({"labels": {"zone": "z"}}))], &[]);
            let web = Arc::new(web("web", &json!({})));
            if is_nominated {
                drop(state.nominate(Some("n"), &web))
            } else {
                state.place("n", web)
            }
            assert_eq!(reason(&follower, state.view()).contains("affinity"), is_nominated);
        }
    }

    #[test]
    fn an_ephemeral_volume_does_not_take_a_strangers_claim() {
        let claim =
            json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "p-data", "namespace": "default"}});
        let cluster = snapshot_with([node("n", json!({}))], &[claim]);
        let pod = web("p", &json!({"volumes": [{"name": "data", "ephemeral": {}}]}));
        assert!(reason(&pod, &cluster).contains("pod is not owner"));
    }
}
