//! Pods and pod templates.

use serde_json::Value;

use super::text::{ANNOTATIONS, LABELS, NAME, NAMESPACE, PrefixWriter, concat, fill};
use super::{container, volume};
use crate::lookup::Lookup;
use crate::time::age;

pub(super) const CONTROLLED_BY: &[&str] = &["Controlled By:\t{kind}/{name}"];

pub(super) fn describe(text: &mut PrefixWriter, pod: &Value) {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    text.lines(
        0,
        pod,
        &[NAME, NAMESPACE, "Priority:\t{spec.priority?}", "Priority Class Name:\t{spec.priorityClassName?}"],
    );
    text.lines(
        0,
        spec,
        &["Runtime Class Name:\t{runtimeClassName?}", "Service Account:\t{serviceAccountName?}"],
    );
    text.field(0, "Node", &fill("{spec.nodeName?}/{status.hostIP}", pod).unwrap_or("<none>".into()));
    text.lines(0, pod, &["Start Time:\t{time status.startTime?}", LABELS, ANNOTATIONS]);
    if matches!(status.text("phase"), "Succeeded" | "Failed") {
        text.field(0, "Status", status.text("phase"));
    } else {
        phase(text, pod);
        text.lines(0, pod, &["Termination Grace Period:\t{metadata.deletionGracePeriodSeconds?}s"]);
    }
    text.lines(0, status, &["Reason:\t{reason?}", "Message:\t{message?}"]);
    let seccomp = ["SeccompProfile:\t{type}", "LocalhostProfile:\t{localhostProfile?}"];
    text.optional(0, spec.at("securityContext.seccompProfile"), &seccomp);
    text.field(0, "IP", status.text("podIP"));
    if status.items("podIPs").is_empty() {
        text.field(0, "IPs", "<none>");
    }
    text.section(0, "IPs:", status.items("podIPs"), &["IP:\t{ip}"]);
    text.optional(0, pod.controller(), CONTROLLED_BY);
    text.lines(0, status, &["NominatedNodeName:\t{nominatedNodeName?}"]);
    if spec.has("resources") {
        text.line(0, "Resources:");
        container::resources(text, 1, &spec["resources"]);
    }
    container::describe_all(text, 0, pod);
    if !spec.items("readinessGates").is_empty() {
        text.line(0, "Readiness Gates:\n  Type\tStatus");
    }
    let conditions = status.items_by("conditions", "type");
    for gate in spec.items("readinessGates").iter().map(|gate| gate.text("conditionType")) {
        let status = conditions.get(gate).and_then(|item| item["status"].as_str());
        text.line(1, &format!("{gate} \t{} ", status.unwrap_or("<none>")));
    }
    text.section(0, "Conditions:\n  Type\tStatus", status.items("conditions"), &["{type} \t{status} "]);
    volumes(text, 0, spec);
    text.lines(0, pod, &["QoS Class:\t{status.qosClass}", "Node-Selectors:\t{labels spec.nodeSelector}"]);
    tolerations(text, 0, spec);
    spread(text, 0, spec);
    text.lines(0, spec, &["SchedulingGroup:\n  PodGroupName:\t{schedulingGroup.podGroupName?}"]);
}

/// The `Status` line of a pod, volume or claim.
pub(super) fn phase(text: &mut PrefixWriter, object: &Value) {
    match object.time("metadata.deletionTimestamp") {
        Some(time) => text.field(0, "Status", &format!("Terminating (lasts {})", until_or_since(time))),
        None => text.field(0, "Status", object.text("status.phase")),
    }
}

/// Formats the age of a deletion timestamp, which lies in the future during a pod's grace period.
fn until_or_since(time: jiff::Timestamp) -> String {
    if time.as_second() > jiff::Timestamp::now().as_second() + 1 {
        "<invalid>".to_owned()
    } else {
        age(Some(time))
    }
}

pub(super) fn template(text: &mut PrefixWriter, template: &Value) {
    let spec = &template["spec"];
    text.line(0, "Pod Template:");
    text.lines(1, template, &[LABELS, "Annotations:\t{annotations metadata.annotations?}"]);
    text.lines(1, spec, &["Service Account:\t{serviceAccountName?}"]);
    container::describe_all(text, 1, template);
    volumes(text, 1, spec);
    spread(text, 1, spec);
    text.lines(
        1,
        spec,
        &["Priority Class Name:\t{priorityClassName?}", "Node-Selectors:\t{labels nodeSelector}"],
    );
    tolerations(text, 1, spec);
    text.lines(1, spec, &["SchedulingGroup:\n  PodGroupName:\t{schedulingGroup.podGroupName?}"]);
}

fn volumes(text: &mut PrefixWriter, level: usize, spec: &Value) {
    text.line(level, if spec.items("volumes").is_empty() { "Volumes:\t<none>" } else { "Volumes:" });
    for item in spec.items("volumes") {
        text.line(1, &format!("{}{}:", " ".repeat(level), item.text("name")));
        volume::source(text, item, false);
    }
}

fn tolerations(text: &mut PrefixWriter, level: usize, spec: &Value) {
    let mut tolerations: Vec<_> = spec.items("tolerations").iter().collect();
    tolerations.sort_by_key(|item| item.text("key"));
    let lines = tolerations.into_iter().map(|item| {
        let exists = if item["operator"] == "Exists" { " op=Exists" } else { "" };
        let parts = ["{key}", "={value?}", ":{effect?}", exists, " for {tolerationSeconds?}s"];
        concat(&parts, item).trim_start().to_owned()
    });
    text.list(level, "Tolerations", &lines.collect::<Vec<_>>());
}

fn spread(text: &mut PrefixWriter, level: usize, spec: &Value) {
    let mut constraints: Vec<_> = spec.items("topologySpreadConstraints").iter().collect();
    constraints.sort_by_key(|item| item.text("topologyKey"));
    let mut title = "Topology Spread Constraints:";
    for item in constraints {
        let parts = [
            "{topologyKey}:{whenUnsatisfiable} when max skew {maxSkew} is exceeded",
            " for selector {labelselector labelSelector?}",
        ];
        let line = concat(&parts, item);
        text.line(level, &format!("{}\t{line}", std::mem::take(&mut title)));
    }
}
