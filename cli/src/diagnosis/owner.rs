//! The workload that holds a pod's template.

use serde_json::Value;

use super::facts::{Facts, Fetched};
use super::finding::Cause;
use crate::lookup::Lookup;

/// Returns the workload that holds the pod's template, such as `deployment/web`.
pub(super) fn workload(facts: &Facts, pod: &Value) -> Option<String> {
    let mut owner = pod.controller();
    if matches!(owner.group_kind().as_str(), "ReplicaSet.apps" | "Job.batch") {
        let Fetched::Found(parent) = facts.peek(&owner.group_kind(), pod.namespace(), owner.text("name"))
        else {
            return None;
        };
        if !parent.controller().is_null() {
            owner = parent.controller();
        }
    }

    let kinds = ["Deployment.apps", "ReplicaSet.apps", "StatefulSet.apps", "DaemonSet.apps", "CronJob.batch"];
    let title = format!("{}/{}", owner.text("kind").to_lowercase(), owner.text("name"));
    kinds.contains(&owner.group_kind().as_str()).then_some(title)
}

/// Suggests editing the pod's workload, if it has one.
pub(super) fn edit(facts: &Facts, pod: &Value, cause: Cause) -> Cause {
    match workload(facts, pod) {
        Some(target) => cause.command(&command!("edit {}", target)),
        None => cause,
    }
}
