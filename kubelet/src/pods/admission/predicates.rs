//! The scheduler's predicates that the kubelet repeats, because a pod with `nodeName` has passed no scheduler.
//! Upstream: `lifecycle/predicate.go`.

use std::collections::BTreeMap;

use client::Object;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};

use crate::container::security::groups_policy;
use crate::cri::message::{StatusResponse, SupplementalGroupsPolicy};
use crate::pods::sandbox;
use crate::spec;
use crate::spec::rejection::Rejection;

/// Rejects a pod that is not for Linux, by its label or its `os` field.
pub(super) fn operating_system(pod: &Pod) -> Result<(), Rejection> {
    let label = pod.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/os"));
    if let Some(os) = label.filter(|os| *os != "linux") {
        let message = format!("the pod's kubernetes.io/os label is {os:?}, but the node runs linux");
        return Err(Rejection::new("PodOSSelectorNodeLabelDoesNotMatch", message));
    }
    if let Some(os) = spec::of(pod).os.as_ref().filter(|os| os.name != "linux") {
        let message = format!("spec.os.name is {:?}, but the node runs linux", os.name);
        return Err(Rejection::new("PodOSNotSupported", message));
    }
    Ok(())
}

/// Checks the node selector, required node affinity, `NoExecute` taints and the ingress's ports. A pod that was admitted
/// before passes: affinity is ignored during execution, and the taint eviction controller acts on new taints.
pub(super) fn placement(pod: &Pod, node: &Node) -> Result<(), Rejection> {
    if pod.status.as_ref().is_some_and(|status| status.start_time.is_some()) {
        return Ok(());
    }
    let failed = |name: &str, why: &str| Err(Rejection::new(name, format!("Predicate {name} failed: {why}")));
    let pod_spec = spec::of(pod);
    if !api::node::admits(pod_spec, node.name(), &node.metadata.labels.clone().unwrap_or_default()) {
        return failed("NodeAffinity", "node(s) didn't match Pod's node affinity/selector");
    }
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    for taint in taints.filter(|taint| taint.effect == "NoExecute") {
        if !pod_spec.tolerations.iter().flatten().any(|toleration| api::node::tolerates(toleration, taint)) {
            return failed("TaintToleration", &format!("the pod does not tolerate {}:NoExecute", taint.key));
        }
    }
    if let Some(port) = ingress_conflict(pod, node) {
        return failed("NodePorts", &format!("the built-in ingress has port {port} of the node"));
    }
    Ok(())
}

/// A host port of the pod that the built-in ingress has reserved, and does not leave to the pod's namespace.
fn ingress_conflict(pod: &Pod, node: &Node) -> Option<i32> {
    let annotation = node.metadata.annotations.as_ref()?.get(defaults::key::INGRESS_PORTS)?;
    let reserved: BTreeMap<i32, Vec<&str>> = serde_json::from_str(annotation).ok()?;

    sandbox::container_ports(pod)
        .filter(|port| port.protocol.as_deref().unwrap_or("TCP") == "TCP")
        .filter_map(|port| port.host_port)
        .find(|port| reserved.get(port).is_some_and(|namespaces| !namespaces.contains(&pod.namespace())))
}

/// [`placement`] of a static pod, which may start before the kubelet has put its `--node-labels` on the Node.
pub(super) fn static_placement(
    pod: &Pod,
    node: &Node,
    labels: BTreeMap<String, String>,
) -> Result<(), Rejection> {
    let mut registered = node.clone();
    registered.metadata.labels.get_or_insert_default().extend(labels);
    placement(pod, node).or_else(|_| placement(pod, &registered))
}

/// Whether the pod relies on not getting the groups that its image lists.
pub(super) fn needs_strict_groups(pod_spec: &PodSpec) -> bool {
    groups_policy(pod_spec.security_context.as_ref()) == SupplementalGroupsPolicy::Strict as i32
}

