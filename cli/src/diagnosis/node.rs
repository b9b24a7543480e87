//! Nodes that are not ready, are under pressure, or fail a health check of wladm's agent.

use serde_json::Value;

use super::facts::{Facts, Fetched};
use super::finding::{Cause, Finding, Severity, quote_condition};
use super::{lost_volume, owner};
use crate::lookup::Lookup;

const PROBLEMS: [(&str, &str, &str); 5] = [
    ("MemoryPressure", "is short of memory", "Move pods away, or set requests that match what they use."),
    (
        "DiskPressure",
        "is short of disk space or inodes",
        "Remove unused images and logs, or enlarge the disk.",
    ),
    ("PIDPressure", "is short of process IDs", "Find the pod that forks, and set podPidsLimit."),
    ("NetworkUnavailable", "has no pod network", "Check the network plugin on the node."),
    (
        "SandboxCreationFailing",
        "cannot start pods",
        "Run `wladm status` there as root, and read the container runtime's log.",
    ),
];

/// The conditions of wladm's agent. Their messages hold the cause and, after [`REMEDY`], the remedy.
const CHECKS: [(&str, &str); 6] = [
    (HOST, "has a fault on its host"),
    (POD_NETWORK, "has a broken pod network"),
    (PATH_MTU, "loses its pods' large packets"),
    ("ServiceProblem", "does not connect its pods to Services"),
    ("ClusterDNSProblem", "gives its pods no cluster DNS"),
    (STORE, "reports a problem with the store"),
];
const HOST: &str = "HostProblem";
const POD_NETWORK: &str = "PodNetworkProblem";
const PATH_MTU: &str = "PathMTUProblem";
const STORE: &str = "StoreProblem";

pub(super) fn examine(facts: &Facts, node: &Value) -> Finding {
    let mut causes = Vec::from_iter(not_ready(node));
    causes.extend(lost_volume::of_node(facts, node));
    for (condition, predicate, remedy) in PROBLEMS.into_iter().filter(|problem| node.is(problem.0)) {
        let cause = Cause::new(node, condition, &format!("node {:?} {predicate}", node.name()));
        causes.push(cause.evidence(&quote_condition(node.condition(condition))).remedy(remedy));
    }
    causes.extend(failed_checks(node));
    let state = if node.is("Ready") { "ready" } else { "not ready" };
    let cordon = if node["spec"]["unschedulable"] == true { ", and cordoned" } else { "" };
    Finding::new(&format!("it is {state}{cordon}"), causes)
}

/// Returns a cause if the pod's node is missing or not ready, and another if the pod's data is out of reach with it.
pub(super) fn pod_causes(facts: &Facts, pod: &Value) -> Vec<Cause> {
    let name = pod.text("spec.nodeName");
    let mut causes = match facts.peek("Node", "", name) {
        Fetched::Found(node) => Finding::new("", Vec::from_iter(not_ready(node))).attributed_to(pod),
        Fetched::Missing => {
            let cause = Cause::new(pod, "MissingNode", &format!("node {name:?} does not exist"))
                .remedy("Correct nodeName, or leave the choice to the scheduler.");
            vec![if is_placed_by_hand(pod) { owner::edit(facts, pod, cause) } else { cause }]
        }
        Fetched::Unread => {
            facts.note_unchecked(&format!("node {name:?}, which cannot be read"));
            Vec::new()
        }
    };
    if !causes.is_empty() {
        causes.extend(lost_volume::of_pod(facts, pod));
    }
    causes
}

/// Whether a pod's own spec named its node. A binding adds the condition PodScheduled, and otherwise only a kubelet does.
pub(super) fn is_placed_by_hand(pod: &Value) -> bool {
    pod.condition("PodScheduled").is_null()
}

/// Returns the network checks that fail on the pod's node. Most users may not read nodes, and then get none.
pub(super) fn network_causes(facts: &Facts, pod: &Value) -> Vec<Cause> {
    let node = facts.get_if_allowed("Node", "", pod.text("spec.nodeName"));
    let mut causes = node.map(failed_checks).unwrap_or_default();
    let is_on_host = pod["spec"]["hostNetwork"] == true;
    causes.retain(|cause| {
        ![HOST, STORE].contains(&cause.reason)
            && !(is_on_host && (cause.reason == POD_NETWORK || cause.reason == PATH_MTU))
    });
    Finding::new("", causes).attributed_to(pod)
}

fn failed_checks(node: &Value) -> Vec<Cause> {
    let cause = |(condition, predicate): &(&'static str, &str)| {
        let message = node.condition(condition).text("message");
        let (evidence, remedy) = message
            .split_once(defaults::message::REMEDY_SEPARATOR)
            .unwrap_or((message, "run `wladm status`"));
        // The node reaches other peers, so the fault is likelier to be with those that the evidence names.
        let (predicate, severity) = if node.condition(condition).text("reason") == "SomeNodesUnreachable" {
            ("cannot reach the pods of some other nodes", Severity::Suspected)
        } else {
            (*predicate, Severity::Lasting)
        };
        Cause::new(node, condition, &format!("node {:?} {predicate}", node.name()))
            .severity(severity)
            .evidence(evidence)
            .remedy(&format!("On the node: {remedy}."))
    };
    // The conditions of a node that is not ready are stale.
    CHECKS.iter().filter(|check| node.is("Ready") && node.is(check.0)).map(cause).collect()
}

fn not_ready(node: &Value) -> Option<Cause> {
    let (condition, name) = (node.condition("Ready"), node.name());
    let (message, remedy) = match condition.text("status") {
        "True" => return None,
        "False" => {
            (format!("the kubelet of node {name:?} reports it as not ready"), "Fix what the kubelet reports.")
        }
        _ => (
            format!("the kubelet of node {name:?} does not report"),
            "Check that the host is up, its kubelet runs (wladm status), and it reaches the API server.",
        ),
    };
    let evidence = if condition.is_null() { String::new() } else { quote_condition(condition) };
    Some(Cause::new(node, "NodeNotReady", &message).evidence(&evidence).remedy(remedy))
}
