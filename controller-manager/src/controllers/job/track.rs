//! Computes the Job's status. Each finished pod is counted exactly once, even across crashes: its UID goes into
//! `uncountedTerminatedPods`, then the pod loses its finalizer, then the UID is replaced by a higher count.
//! Upstream: `trackJobStatusAndRemoveFinalizers`.

use std::collections::HashSet;
use std::sync::Arc;

use client::Object;
use k8s_openapi::api::batch::v1::{JobCondition, JobStatus, UncountedTerminatedPods};

use super::failures::{FailureAction, match_policy};
use super::observed::{Observed, condition, count, is_tracked};
use super::plan::{Plan, failed_indexes};
use crate::pods::{self, Pod};

/// The maximum number of uncounted UIDs in the status. Further pods wait for the next round.
const MAX_UNCOUNTED: usize = 500;

/// The status to write, and the finalizers to remove afterwards.
#[derive(Debug)]
pub(super) struct Tracked {
    pub(super) status: JobStatus,
    /// Pods that may lose their finalizer once the status is stored.
    pub(super) release: Vec<Arc<Pod>>,
    /// Whether the status says that the Job is over.
    pub(super) is_finished: bool,
}

/// Computes the status after `created` pods of the plan were created and all its deletions were made.
pub(super) fn track(observed: &Observed<'_>, plan: &Plan, created: usize) -> Tracked {
    let mut status = observed.status.clone();
    count_released(observed, &mut status);
    let settled = status.clone();
    let release = add_finished(observed, plan, &mut status);
    let active = observed.active();
    let deleted: HashSet<_> = plan.delete.iter().map(|pod| pod.uid()).collect();
    let stays = |pod: &&Arc<Pod>| !deleted.contains(pod.uid());
    let created = i32::try_from(created).unwrap_or(i32::MAX);
    status.active = Some(count(active.iter().filter(stays)) + created).filter(|count| *count > 0);
    status.ready = Some(count(active.iter().filter(stays).filter(|pod| pods::is_ready(pod))));
    let terminating = observed.terminating() + count(plan.delete.iter());
    status.terminating = Some(terminating);
    // A pod can decide the outcome of a suspended Job, and the API server rejects a finished Job without a start time.
    let has_run = plan.outcome.is_some() && observed.spec.completions != Some(0);
    if status.start_time.is_none() && (has_run || !observed.is_suspended()) {
        status.start_time = Some(observed.now.into());
    }
    update_suspended_condition(observed, plan, &mut status);
    let Some(outcome) = &plan.outcome else { return Tracked { status, release, is_finished: false } };
    let (target, end) =
        if outcome.succeeds { ("SuccessCriteriaMet", "Complete") } else { ("FailureTarget", "Failed") };
    let new_condition = |kind: &str| JobCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: Some(outcome.reason.clone()),
        message: Some(outcome.message.clone()),
        last_probe_time: Some(observed.now.into()),
        last_transition_time: Some(observed.now.into()),
    };
    if condition(&status, target).is_none() {
        status.conditions.get_or_insert_default().push(new_condition(target));
    }
    let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
    let is_finished = status == settled
        && uncounted == UncountedTerminatedPods::default()
        && terminating == 0
        && status.active.is_none();
    if is_finished {
        status.conditions.get_or_insert_default().push(new_condition(end));
        // A former leader's clock may have been ahead.
        let end = status.start_time.as_ref().map_or(observed.now, |start| start.0.max(observed.now));
        status.completion_time = outcome.succeeds.then(|| end.into());
    }
    Tracked { status, release, is_finished }
}

/// Pods whose finalizer is gone move from the list of UIDs to the count.
fn count_released(observed: &Observed<'_>, status: &mut JobStatus) {
    let tracked: HashSet<_> =
        observed.pods.iter().filter(|pod| is_tracked(pod)).map(|pod| pod.uid()).collect();
    let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
    for (uids, total) in
        [(&mut uncounted.succeeded, &mut status.succeeded), (&mut uncounted.failed, &mut status.failed)]
    {
        let mut left = uids.take().unwrap_or_default();
        let before = left.len();
        left.retain(|uid| tracked.contains(uid.as_str()));
        let counted = i32::try_from(before - left.len()).unwrap_or(i32::MAX);
        if counted > 0 {
            *total = Some(total.unwrap_or(0).saturating_add(counted));
        }
        *uids = (!left.is_empty()).then_some(left);
    }
}

