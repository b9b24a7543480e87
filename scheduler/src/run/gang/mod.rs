//! Gang scheduling. A group's pending members are reserved one by one in a single attempt, and then all go to the
//! Permit stage or all are unreserved, so no group holds capacity while it waits for more.

mod permit;
mod preemption;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use client::{EventType, Key, Object};
use tokio::time::Instant;

use super::Scheduler;
use super::binding_cycle::Reserved;
use super::extender_cycle::{self, ExtenderFailure};
use super::failure::{self, SchedulingFailure};
use super::state::State;
use super::watch_groups::ListError;
use crate::framework::{Diagnosis, QueueingHints, ScheduleResult, schedule_pod};
use crate::groups::{self, PodGroup, Progress, SIZE_LABEL, group_of, is_pending_member, occupies_node};
use crate::metrics;
use crate::node::PodInfo;

/// A member may need another in place first, by pod affinity.
const MAX_PASSES: usize = 2;

/// After this time the members that are left count as not fitting, so that no group holds up the others.
const MAX_GROUP_TIME: Duration = Duration::from_secs(10);

/// One attempt for a group. All its pods are taken from the queue.
struct Gang {
    key: Key,
    size: usize,
    timeout: Duration,
    progress: Progress,
    reserved: Vec<(Arc<PodInfo>, Reserved)>,
    /// The members without a node, in the order in which they are tried.
    unplaced: Vec<Arc<PodInfo>>,
    /// The last pass's diagnosis for the first unplaced member.
    diagnosis: Diagnosis,
    /// Whether others saw the reservations, or an extender's result counted.
    asked_extenders: bool,
    /// Whether removing pods cannot be known to help.
    is_vetoed: bool,
    /// Stand-ins for members that running groups have just lost, which count as placed during the attempt.
    placeholders: Vec<Key>,
    started_at: Instant,
}

impl Gang {
    /// How many more members need a place.
    fn missing(&self) -> usize {
        self.progress.missing(self.size).saturating_sub(self.reserved.len())
    }

    /// Whether the attempt has used up its time.
    fn is_overdue(&self) -> bool {
        self.started_at.elapsed() > MAX_GROUP_TIME
    }

    fn failed(&mut self, pod: Arc<PodInfo>, diagnosis: Diagnosis) {
        if self.unplaced.is_empty() {
            self.diagnosis = diagnosis;
        } else {
            self.diagnosis.plugins.extend(diagnosis.plugins);
        }
        self.unplaced.push(pod);
    }
}

/// What becomes of a member that was taken from the queue.
enum GroupAttempt {
    /// The group has enough placed pods, so this one is scheduled on its own.
    Alone,
    /// The pod has failed its attempt, or is back in the queue.
    Waits,
    Together(Box<Gang>),
}

/// The group with which a pending pod is placed.
pub(super) fn placed_with(scheduler: &Scheduler, pod: &PodInfo) -> Option<Key> {
    group_of(pod).filter(|_| scheduler.frameworks.of(pod).profile.places_groups)
}

/// Schedules first the groups that an earlier leader left partly bound, so that they get the capacity it had
/// found for them.
pub(super) async fn resume(scheduler: &Arc<Scheduler>) {
    let resumed: Vec<_> = {
        let state = scheduler.shared.lock();
        let started_at =
            state.groups.names().filter(|group| state.groups.members(group).any(|one| occupies_node(one)));
        let waiting = |group| state.groups.members(group).find(|one| state.queue.get(&one.key).is_some());
        started_at.filter_map(waiting).map(|pod| pod.key.clone()).collect()
    };
    for key in resumed {
        let taken = scheduler.shared.lock().queue.take_pod(&key, Instant::now());
        let Some(pod) = taken else { continue };
        let started_at = Instant::now();
        let attempted = process::contained_object(pod.quarantine_key(), attempt(scheduler, &pod)).await;
        let mut state = scheduler.shared.lock();
        if attempted == Ok(false) {
            state.queue.put_back(&pod);
        }
        scheduler.end_attempt(&mut state, pod, started_at, attempted.map(drop));
    }
}

