//! Decides whether a Job is finished and, if not, which pods to create and delete. Upstream: `manageJob`.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::Object;
use jiff::SignedDuration;

use super::failures::{self, FailureAction, match_policy};
use super::indexes::Indexes;
use super::observed::{Observed, PodSlot, condition, count, earlier_failures};
use crate::controllers::replicaset::rank;
use crate::int_or_percent::total;
use crate::pods::{self, Pod};

/// The maximum number of pods that one sync creates or deletes.
const MAX_BURST: usize = 500;

/// The terminal condition that a Job is about to get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) succeeds: bool,
    pub(super) reason: String,
    pub(super) message: String,
}

impl Outcome {
    fn fails(reason: &str, message: &str) -> Option<Self> {
        Some(Self { succeeds: false, reason: reason.to_owned(), message: message.to_owned() })
    }

    fn succeeds(reason: &str, message: String) -> Option<Self> {
        Some(Self { succeeds: true, reason: reason.to_owned(), message })
    }
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) outcome: Option<Outcome>,
    pub(super) create: Vec<PodSlot>,
    pub(super) delete: Vec<Arc<Pod>>,
    /// Failed pods that stay uncounted until their index has a new pod.
    pub(super) held: HashSet<String>,
    /// The requeue delay for a deadline or a back-off.
    pub(super) wait: Option<Duration>,
}

pub(super) fn plan(observed: &Observed<'_>) -> Plan {
    let succeeded = succeeded(observed);
    let failed_indexes = failed_indexes(observed);
    let outcome = outcome(observed, succeeded, failed_indexes.as_ref());
    let active = observed.active();
    if outcome.is_some() {
        return Plan { outcome, delete: active, ..Plan::default() };
    }
    let deadline = deadline(observed).filter(|_| !observed.is_suspended());
    let mut plan = Plan { wait: deadline, ..Plan::default() };
    let held = held(observed, &active, failed_indexes.as_ref());
    plan.held = held.values().map(|pod| pod.uid().to_owned()).collect();
    // Also while suspended. Without `completions`, one succeeded pod is enough.
    if succeeded >= observed.spec.completions.unwrap_or(1) && active.is_empty() {
        let message = "Reached expected number of succeeded pods".to_owned();
        return Plan { outcome: Outcome::succeeds("CompletionsReached", message), ..plan };
    }
    if observed.job.is_terminating() {
        return plan;
    }
    if observed.is_suspended() {
        plan.delete = active;
        return plan;
    }
    let parallelism = observed.spec.parallelism.unwrap_or(1);
    let running = count(active.iter());
    let desired = match observed.spec.completions {
        None if succeeded > 0 => running,
        None => parallelism,
        Some(completions) => (completions - succeeded).clamp(0, parallelism),
    };
    plan.delete = surplus(observed, &active, running - desired);
    if plan.delete.is_empty() {
        let terminating = if observed.replaces_failed_only() { observed.terminating() } else { 0 };
        let limit = usize::try_from(desired - terminating - running).unwrap_or(0).min(MAX_BURST);
        create(observed, limit, &active, failed_indexes.as_ref(), &held, &mut plan);
    }
    plan
}

/// Pods that have succeeded, counted in the status or not.
fn succeeded(observed: &Observed<'_>) -> i32 {
    if observed.is_indexed() {
        return observed.succeeded_indexes().total();
    }
    let uncounted = observed.status.uncounted_terminated_pods.as_ref();
    let known = uncounted.and_then(|pods| pods.succeeded.as_deref()).unwrap_or_default();
    let listed: HashSet<_> = known.iter().map(String::as_str).collect();
    let new = observed.uncounted(|pod| pods::phase(pod) == "Succeeded" && !listed.contains(pod.uid()));
    total([observed.status.succeeded.unwrap_or(0), count(known.iter()), count(new.iter())])
}

fn failed(observed: &Observed<'_>) -> i32 {
    let uncounted = observed.status.uncounted_terminated_pods.as_ref();
    let known = uncounted.and_then(|pods| pods.failed.as_deref()).unwrap_or_default();
    let policy = observed.spec.pod_failure_policy.as_ref();
    let listed: HashSet<_> = known.iter().map(String::as_str).collect();
    let new = observed.uncounted(|pod| {
        observed.has_failed(pod)
            && !listed.contains(pod.uid())
            && match_policy(policy, pod) != FailureAction::Ignore
    });
    total([observed.status.failed.unwrap_or(0), count(known.iter()), count(new.iter())])
}

