//! The conditions that the kubelet owns, in upstream's order and words.

use std::collections::HashMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::{StatusInputs, by_name, condition, restart_all};
use crate::cri::observed::sandbox_problem;
use crate::spec;

/// There is a sandbox with an address, so containers can be started.
pub(crate) const READY_TO_START: &str = "PodReadyToStartContainers";
const INITIALIZED: &str = "Initialized";
const READY: &str = "Ready";
const CONTAINERS_READY: &str = "ContainersReady";
const SCHEDULED: &str = "PodScheduled";
/// The pod's cgroups do not have the allocated resources yet.
pub(crate) const RESIZE_IN_PROGRESS: &str = "PodResizeInProgress";
/// The pod's spec asks for other resources than are allocated to it.
pub(crate) const RESIZE_PENDING: &str = "PodResizePending";
/// Closed readiness gates that the message names.
const MAX_NAMED_GATES: usize = 100;

/// Whether the kubelet alone writes conditions of this type.
pub(crate) fn is_kubelet_owned(kind: &str) -> bool {
    [READY_TO_START, INITIALIZED, READY, CONTAINERS_READY, SCHEDULED].contains(&kind)
        || [restart_all::CONDITION, RESIZE_PENDING, RESIZE_IN_PROGRESS].contains(&kind)
}

/// A condition before it gets its times.
#[derive(Clone)]
struct ConditionValue {
    status: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

const TRUE: ConditionValue = ConditionValue { status: true, reason: None, message: None };

fn false_with(reason: &'static str, message: String) -> ConditionValue {
    ConditionValue { status: false, reason: Some(reason), message: (!message.is_empty()).then_some(message) }
}

/// All conditions: other writers' first, then the kubelet's.
pub(crate) fn generate(inputs: &StatusInputs<'_>, status: &PodStatus) -> Vec<PodCondition> {
    let others = inputs.pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let mut conditions: Vec<_> =
        others.filter(|condition| !is_kubelet_owned(&condition.type_)).cloned().collect();
    let containers = containers_ready(spec::of(inputs.pod), status);
    let ready = ready(spec::of(inputs.pod), &containers, &conditions);
    let sandbox = match sandbox_problem(spec::of(inputs.pod), inputs.observed) {
        None => TRUE,
        Some(problem) if api::Release::V1_37.is_reached() => {
            false_with("PodSandboxNotReady", problem.to_owned())
        }
        Some(_) => ConditionValue { status: false, ..TRUE },
    };
    let generated = [
        (READY_TO_START, sandbox),
        (INITIALIZED, initialized(inputs, status)),
        (READY, ready),
        (CONTAINERS_READY, containers),
        (SCHEDULED, TRUE),
    ];
    conditions
        .extend(generated.map(|(kind, value)| to_condition(inputs.pod, inputs.old, kind, value, inputs.now)));
    if restart_all::is_possible(spec::of(inputs.pod)) {
        let value = restarting(inputs, status);
        conditions.push(to_condition(inputs.pod, inputs.old, restart_all::CONDITION, value, inputs.now));
    }
    conditions
}

/// A true condition. It keeps the transition time that it has in `old`, if it is true there.
pub(crate) fn true_since(pod: &Pod, old: &PodStatus, kind: &str, now: Timestamp) -> PodCondition {
    to_condition(pod, old, kind, TRUE, now)
}

/// Sets the readiness conditions of a terminated pod to false.
pub(crate) fn clear_readiness(pod: &Pod, status: &mut PodStatus, now: Timestamp) {
    let old = status.clone();
    let reason = if status.phase.as_deref() == Some("Succeeded") { "PodCompleted" } else { "PodFailed" };
    for kind in [READY, CONTAINERS_READY] {
        let claims = condition(&old, kind).is_some_and(|condition| condition.status == "True");
        for condition in status.conditions.iter_mut().flatten().filter(|one| claims && one.type_ == kind) {
            *condition = to_condition(pod, &old, kind, false_with(reason, String::new()), now);
        }
    }
}

/// Makes a pod unready before its containers stop, so that Services drop it while its preStop hooks run.
pub(crate) fn mark_suspended(pod: &Pod, old: &PodStatus, status: &mut PodStatus, now: Timestamp) {
    for condition in status.conditions.iter_mut().flatten().filter(|condition| condition.type_ == READY) {
        let value = false_with("PodSuspended", "the kubelet runs with --suspend-pods".to_owned());
        *condition = to_condition(pod, old, READY, value, now);
    }
}

fn to_condition(
    pod: &Pod,
    old: &PodStatus,
    kind: &str,
    value: ConditionValue,
    now: Timestamp,
) -> PodCondition {
    let status = if value.status { "True" } else { "False" };
    let before = condition(old, kind).filter(|before| before.status == status);
    let since = before.and_then(|before| before.last_transition_time.clone());
    PodCondition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: value.reason.map(str::to_owned),
        message: value.message,
        observed_generation: pod.metadata.generation,
        last_transition_time: since.or(Some(Time(now))),
        last_probe_time: None,
    }
}