/// Runs an attempt for the pod's group. Returns `false` if the pod is to be scheduled on its own.
pub(super) async fn attempt(scheduler: &Arc<Scheduler>, pod: &Arc<PodInfo>) -> bool {
    let Some(key) = placed_with(scheduler, pod) else { return false };
    let objects = if pod.labels().contains_key(SIZE_LABEL) {
        None
    } else {
        match scheduler.pod_groups.cache_for(&key).await {
            Ok(objects) => Some(objects),
            Err(ListError::Unavailable(why)) => {
                let message = format!(
                    "scheduling this pod on its own, not with pod group {:?}: {why} (scheduling.x-k8s.io), \
                     and the pod has no label {SIZE_LABEL}",
                    key.name
                );
                scheduler.recorder(pod).event(
                    pod.reference(),
                    EventType::Warning,
                    "PodGroupIgnored",
                    message,
                );
                return false;
            }
            Err(ListError::Failed(error)) => {
                metrics::record_attempt("error", &pod.signature().scheduler, Duration::ZERO);
                failure::spawn_handler(
                    scheduler,
                    pod.clone(),
                    SchedulingFailure::error(format!("cannot list PodGroups: {error}")),
                );
                return true;
            }
        }
    };
    let mut gang = {
        let mut state = scheduler.shared.lock();
        // Under the lock, so that a change of the object finds the pod listening.
        let object = objects.and_then(|objects| objects.get(&key));
        let mut gang = match gather(scheduler, &mut state, pod, key, object.as_deref()) {
            GroupAttempt::Alone => return false,
            GroupAttempt::Waits => return true,
            GroupAttempt::Together(gang) => *gang,
        };
        if !gang.unplaced.iter().any(|member| scheduler.extenders_of(member).decides()) {
            reserve_members(scheduler, &mut state, &mut gang);
            finish(scheduler, &mut state, gang);
            return true;
        }
        gang
    };
    reserve_members_with_extenders(scheduler, &mut gang).await;
    finish(scheduler, &mut scheduler.shared.lock(), gang);
    true
}

/// Takes the pod's waiting siblings from the queue too, if there are enough.
fn gather(
    scheduler: &Arc<Scheduler>,
    state: &mut State,
    pod: &Arc<PodInfo>,
    key: Key,
    object: Option<&PodGroup>,
) -> GroupAttempt {
    if !state.queue.is_in_flight(pod) {
        return GroupAttempt::Waits;
    }
    let size = match groups::size(pod, object) {
        Ok(0 | 1) => return GroupAttempt::Alone,
        Ok(size) => size,
        Err(why) => return park(scheduler, state, pod, &key, &why),
    };
    let too_few = format!("has fewer than the {size} pods that it needs");
    if state.groups.count(&key) < size {
        return park(scheduler, state, pod, &key, &too_few);
    }
    let SiblingStates { progress, waiting, reporting, is_at_permit } =
        SiblingStates::of(state, pod, &key, size);
    if progress.missing(size) == 0 {
        state.groups.forget_stuck(&key);
        return GroupAttempt::Alone;
    } else if is_at_permit || reporting.is_some() {
        // That sibling starts the attempt as soon as its failure is reported.
        reporting.filter(|_| !is_at_permit).inspect(|sibling| state.queue.activate(sibling));
        state.queue.add_unschedulable(pod, Instant::now());
        return GroupAttempt::Waits;
    } else if waiting.len() + 1 < progress.missing(size) {
        return park(scheduler, state, pod, &key, &too_few);
    }
    let started_at = Instant::now();
    let mut unplaced: Vec<_> =
        waiting.iter().filter_map(|sibling| state.queue.take_pod(sibling, started_at)).collect();
    state.attempt_resources.siblings.clone_from(&unplaced);
    unplaced.push(pod.clone());
    unplaced.sort_by_cached_key(|member| {
        let requests = &member.usage.requests;
        let devices = requests.extended.values().fold(0_i64, |sum, amount| sum.saturating_add(*amount));
        (Reverse((member.priority, devices, requests.cpu, requests.memory)), member.key.clone())
    });
    let timeout = scheduler.frameworks.of(pod).profile.group_timeout;
    let placeholders = if progress.placed == 0 {
        add_placeholders(state, unplaced[0].priority, timeout)
    } else {
        Vec::new()
    };
    GroupAttempt::Together(Box::new(Gang {
        placeholders,
        timeout: object.and_then(PodGroup::timeout).unwrap_or(timeout),
        key,
        size,
        progress,
        reserved: Vec::new(),
        unplaced,
        diagnosis: Diagnosis::default(),
        asked_extenders: false,
        is_vetoed: false,
        started_at,
    }))
}

