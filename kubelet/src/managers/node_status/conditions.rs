//! The node's conditions.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{NodeCondition, NodeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::node::RuntimeHealth;
use crate::node::pressure::Conditions;

/// The condition of a runtime that starts no sandbox. Upstream has none.
const SANDBOXES_FAILING: &str = "SandboxCreationFailing";
const TYPES: [&str; 4] = ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"];

/// All conditions in upstream's order and words. Times of a condition that has not changed stay.
pub(crate) fn generate(
    health: &RuntimeHealth,
    is_shutting_down: bool,
    pressure: Conditions,
    old: &[NodeCondition],
    now: Timestamp,
) -> Vec<NodeCondition> {
    let shutdown = is_shutting_down.then(|| "node is shutting down".to_owned());
    let problems: Vec<_> =
        [&health.runtime, &health.network, &shutdown].into_iter().flatten().cloned().collect();
    let ready = match problems.as_slice() {
        [] => ("True", "KubeletReady", "kubelet is posting ready status".to_owned()),
        [one] => ("False", "KubeletNotReady", one.clone()),
        several => ("False", "KubeletNotReady", format!("[{}]", several.join(", "))),
    };
    let under_pressure =
        |under_pressure: Option<bool>, yes: (&'static str, &str), no: (&'static str, &str)| {
            let (status, (reason, message)) = match under_pressure {
                Some(true) => ("True", yes),
                Some(false) => ("False", no),
                None => ("Unknown", ("KubeletCannotMeasure", "kubelet cannot measure an eviction signal")),
            };
            (status, reason, message.to_owned())
        };
    let memory = under_pressure(
        pressure.memory,
        ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
        ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
    );
    let disk = under_pressure(
        pressure.disk,
        ("KubeletHasDiskPressure", "kubelet has disk pressure"),
        ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
    );
    let pids = under_pressure(
        pressure.pids,
        ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
        ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
    );
    let conditions =
        TYPES.into_iter().zip([memory, disk, pids, ready]).map(|(kind, (status, reason, message))| {
            let before = old.iter().find(|one| one.type_ == kind && one.status == status);
            NodeCondition {
                type_: kind.to_owned(),
                status: status.to_owned(),
                reason: Some(reason.to_owned()),
                message: Some(message),
                last_heartbeat_time: Some(Time(now)),
                last_transition_time: before
                    .and_then(|before| before.last_transition_time.clone())
                    .or(Some(Time(now))),
            }
        });
    conditions.collect()
}

/// The Node's conditions: other writers' as they are in `stored`, then `own`. [`SANDBOXES_FAILING`] is listed only
/// while there is a `sandbox_error`. It does not make the node not ready, which would evict the pods that do run.
pub(crate) fn merge(
    stored: Vec<NodeCondition>,
    own: Vec<NodeCondition>,
    sandbox_error: Option<String>,
    now: Timestamp,
) -> Vec<NodeCondition> {
    let before = stored.iter().find(|one| one.type_ == SANDBOXES_FAILING);
    // The message stays too: each error names another sandbox, and a change would be written at once.
    let failing = sandbox_error.map(|error| NodeCondition {
        type_: SANDBOXES_FAILING.to_owned(),
        status: "True".to_owned(),
        reason: Some("RunPodSandboxFailed".to_owned()),
        message: before
            .and_then(|before| before.message.clone())
            .or(Some(format!("no pod sandbox can be started: {error}"))),
        last_heartbeat_time: Some(Time(now)),
        last_transition_time: before
            .and_then(|before| before.last_transition_time.clone())
            .or(Some(Time(now))),
    });
    let foreign = stored
        .into_iter()
        .filter(|one| one.type_ != SANDBOXES_FAILING && !TYPES.contains(&one.type_.as_str()));
    foreign.chain(failing).chain(own).collect()
}

/// The reasons of the events for the kubelet's conditions that have changed: `KubeletReady` gives `NodeReady`.
pub(crate) fn event_reasons(old: &NodeStatus, new: &NodeStatus) -> Vec<String> {
    let is_unchanged = |new: &NodeCondition| {
        old.conditions.iter().flatten().any(|old| old.type_ == new.type_ && old.status == new.status)
    };
    let own = new.conditions.iter().flatten().filter(|one| TYPES.contains(&one.type_.as_str()));
    let changed = own.filter(|one| one.status != "Unknown" && !is_unchanged(one));
    changed.filter_map(|one| Some(one.reason.as_ref()?.replacen("Kubelet", "Node", 1))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_network_is_not_ready_and_says_why() {
        let health = RuntimeHealth { runtime: None, network: Some("no plugin".to_owned()) };
        let at = |second| Timestamp::from_second(second).unwrap();
        let first = generate(&health, false, Conditions::default(), &[], at(1));
        let ready = first.last().unwrap();
        assert_eq!((ready.status.as_str(), ready.reason.as_deref()), ("False", Some("KubeletNotReady")));
        assert_eq!(ready.message.as_deref(), Some("no plugin"));
        let later = generate(&health, false, Conditions::default(), &first, at(9));
        assert_eq!(later[3].last_transition_time, Some(Time(at(1))));
        assert_eq!(later[3].last_heartbeat_time, Some(Time(at(9))));
        let health = RuntimeHealth { runtime: None, network: None };
        let healthy = generate(&health, false, Conditions::default(), &later, at(10));
        assert_eq!(healthy[3].message.as_deref(), Some("kubelet is posting ready status"));
        assert_eq!(healthy[3].last_transition_time, Some(Time(at(10))));
        let leaving = &generate(&health, true, Conditions::default(), &healthy, at(11))[3];
        assert_eq!(
            (leaving.status.as_str(), leaving.message.as_deref()),
            ("False", Some("node is shutting down"))
        );
    }

    #[test]
    fn a_status_patch_keeps_the_conditions_of_other_writers() {
        use serde_json::json;
        let schema = &api::resource::find("", "v1", "nodes").unwrap().schema;
        let foreign =
            |kind: &str, status: &str| json!({"type": kind, "status": status, "reason": "KubeletLike"});
        let mut node =
            json!({"metadata": {"uid": "u"}, "status": {"conditions": [foreign("Early", "True")]}});
        for (second, sandbox_error) in [(1, Some("no shim")), (2, None)] {
            let (old, now): (NodeStatus, _) = (
                serde_json::from_value(node["status"].clone()).unwrap(),
                Timestamp::from_second(second).unwrap(),
            );
            let stored = old.conditions.clone().unwrap();
            let own = generate(&RuntimeHealth::default(), false, Conditions::default(), &stored, now);
            let new = NodeStatus {
                conditions: Some(merge(stored, own, sandbox_error.map(str::to_owned), now)),
                ..old.clone()
            };
            assert_eq!(event_reasons(&old, &new), ["NodeNotReady"][..usize::from(second == 1)]);
            // Another writer comes between the kubelet's read and its patch.
            let concurrent = json!({"status": {"conditions": [foreign("Early", "False"), foreign(&format!("Late{second}"), "True")]}});
            node = api::patch::strategic(&node, &concurrent, schema).unwrap();
            node =
                api::patch::strategic(&node, &crate::status::merge::patch("u", &old, &new).unwrap(), schema)
                    .unwrap();
            let all = node["status"]["conditions"].as_array().unwrap();
            let status = |kind: &str| {
                all.iter().find(|one| one["type"] == kind).and_then(|one| one["status"].as_str())
            };
            assert_eq!(["Early", "Late1", "Ready"].map(status), ["False", "True", "False"].map(Some));
            assert_eq!(status(SANDBOXES_FAILING), sandbox_error.and(Some("True")));
        }
    }
}
