//! The status of Deployments, StatefulSets, ReplicaSets, ReplicationControllers and DaemonSets.

use jiff::Timestamp;
use serde_json::Value;

use super::{MAX_COUNT, Members, Report, condition, count};
use crate::kinds::{DEPLOYMENT, Kind, REPLICA_SET, REPLICATION_CONTROLLER, STATEFUL_SET};
use crate::placer::warnings::rejection;
use crate::resources::State;

const REPLICA_FAILURE: &str = "ReplicaFailure";
const FAILED_PLACEMENT: &str = "FailedPlacement";

pub(super) fn daemon_set(members: &Members<'_>) -> Value {
    let mut status = members.sums(&[
        "desiredNumberScheduled",
        "currentNumberScheduled",
        "updatedNumberScheduled",
        "numberReady",
        "numberAvailable",
        "numberUnavailable",
        "numberMisscheduled",
    ]);
    if members.reports.is_empty() && members.any_lost() {
        // Clients take 0 of 0 pods for a finished rollout.
        let desired = count(members.old(), "desiredNumberScheduled");
        (status["desiredNumberScheduled"], status["numberUnavailable"]) = (desired.into(), desired.into());
    }
    status
}

/// The status of a kind with `spec.replicas`. A StatefulSet's revisions are left to its controller.
pub(super) fn replicated(kind: &Kind, members: &Members<'_>) -> Value {
    let own: &[&str] = match kind {
        DEPLOYMENT => &["updatedReplicas", "unavailableReplicas", "terminatingReplicas"],
        STATEFUL_SET => &["updatedReplicas", "currentReplicas"],
        _ => &["fullyLabeledReplicas"],
    };
    let fields = [&["replicas", "readyReplicas", "availableReplicas"], own].concat();
    let desired = members.decision.template.content.replicas.unwrap_or(0).into();
    let mut status = if members.decision.is_divided {
        members.sums(&fields)
    } else {
        fields.iter().map(|field| (*field, worst(members, field, desired))).collect()
    };
    let mut conditions = Vec::from_iter(replica_failure(members));
    if kind == DEPLOYMENT {
        // The share of a lost member is unavailable too.
        let short = desired.saturating_sub(count(&status, "availableReplicas"));
        status["unavailableReplicas"] = short.max(count(&status, "unavailableReplicas")).into();
        conditions.splice(..0, [available(members, short), progressing(members, &status, desired)]);
        for one in &mut conditions {
            let old = condition(members.old(), one["type"].as_str().unwrap_or_default());
            let is_same = ["status", "reason", "message"].iter().all(|field| old[field] == one[field]);
            one["lastUpdateTime"] =
                old["lastUpdateTime"].as_str().filter(|_| is_same).unwrap_or(&members.now).into();
        }
    }
    status["conditions"] = conditions.into();
    // Clients read conditions only of an observed generation, and otherwise go by the counts.
    let has_failed = match kind {
        DEPLOYMENT => overdue_rejection(members).is_some(),
        REPLICA_SET | REPLICATION_CONTROLLER => rejection(members.decision).is_some(),
        _ => false,
    };
    let generation = members.decision.template.generation.unwrap_or(1);
    if has_failed {
        status["observedGeneration"] = generation.into();
    } else if rejected_since(members).is_some() && members.old()["observedGeneration"] == generation {
        status["observedGeneration"] = generation.saturating_sub(1).into();
    }
    status
}