/// The indexes that have failed for good, if each has a limit of its own.
pub(super) fn failed_indexes(observed: &Observed<'_>) -> Option<Indexes> {
    let limit = observed.spec.backoff_limit_per_index.filter(|_| observed.is_indexed())?;
    let text = observed.status.failed_indexes.as_deref().unwrap_or_default();
    let mut indexes = Indexes::parse(text, observed.spec.completions.unwrap_or(0));
    // The API server rejects an index that is in both lists.
    let succeeded = observed.succeeded_indexes();
    for pod in observed.uncounted(|pod| observed.has_failed(pod)) {
        let is_last = match match_policy(observed.spec.pod_failure_policy.as_ref(), &pod) {
            FailureAction::FailIndex => true,
            FailureAction::Ignore => false,
            FailureAction::Count | FailureAction::FailJob(_) => earlier_failures(&pod).0 >= limit,
        };
        if let Some(index) = observed.index(&pod).filter(|index| is_last && !succeeded.contains(*index)) {
            indexes.insert(index);
        }
    }
    Some(indexes)
}

fn outcome(observed: &Observed<'_>, succeeded: i32, failed_indexes: Option<&Indexes>) -> Option<Outcome> {
    for (kind, succeeds) in [("SuccessCriteriaMet", true), ("FailureTarget", false)] {
        if let Some(known) = condition(&observed.status, kind) {
            let (reason, message) =
                (known.reason.clone().unwrap_or_default(), known.message.clone().unwrap_or_default());
            return Some(Outcome { succeeds, reason, message });
        }
    }
    let policy = observed.spec.pod_failure_policy.as_ref();
    let fatal =
        observed.pods.iter().filter(|pod| observed.has_failed(pod)).find_map(|pod| {
            match match_policy(policy, pod) {
                FailureAction::FailJob(message) => Some(message),
                _ => None,
            }
        });
    if let Some(message) = fatal {
        return Outcome::fails("PodFailurePolicy", &message);
    }
    let limit = observed.spec.backoff_limit.unwrap_or(6);
    if failed(observed) > limit || restarted_too_often(observed, limit) {
        return Outcome::fails("BackoffLimitExceeded", "Job has reached the specified backoff limit");
    }
    if deadline(observed) == Some(Duration::ZERO) && !observed.is_suspended() {
        return Outcome::fails("DeadlineExceeded", "Job was active longer than specified deadline");
    }
    if let Some(failed) = failed_indexes.map(Indexes::total).filter(|failed| *failed > 0) {
        if observed.spec.max_failed_indexes.is_some_and(|max| failed > max) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Outcome::fails("MaxFailedIndexesExceeded", message);
        }
        if failed.saturating_add(succeeded) >= observed.spec.completions.unwrap_or(0) {
            return Outcome::fails("FailedIndexes", "Job has failed indexes");
        }
    }
    let rules =
        observed.spec.success_policy.as_ref().map(|policy| policy.rules.as_slice()).unwrap_or_default();
    let (indexes, end) = (observed.succeeded_indexes(), observed.spec.completions.unwrap_or(0));
    let is_met = rules.iter().position(|rule| {
        let needed = rule.succeeded_indexes.as_ref().map(|text| Indexes::parse(text, end));
        let (met, all) =
            needed.map_or((indexes.total(), None), |needed| (indexes.shared(&needed), Some(needed.total())));
        all.is_some_and(|all| all > 0 && met == all) || rule.succeeded_count.is_some_and(|count| met >= count)
    });
    Outcome::succeeds("SuccessPolicy", format!("Matched rules at index {}", is_met?))
}

/// Whether container restarts under `restartPolicy: OnFailure` have reached the limit. Upstream:
/// `pastBackoffLimitOnFailure`.
fn restarted_too_often(observed: &Observed<'_>, limit: i32) -> bool {
    let template = observed.spec.template.spec.as_ref();
    if template.and_then(|spec| spec.restart_policy.as_deref()) != Some("OnFailure") {
        return false;
    }
    let restarts = |pod: &Arc<Pod>| {
        let all = pod.status.container_statuses.iter().chain(&pod.status.init_container_statuses).flatten();
        total(all.map(|one| one.restart_count))
    };
    let restarts = total(observed.pods.iter().filter(|pod| !pods::is_finished(pod)).map(restarts));
    restarts > 0 && restarts >= limit
}

/// How long the Job may still run, if that is limited.
fn deadline(observed: &Observed<'_>) -> Option<Duration> {
    let seconds = observed.spec.active_deadline_seconds?;
    let start = observed.status.start_time.as_ref().map_or(observed.now, |time| time.0);
    let left = SignedDuration::from_secs(seconds).saturating_sub(observed.now.duration_since(start));
    Some(Duration::try_from(left).unwrap_or_default())
}