/// Fails one member, which then stays unschedulable until another member's attempt includes it.
fn park(
    scheduler: &Arc<Scheduler>,
    state: &mut State,
    pod: &Arc<PodInfo>,
    group: &Key,
    why: &str,
) -> GroupAttempt {
    state.groups.forget_stuck(group);
    state.groups.note_parked(group);
    state.nominate(None, pod);
    state.queue.register_hints(pod, QueueingHints::default());
    metrics::record_attempt("unschedulable", &pod.signature().scheduler, Duration::ZERO);
    failure::spawn_handler(
        scheduler,
        pod.clone(),
        SchedulingFailure::unschedulable(format!("pod group {:?} {why}", group.name)),
    );
    GroupAttempt::Waits
}

fn reserve_members(scheduler: &Scheduler, state: &mut State, gang: &mut Gang) {
    for _ in 0..MAX_PASSES {
        for pod in std::mem::take(&mut gang.unplaced) {
            if gang.is_overdue() {
                let error =
                    format!("gave up: the group's attempt took more than {} s", MAX_GROUP_TIME.as_secs());
                gang.failed(pod, *Diagnosis::failed(error));
                continue;
            }
            match schedule_pod(scheduler.frameworks.of(&pod), &pod, state.cluster.view()) {
                ScheduleResult::Place { node } => match scheduler.reserve(state, &pod, node) {
                    Some(reserved) => gang.reserved.push((pod, reserved)),
                    None => gang.failed(pod, cluster_changed()),
                },
                ScheduleResult::Unschedulable(diagnosis) => gang.failed(pod, *diagnosis),
            }
        }
        if gang.missing() == 0 || gang.reserved.is_empty() {
            return;
        }
    }
}

async fn reserve_members_with_extenders(scheduler: &Scheduler, gang: &mut Gang) {
    gang.asked_extenders = true;
    for _ in 0..MAX_PASSES {
        let mut members = std::mem::take(&mut gang.unplaced).into_iter();
        while let Some(pod) = members.next() {
            match extender_cycle::reserve(scheduler, &pod).await {
                Ok(reserved) => gang.reserved.push((pod, reserved)),
                Err(ExtenderFailure::Outdated) => gang.failed(pod, cluster_changed()),
                Err(ExtenderFailure::Unschedulable(reasons)) => {
                    gang.is_vetoed |= !reasons.is_empty();
                    let diagnosis =
                        extender_cycle::diagnose(scheduler, &scheduler.shared.lock(), &pod, reasons);
                    gang.failed(pod, diagnosis.unwrap_or_else(cluster_changed));
                }
                // Or each member would wait for the same timeout.
                Err(ExtenderFailure::Failed(message)) => {
                    gang.diagnosis = Diagnosis { error: Some(message), ..Diagnosis::default() };
                    gang.unplaced.insert(0, pod);
                    return gang.unplaced.extend(members.by_ref());
                }
            }
        }
        if gang.missing() == 0 || gang.reserved.is_empty() {
            return;
        }
    }
}