/// A count of duplicated replicas in the member that is furthest from done. Clients compare it with `spec.replicas`,
/// which a sum would reach too early and then exceed. It is scaled where an override changes the replicas.
fn worst(members: &Members<'_>, field: &str, desired: u64) -> u64 {
    let is_excess = ["replicas", "unavailableReplicas", "terminatingReplicas"].contains(&field);
    let partition = u64::from(members.decision.template.content.partition);
    let counts = members.reports.iter().filter_map(|report| {
        let wanted =
            report.copy.filter(|_| report.is_sent).map_or(desired, |copy| copy.running.wanted.into());
        match report.count(field) {
            count if desired == 0 => Some(count),
            _ if wanted == 0 => None,
            count if is_excess => Some((count * desired).div_ceil(wanted)),
            // The partition is not scaled, so the pods that are still to be updated decide.
            count if field == "updatedReplicas" && partition > 0 => {
                let (scaled, goal) = (count * desired / wanted, desired.saturating_sub(partition));
                Some(if count + partition >= wanted {
                    scaled.max(goal)
                } else {
                    scaled.min(goal.saturating_sub(1))
                })
            }
            count => Some(count * desired / wanted),
        }
    });
    if is_excess { counts.max() } else { counts.min() }.unwrap_or(0).min(MAX_COUNT)
}

fn replica_failure(members: &Members<'_>) -> Option<Value> {
    match rejection(members.decision) {
        Some(why) => Some(members.condition(REPLICA_FAILURE, "True", FAILED_PLACEMENT, &why)),
        None => Some(
            members
                .quote(members.reports.iter().find(|report| report.holds(REPLICA_FAILURE))?, REPLICA_FAILURE),
        ),
    }
}

/// Since when the template's present status reports a rejection.
fn rejected_since(members: &Members<'_>) -> Option<Timestamp> {
    let old = condition(members.old(), REPLICA_FAILURE);
    old["lastTransitionTime"].as_str().filter(|_| old["reason"] == FAILED_PLACEMENT)?.parse().ok()
}

/// A rejection that has outlasted the Deployment's progress deadline. The periodic resync notices it.
fn overdue_rejection(members: &Members<'_>) -> Option<String> {
    let elapsed = members.now.parse::<Timestamp>().ok()?.duration_since(rejected_since(members)?);
    let deadline = members.decision.template.progress_deadline?;
    rejection(members.decision).filter(|_| elapsed.as_secs() >= deadline)
}

fn available(members: &Members<'_>, short: u64) -> Value {
    let mut shares = members.decision.slots.values().filter(|_| members.decision.is_divided);
    let has_lost_share = shares.any(|slot| slot.progress.0 == State::Lost && slot.share != Some(0));
    if members.all(|report| short == 0 || !has_lost_share && report.holds("Available")) {
        members.condition(
            "Available",
            "True",
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.",
        )
    } else {
        let message = "Deployment does not have minimum availability.";
        members.condition("Available", "False", "MinimumReplicasUnavailable", message)
    }
}

fn progressing(members: &Members<'_>, status: &Value, desired: u64) -> Value {
    const NAME: &str = "Progressing";
    const COMPLETE: &str = "NewReplicaSetAvailable";
    if let Some(why) = overdue_rejection(members) {
        return members.condition(NAME, "False", "ProgressDeadlineExceeded", &why);
    }
    // False is an exceeded deadline, and Unknown a pause.
    for halted in ["False", "Unknown"] {
        let is_halted =
            |report: &&Report<'_>| report.has_observed() && report.condition(NAME)["status"] == halted;
        if let Some(report) = members.reports.iter().find(is_halted) {
            return members.quote(report, NAME);
        }
    }
    let is_full = ["replicas", "updatedReplicas", "availableReplicas"]
        .iter()
        .all(|field| count(status, field) == desired);
    if members.reports.is_empty() {
        members.condition(NAME, "False", "NotPlaced", "Deployment is placed in no ready member.")
    } else if members
        .all(|report| report.has_observed() && (is_full || report.condition(NAME)["reason"] == COMPLETE))
    {
        members.condition(
            NAME,
            "True",
            COMPLETE,
            "Deployment has successfully progressed in all ready members.",
        )
    } else {
        members.condition(NAME, "True", "ReplicaSetUpdated", "Deployment is progressing in its members.")
    }
}