/// Rejects `supplementalGroupsPolicy: Strict` unless the runtime declares it: an older one ignores the field.
pub(super) fn strict_groups(runtime: &StatusResponse) -> Result<(), Rejection> {
    if runtime.features.as_ref().is_some_and(|features| features.supplemental_groups_policy) {
        return Ok(());
    }
    let message = "the node's container runtime does not support supplementalGroupsPolicy: Strict";
    Err(Rejection::new("SupplementalGroupsPolicyNotSupported", message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::message::RuntimeFeatures;
    use serde_json::{from_value, json};

    #[test]
    fn a_new_pod_gets_no_port_of_the_ingress() {
        let annotations = json!({"windlass.dev/ingress-ports": r#"{"80": ["first"]}"#});
        let node: Node = from_value(json!({"metadata": {"annotations": annotations}})).unwrap();

        for (namespace, protocol, start_time, is_admitted) in [
            ("late", "TCP", None, false),
            ("late", "UDP", None, true),
            ("late", "TCP", Some("2020-01-01T00:00:00Z"), true),
            ("first", "TCP", None, true),
        ] {
            let ports = json!([{"containerPort": 1, "hostPort": 80, "protocol": protocol}]);
            let pod = json!({"metadata": {"namespace": namespace}, "status": {"startTime": start_time},
                "spec": {"containers": [{"name": "c", "ports": ports}]}});
            assert_eq!(placement(&from_value(pod.clone()).unwrap(), &node).is_ok(), is_admitted, "{pod}");
        }
    }

    #[test]
    fn a_pod_must_suit_the_node() {
        let taints = json!([{"key": "a", "effect": "NoSchedule"}, {"key": "b", "effect": "NoExecute"}]);
        let node = json!({"metadata": {"name": "n", "labels": {"disk": "ssd"}}, "spec": {"taints": taints}});
        let node: Node = from_value(node).unwrap();
        for (os_label, field, value, expected) in [
            ("linux", "os", json!({"name": "linux"}), None),
            ("linux", "os", json!({"name": "windows"}), Some("PodOSNotSupported")),
            ("windows", "os", json!(null), Some("PodOSSelectorNodeLabelDoesNotMatch")),
            ("linux", "nodeSelector", json!({"disk": "ssd"}), None),
            ("linux", "nodeSelector", json!({"disk": "hdd"}), Some("NodeAffinity")),
            ("linux", "tolerations", json!([]), Some("TaintToleration")),
        ] {
            let mut pod = json!({"metadata": {"labels": {"kubernetes.io/os": os_label}},
                "spec": {"containers": [], "tolerations": [{"key": "b", "operator": "Exists"}]}});
            pod["spec"][field] = value;
            let pod: Pod = from_value(pod).unwrap();
            let rejection = operating_system(&pod).and_then(|()| placement(&pod, &node)).err();
            assert_eq!(rejection.map(|rejection| rejection.reason).as_deref(), expected, "{field}");
        }
    }

    #[test]
    fn a_restart_rejects_no_pod_for_changed_labels() {
        let node: Node = from_value(json!({"metadata": {"name": "n"}})).unwrap();
        let pod = json!({"metadata": {}, "spec": {"containers": [], "nodeSelector": {"disk": "ssd"}}});
        let mut pod: Pod = from_value(pod).unwrap();
        let flag = |disk: &str| BTreeMap::from([("disk".to_owned(), disk.to_owned())]);
        assert_eq!(static_placement(&pod, &node, flag("ssd")), Ok(()));
        assert!(static_placement(&pod, &node, flag("hdd")).is_err());
        assert!(placement(&pod, &node).is_err());
        pod.status = from_value(json!({"startTime": "2026-01-01T00:00:00Z"})).unwrap();
        assert_eq!(placement(&pod, &node), Ok(()));
    }

    #[test]
    fn strict_groups_need_a_runtime_that_declares_them() {
        let old = StatusResponse::default();
        assert_eq!(strict_groups(&old).unwrap_err().reason, "SupplementalGroupsPolicyNotSupported");
        let features = Some(RuntimeFeatures { supplemental_groups_policy: true, ..Default::default() });
        assert_eq!(strict_groups(&StatusResponse { features, ..old }), Ok(()));
    }
}