fn finish(scheduler: &Arc<Scheduler>, state: &mut State, mut gang: Gang) {
    // A member may have gone while extenders were called.
    for (pod, reserved) in
        gang.reserved.extract_if(.., |(pod, _)| !state.cluster.is_assumed(pod)).collect::<Vec<_>>()
    {
        undo_reserve(scheduler, state, &pod, reserved);
        gang.failed(pod, cluster_changed());
    }
    let result = match gang.missing() {
        0 => "scheduled",
        _ if gang.diagnosis.error.is_some() => "error",
        _ => "unschedulable",
    };
    let counted =
        gang.reserved.iter().map(|(pod, _)| pod).chain(gang.unplaced.iter().filter(|_| gang.missing() > 0));
    counted.for_each(|pod| {
        metrics::record_attempt(result, &pod.signature().scheduler, gang.started_at.elapsed())
    });
    let (placeholders, were_seen) = (gang.placeholders.clone(), gang.asked_extenders);
    if gang.missing() > 0 {
        preemption::post_filter(scheduler, state, gang);
    } else {
        state.groups.forget_stuck(&gang.key);
        gang.unplaced.iter().for_each(|extra| state.queue.put_back(extra));
        permit::start(scheduler, state, gang);
    }
    for placeholder in &placeholders {
        let placement = state.cluster.remove(placeholder);
        state.requeue_for_released(placement.filter(|_| were_seen));
    }
}

/// Undoes [`Scheduler::reserve`] before anything was written, and requeues no pod.
fn undo_reserve(scheduler: &Scheduler, state: &mut State, pod: &Arc<PodInfo>, reserved: Reserved) {
    for reservation in &reserved.devices.claims {
        if let Some(allocation) = &reservation.allocation {
            scheduler.devices.inventory.write().finish(&reservation.claim.key(), allocation, None);
        }
    }
    if state.cluster.is_assumed(pod) {
        state.cluster.remove(&pod.key);
        reserved.nomination.inspect(|kept| drop(state.cluster.nominate(Some(&kept.node), &kept.info)));
    }
}

/// Keeps a new group from taking the capacity that a running one needs for the replacement of a member.
fn add_placeholders(state: &mut State, priority: i32, timeout: Duration) -> Vec<Key> {
    let mut placeholders = Vec::new();
    for lost in state.groups.lost(timeout, Instant::now()) {
        let is_there = state.cluster.placed(&lost.key).is_some_and(|placed| placed.info.uid == lost.uid);
        if let Some(node) = lost.node.as_ref().filter(|_| !is_there && lost.priority >= priority) {
            // No pod can have this name.
            let mut placeholder = PodInfo::clone(&lost);
            placeholder.key.name = format!("lost {}", placeholders.len());
            placeholders.push(placeholder.key.clone());
            state.attempt_resources.placeholders.push(placeholder.key.clone());
            state.cluster.place(node, Arc::new(placeholder));
        }
    }
    placeholders
}

/// The diagnosis for a node that was selected and then could not be reserved.
fn cluster_changed() -> Diagnosis {
    Diagnosis { error: Some("the cluster changed during the attempt".to_owned()), ..Diagnosis::default() }
}

/// The states of an in-flight pod's siblings.
#[derive(Default)]
struct SiblingStates {
    /// The placed members, including those whose binding is in flight.
    progress: Progress,
    waiting: Vec<Key>,
    /// A member whose failure is being reported.
    reporting: Option<Key>,
    is_at_permit: bool,
}

impl SiblingStates {
    /// Incomplete if the group turns out to have enough pods in place.
    fn of(state: &State, pod: &PodInfo, group: &Key, size: usize) -> Self {
        let mut states = Self::default();
        for member in state.groups.members(group).filter(|member| member.key != pod.key) {
            if !is_pending_member(member) {
                states.progress.count(member, pod.owner());
            } else if state.at_permit.contains(&member.uid) {
                states.is_at_permit = true;
            } else if state.cluster.placed(&member.key).is_some() {
                states.progress.placed += 1;
            } else if state.queue.is_in_flight(member) {
                states.reporting = Some(member.key.clone());
            } else if state.queue.get(&member.key).is_some() {
                states.waiting.push(member.key.clone());
            }
            if states.progress.missing(size) == 0 {
                break;
            }
        }
        states
    }
}