fn true_unless_any(reason: &'static str, what: &str, containers: &[&str]) -> ConditionValue {
    let message = || format!("containers with {what} status: [{}]", containers.join(" "));
    if containers.is_empty() { TRUE } else { false_with(reason, message()) }
}

/// The value that a terminal phase gives the conditions of a running pod.
fn finished(status: &PodStatus) -> Option<ConditionValue> {
    match status.phase.as_deref()? {
        "Succeeded" => Some(false_with("PodCompleted", String::new())),
        "Failed" => Some(false_with("PodFailed", String::new())),
        _ => None,
    }
}

fn restarting(inputs: &StatusInputs<'_>, status: &PodStatus) -> ConditionValue {
    let is_due = restart_all::is_due(inputs);
    finished(status).unwrap_or_else(|| ConditionValue {
        status: is_due,
        reason: is_due.then_some("RestartAllContainersStarted"),
        message: is_due.then(|| "container exited with restart policy rule".to_owned()),
    })
}

fn containers_ready(pod_spec: &PodSpec, status: &PodStatus) -> ConditionValue {
    if let Some(value) = finished(status) {
        return value;
    }
    let statuses = by_name(status);
    let names = spec::sidecars_and_main(pod_spec).map(|one| one.name.as_str());
    let unready: Vec<_> =
        names.filter(|name| statuses.get(name).is_none_or(|status| !status.ready)).collect();
    true_unless_any("ContainersNotReady", "unready", &unready)
}

/// The `Ready` condition: all containers are ready, and all readiness gates are true.
fn ready(pod_spec: &PodSpec, containers: &ConditionValue, conditions: &[PodCondition]) -> ConditionValue {
    if !containers.status {
        return containers.clone();
    }
    let conditions: HashMap<_, _> = conditions.iter().rev().map(|one| (&one.type_, one)).collect();
    let closed = pod_spec.readiness_gates.iter().flatten().filter_map(|gate| {
        let kind = &gate.condition_type;
        match conditions.get(kind) {
            None => Some(format!("corresponding condition of pod readiness gate {kind:?} does not exist.")),
            Some(found) if found.status != "True" => Some(format!(
                "the status of pod readiness gate {kind:?} is not \"True\", but {}",
                found.status
            )),
            Some(_) => None,
        }
    });
    let closed: Vec<_> = closed.take(MAX_NAMED_GATES).collect();
    if closed.is_empty() { TRUE } else { false_with("ReadinessGatesNotReady", closed.join(", ")) }
}

fn initialized(inputs: &StatusInputs<'_>, status: &PodStatus) -> ConditionValue {
    let pod_spec = spec::of(inputs.pod);
    if status.phase.as_deref() == Some("Succeeded") {
        return ConditionValue { reason: Some("PodCompleted"), ..TRUE };
    }
    let has_started = status.container_statuses.iter().flatten().any(|status| {
        status.state.as_ref().is_some_and(|state| state.running.is_some() || state.terminated.is_some())
    });
    let before = condition(inputs.old, INITIALIZED).is_some_and(|condition| condition.status == "True");
    if has_started || before || inputs.observed.is_initialized(pod_spec) {
        return TRUE;
    }
    let statuses = by_name(status);
    let incomplete = spec::init_containers(pod_spec).iter().filter(|container| {
        let Some(own) = statuses.get(container.name.as_str()) else { return true };
        if spec::is_sidecar(container) { own.started != Some(true) } else { !own.ready }
    });
    let incomplete: Vec<_> = incomplete.map(|container| container.name.as_str()).collect();
    true_unless_any("ContainersNotInitialized", "incomplete", &incomplete)
}