/// Adds finished pods to the status, and returns those whose finalizer may be removed.
fn add_finished(observed: &Observed<'_>, plan: &Plan, status: &mut JobStatus) -> Vec<Arc<Pod>> {
    let fails = plan.outcome.as_ref().is_some_and(|outcome| !outcome.succeeds);
    let ends = plan.outcome.is_some() || observed.job.is_terminating();
    let policy = observed.spec.pod_failure_policy.as_ref();
    let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
    let mut release = Vec::new();
    for pod in observed.pods.iter().filter(|pod| is_tracked(pod)) {
        let (succeeded, failed) = (pods::phase(pod) == "Succeeded", observed.has_failed(pod));
        let is_held = plan.held.contains(pod.uid()) && !ends;
        if !ends && !succeeded && !failed || is_held {
            continue;
        }
        let listed = |uids: &Option<Vec<String>>| uids.iter().flatten().any(|uid| uid == pod.uid());
        let is_valid = !observed.is_indexed() || observed.index(pod).is_some();
        if succeeded && !listed(&uncounted.failed) {
            // The list of completed indexes counts the pods of an indexed job.
            if !observed.is_indexed() && !listed(&uncounted.succeeded) {
                uncounted.succeeded.get_or_insert_default().push(pod.uid().to_owned());
            }
        } else if (failed || fails)
            && is_valid
            && !listed(&uncounted.failed)
            && match_policy(policy, pod) != FailureAction::Ignore
        {
            uncounted.failed.get_or_insert_default().push(pod.uid().to_owned());
        }
        release.push(pod.clone());
        if release.len() >= MAX_UNCOUNTED {
            break;
        }
    }
    if observed.is_indexed() {
        let indexes = observed.succeeded_indexes();
        // After a scale-down, the API server accepts a lower count only while the two are equal.
        let floor = status.succeeded.filter(|_| observed.spec.completions != observed.spec.parallelism);
        status.succeeded = Some(indexes.total()).max(floor).filter(|total| *total > 0);
        status.completed_indexes = Some(indexes.to_string()).filter(|text| !text.is_empty());
        status.failed_indexes = failed_indexes(observed).map(|indexes| indexes.to_string());
    }
    release
}

fn update_suspended_condition(observed: &Observed<'_>, plan: &Plan, status: &mut JobStatus) {
    if plan.outcome.is_some() || observed.job.is_terminating() {
        return;
    }
    let suspended = observed.is_suspended();
    let (value, reason, message) = if suspended {
        ("True", "JobSuspended", "Job suspended")
    } else {
        ("False", "JobResumed", "Job resumed")
    };
    let new = JobCondition {
        type_: "Suspended".to_owned(),
        status: value.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: Some(observed.now.into()),
        last_transition_time: Some(observed.now.into()),
    };
    match status.conditions.iter_mut().flatten().find(|condition| condition.type_ == new.type_) {
        Some(known) if known.status == new.status => return,
        Some(known) => *known = new,
        None if suspended => status.conditions.get_or_insert_default().push(new),
        None => return,
    }
    status.start_time = (!suspended).then(|| observed.now.into());
}

/// The event that goes with a change of suspension, if there was one.
pub(super) fn suspension_event(
    before: &JobStatus,
    after: &JobStatus,
) -> Option<(&'static str, &'static str)> {
    let is_suspended = |status: &JobStatus| condition(status, "Suspended").is_some();
    match (is_suspended(before), is_suspended(after)) {
        (false, true) => Some(("Suspended", "Job suspended")),
        (true, false) => Some(("Resumed", "Job resumed")),
        _ => None,
    }
}