/// The failed pod of each index that waits for another try. It carries the count of failures, so it
/// stays until its successor has taken that over.
fn held(observed: &Observed<'_>, active: &[Arc<Pod>], failed: Option<&Indexes>) -> BTreeMap<i32, Arc<Pod>> {
    let mut held = BTreeMap::<i32, Arc<Pod>>::new();
    let Some(failed) = failed else { return held };
    let succeeded = observed.succeeded_indexes();
    let running: HashSet<_> = active.iter().filter_map(|pod| observed.index(pod)).collect();
    let rank = |pod: &Pod| {
        (earlier_failures(pod).0.saturating_add(earlier_failures(pod).1), failures::finished_at(pod))
    };
    for pod in observed.uncounted(|pod| observed.has_failed(pod)) {
        let Some(index) = observed.index(&pod) else { continue };
        if running.contains(&index) || succeeded.contains(index) || failed.contains(index) {
            continue;
        }
        if held.get(&index).is_none_or(|other| rank(other) <= rank(&pod)) {
            held.insert(index, pod);
        }
    }
    held
}

fn surplus(observed: &Observed<'_>, active: &[Arc<Pod>], excess: i32) -> Vec<Arc<Pod>> {
    let indexes = || active.iter().filter_map(|pod| observed.index(pod)).collect::<HashSet<_>>().len();
    if excess <= 0 && (!observed.is_indexed() || indexes() == active.len()) {
        return Vec::new();
    }
    let mut ranked = rank::deletion_order(active, &[], observed.now);
    let mut to_delete = Vec::new();
    if observed.is_indexed() {
        // Of several pods with one index the best is kept; those without a valid index are deleted.
        let (mut kept, mut taken) = (Vec::new(), HashSet::new());
        for pod in ranked.drain(..).rev() {
            if observed.index(&pod).is_none_or(|index| !taken.insert(index)) {
                to_delete.push(pod);
            } else {
                kept.push(pod);
            }
        }
        kept.reverse();
        ranked = kept;
    }
    let excess = usize::try_from(excess).unwrap_or(0);
    let more = excess.saturating_sub(to_delete.len());
    to_delete.extend(ranked.into_iter().take(more));
    to_delete.truncate(MAX_BURST);
    to_delete
}

fn create(
    observed: &Observed<'_>,
    limit: usize,
    active: &[Arc<Pod>],
    failed_indexes: Option<&Indexes>,
    held: &BTreeMap<i32, Arc<Pod>>,
    plan: &mut Plan,
) {
    if limit == 0 {
        return;
    }
    if failed_indexes.is_none() {
        let ended = |phase: &str| {
            observed.pods.iter().filter(|pod| pods::phase(pod) == phase).cloned().collect::<Vec<_>>()
        };
        let wait = failures::backoff(&ended("Succeeded"), &ended("Failed"), observed.now);
        if !wait.is_zero() {
            plan.wait = Some(plan.wait.map_or(wait, |other| other.min(wait)));
            return;
        }
    }
    if !observed.is_indexed() {
        plan.create = vec![PodSlot::default(); limit];
        return;
    }
    let mut taken = observed.succeeded_indexes();
    active.iter().filter_map(|pod| observed.index(pod)).for_each(|index| taken.insert(index));
    if observed.replaces_failed_only() {
        let terminating = observed.pods.iter().filter(|pod| pod.is_terminating() && !pods::is_finished(pod));
        terminating.filter_map(|pod| observed.index(pod)).for_each(|index| taken.insert(index));
    }
    if let Some(failed) = failed_indexes {
        taken.extend(failed);
    }
    let policy = observed.spec.pod_failure_policy.as_ref();
    for index in taken.missing(observed.spec.completions.unwrap_or(0)).take(limit) {
        let failures = failed_indexes.map(|_| {
            held.get(&index).map_or((0, 0), |pod| {
                let (counted, ignored) = earlier_failures(pod);
                if match_policy(policy, pod) == FailureAction::Ignore {
                    (counted, ignored.saturating_add(1))
                } else {
                    (counted.saturating_add(1), ignored)
                }
            })
        });
        let wait = held.get(&index).map_or(Duration::ZERO, |pod| {
            let tries = failures
                .map_or(0, |(counted, ignored)| usize::try_from(total([counted, ignored])).unwrap_or(0));
            failures::remaining_backoff(tries, failures::finished_at(pod), observed.now)
        });
        if wait.is_zero() {
            plan.create.push(PodSlot { index: Some(index), failures });
        } else {
            plan.wait = Some(plan.wait.map_or(wait, |other| other.min(wait)));
        }
    }
}
