//! PostFilter for a pod group: it preempts only if all of it then fits, and its members are nominated together.

use std::collections::HashMap;
use std::sync::Arc;

use api::selector::Labels;
use client::{Error, Key, ListOptions, Object, Target};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use tokio::time::Instant;
use tracing::warn;

use super::{Gang, undo_reserve};
use crate::cache::{Placed, Reservation};
use crate::framework::{ScheduleResult, schedule_pod};
use crate::groups::{NAME_LABELS, group_of, is_partial, occupies_node};
use crate::node::{Detail, PodInfo};
use crate::plugins::dynamic_resources;
use crate::preemption::{Candidate, candidates, is_disrupted, pick};
use crate::run::binding_cycle::Reserved;
use crate::run::failure::{self, SchedulingFailure};
use crate::run::state::State;
use crate::run::{Scheduler, extender_cycle, recovery};

/// Partial groups whose eviction is tried in one attempt.
const MAX_RIVALS: usize = 8;

/// The nodes for the unplaced members, and the pods to evict for them.
#[derive(Default)]
struct PreemptionPlan {
    places: HashMap<Key, Candidate>,
    /// Partial groups to evict, with their sizes.
    rivals: Vec<(Key, usize)>,
}

/// Pods that are taken out of the cluster for a trial, under one hold of the lock.
#[derive(Default)]
struct RemovedPods(Vec<(Placed, Vec<Reservation>)>);

impl RemovedPods {
    fn add(&mut self, state: &mut State, pod: &Key) {
        let volumes = state.cluster.view().reservations.get(pod).cloned().unwrap_or_default();
        if state.cluster.placed(pod).is_some() {
            self.0.extend(state.cluster.remove(pod).map(|placed| (placed, volumes)));
        }
    }

    fn restore(self, state: &mut State) {
        self.0.iter().for_each(|(placed, volumes)| state.cluster.assume(&placed.node, &placed.info, volumes));
    }
}

/// Unreserves the members and fails them all. They are nominated together or not at all.
pub(super) fn post_filter(scheduler: &Arc<Scheduler>, state: &mut State, mut gang: Gang) {
    let (first, diagnosis) = (gang.unplaced[0].clone(), &gang.diagnosis);
    let is_error = diagnosis.error.is_some();
    let plan = if is_error || gang.is_vetoed { None } else { plan(scheduler, state, &gang) };
    let (name, size, fitting) = (&gang.key.name, gang.size, gang.size - gang.missing());
    let why = diagnosis.message();
    let mut message = format!(
        "pod group {name:?} needs {size} pods, and only {fitting} would fit; {}: {why}",
        first.key.name
    );
    if plan.is_some() {
        message.push_str(" preemption: waiting for pods to leave the nominated nodes.");
    } else if let Err(cause) = scheduler.budgets() {
        message = format!("{message} {cause}");
    }
    let mut blocking_claim =
        dynamic_resources::blocking_claim(&first, state.cluster.view(), diagnosis).filter(|_| plan.is_none());
    let has_plan = plan.is_some();
    let PreemptionPlan { mut places, rivals } = plan.unwrap_or_default();
    for (pod, reserved) in std::mem::take(&mut gang.reserved) {
        let node = reserved.node.clone();
        undo_reserve(scheduler, state, &pod, reserved);
        if gang.asked_extenders {
            state.requeue_for_released(Some(Placed { node: node.clone(), info: pod.clone() }));
        }
        places.extend(
            has_plan.then(|| (pod.key.clone(), Candidate { node, victims: Vec::new(), violations: 0 })),
        );
        gang.unplaced.push(pod);
    }
    gang.unplaced.retain(|pod| state.queue.is_in_flight(pod));
    // No event marks the end of a timeout, or a change of an extender's result: those retry by back-off.
    if gang.progress.placed == 0 && gang.placeholders.is_empty() && !gang.asked_extenders && !is_error {
        gang.unplaced.iter().for_each(|pod| state.register_hints(pod, &gang.diagnosis));
    }
    let mut failures = Vec::new();
    for pod in gang.unplaced {
        let mut failure = if is_error {
            SchedulingFailure::error(message.clone())
        } else {
            SchedulingFailure::unschedulable(message.clone())
        };
        if let Some(Candidate { node, victims, .. }) = places.remove(&pod.key) {
            (failure.nominated, failure.victims) = (Some(node.to_string()), victims);
        }
        failure.blocking_claim = blocking_claim.take_if(|_| pod.key == first.key);
        state.nominate(failure.nominated.as_deref(), &pod);
        failures.push((pod, failure));
    }
    // So that none of them evicts this group in turn before the watch shows its pods leaving.
    rivals.iter().for_each(|(rival, _)| state.groups.forget_stuck(rival));
    let own = (gang.key, gang.size);
    let pods = failures.iter().map(|(pod, _)| (pod.clone(), Default::default())).collect();
    recovery::spawn_for(scheduler, "failure", pods, |scheduler| async move {
        Box::pin(execute(scheduler, own, rivals, failures)).await
    });
}

fn plan(scheduler: &Scheduler, state: &mut State, gang: &Gang) -> Option<PreemptionPlan> {
    let now = Instant::now();
    let is_overdue = if gang.progress.placed > 0 {
        state.groups.note_stuck(&gang.key, gang.size, now + gang.timeout) <= now
    } else {
        state.groups.forget_stuck(&gang.key);
        false
    };
    let priority = gang.unplaced.iter().map(|pod| pod.priority).min()?;
    let mut rivals = if is_overdue { state.groups.rivals(&gang.key, priority, now) } else { Vec::new() };
    rivals.truncate(MAX_RIVALS);
    let all = Some(&rivals[..]).filter(|all| all.len() > 1);
    let mut choices = [&rivals[..0]].into_iter().chain(rivals.chunks(1)).chain(all);
    choices.find_map(|rivals| {
        Some(PreemptionPlan {
            places: simulate_placement(scheduler, state, gang, rivals)?,
            rivals: rivals.to_vec(),
        })
    })
}

/// Places the missing members as if the rivals and each member's victims had left, and then undoes it all.
fn simulate_placement(
    scheduler: &Scheduler,
    state: &mut State,
    gang: &Gang,
    rivals: &[(Key, usize)],
) -> Option<HashMap<Key, Candidate>> {
    let mut budgets = scheduler.budgets().ok()?;
    let cluster = state.cluster.view();
    let nominated = gang.unplaced.iter().filter_map(|pod| cluster.node(cluster.nomination(pod)?));
    let leaving = nominated.flat_map(|node| &node.pods).filter(|pod| pod.is_terminating);
    let evicted =
        rivals.iter().flat_map(|(rival, _)| state.groups.members(rival)).filter(|pod| occupies_node(pod));
    let gone: Vec<_> = leaving.chain(evicted).map(|pod| pod.key.clone()).collect();
    let (mut removed, mut reserved, mut places) =
        (RemovedPods::default(), Vec::<(_, Reserved)>::new(), HashMap::new());
    gone.iter().for_each(|pod| removed.add(state, pod));
    for (tried, pod) in gang.unplaced.iter().enumerate() {
        let lacking = gang.missing() - places.len();
        if lacking == 0 || lacking > gang.unplaced.len() - tried || gang.is_overdue() {
            break;
        }
        let Some(place) = place_for(scheduler, state, pod, &gang.key, &budgets) else { continue };
        charge_budgets(&mut budgets, &place.victims);
        place.victims.iter().for_each(|victim| removed.add(state, &victim.key));
        // Later members would count on the victims' capacity.
        // Contained here, because the removed pods must be put back.
        let reservation = process::contain(|| scheduler.reserve(state, pod, place.node.clone()));
        let Ok(Some(reservation)) = reservation else { break };
        reserved.push((pod, reservation));
        places.insert(pod.key.clone(), place);
    }
    reserved.into_iter().for_each(|(pod, reservation)| undo_reserve(scheduler, state, pod, reservation));
    removed.restore(state);
    Some(places).filter(|places| places.len() == gang.missing())
}

fn place_for(
    scheduler: &Scheduler,
    state: &State,
    pod: &PodInfo,
    group: &Key,
    budgets: &[Arc<PodDisruptionBudget>],
) -> Option<Candidate> {
    let (framework, cluster) = (scheduler.frameworks.of(pod), state.cluster.view());
    let diagnosis = match schedule_pod(framework, pod, cluster) {
        _ if !state.queue.is_in_flight(pod) => return None,
        ScheduleResult::Place { node } => {
            return Some(Candidate { node, victims: Vec::new(), violations: 0 });
        }
        ScheduleResult::Unschedulable(diagnosis) => {
            Some(diagnosis).filter(|diagnosis| diagnosis.error.is_none())?
        }
    };
    let mut found = candidates(framework, pod, cluster, &diagnosis, budgets).ok()?;
    found.retain(|one| one.victims.iter().all(|victim| group_of(victim).as_ref() != Some(group)));
    // Its earlier victims may not show as leaving yet.
    let own = found.iter().position(|one| Some(&*one.node) == cluster.nomination(pod));
    own.map(|own| found.swap_remove(own)).or_else(|| pick(found))
}

/// Reports the failures, which evicts their victims, once the plan as a whole has passed its checks.
async fn execute(
    scheduler: Arc<Scheduler>,
    own: (Key, usize),
    rivals: Vec<(Key, usize)>,
    mut failures: Vec<(Arc<PodInfo>, SchedulingFailure)>,
) {
    let outcome = match (review_victims(&scheduler, &mut failures).await, failures.first()) {
        (Ok(()), Some((pod, _))) if !rivals.is_empty() => evict_rivals(&scheduler, pod, own, &rivals).await,
        (outcome, _) => outcome,
    };
    for (pod, mut failure) in failures {
        if let Err(why) = &outcome {
            let before = failure.message.split(" preemption: ").next().unwrap_or_default();
            failure = SchedulingFailure::unschedulable(format!("{before} preemption: {why}"));
            let mut state = scheduler.shared.lock();
            if state.queue.is_in_flight(&pod) {
                state.nominate(None, &pod);
            }
        }
        failure::spawn_handler(&scheduler, pod, failure);
    }
}

async fn review_victims(
    scheduler: &Scheduler,
    failures: &mut [(Arc<PodInfo>, SchedulingFailure)],
) -> Result<(), String> {
    for (pod, failure) in failures.iter_mut().filter(|(_, failure)| !failure.victims.is_empty()) {
        let node = failure.nominated.as_deref().unwrap_or_default().into();
        let offered = Candidate { node, victims: failure.victims.clone(), violations: 0 };
        let reviewed = extender_cycle::review_candidates(scheduler, pod, vec![offered]).await?.pop();
        failure.victims = reviewed.ok_or("the extenders accept no candidate.")?.victims;
    }
    Ok(())
}

/// Ends a deadlock between partial groups, if the API server confirms that they all are.
async fn evict_rivals(
    scheduler: &Scheduler,
    pod: &PodInfo,
    own: (Key, usize),
    rivals: &[(Key, usize)],
) -> Result<(), String> {
    let _permit = scheduler.calls.acquire().await;
    let mut victims = Vec::new();
    for (group, size) in [&own].into_iter().chain(rivals) {
        let members = read_members(scheduler, group).await.map_err(|error| error.to_string())?;
        if !is_partial(members.iter(), *size) {
            return Err(format!("pod group {:?} has changed.", group.name));
        }
        victims.extend(members.into_iter().filter(|member| *group != own.0 && occupies_node(member)));
    }
    if victims.iter().any(|victim| victim.owner().is_none()) {
        return Err("a pod to evict has no controller.".to_owned());
    }
    warn!(group = %own.0, pods = victims.len(), "evicting partial pod groups so that another can run");
    let why = format!(
        "its pod group stayed incomplete past its timeout, and pod group {} needs its resources",
        own.0
    );
    for victim in &victims {
        failure::evict(scheduler, victim, pod, &why, format!("Preempted because {why}"))
            .await
            .map_err(|error| error.to_string())?;
    }
    Ok(())
}

async fn read_members(scheduler: &Scheduler, group: &Key) -> Result<Vec<Arc<PodInfo>>, Error> {
    let (target, mut members) = (Target::of::<Pod>().in_namespace(&group.namespace), HashMap::new());
    for label in NAME_LABELS {
        let options = ListOptions { labels: format!("{label}={}", group.name), ..ListOptions::default() };
        for json in scheduler.client.list(&target, &options).await?.items {
            let pod = client::decode_with(&json, |json| {
                PodInfo::decode(json, Detail::Usage).map_err(|error| Error::Protocol(error.to_string()))
            })?;
            if group_of(&pod).as_ref() == Some(group) {
                members.insert(pod.key.clone(), Arc::new(pod));
            }
        }
    }
    Ok(members.into_values().collect())
}

/// Takes one member's victims off the budgets, so that the next member does not count on the same disruptions.
fn charge_budgets(budgets: &mut [Arc<PodDisruptionBudget>], victims: &[Arc<PodInfo>]) {
    for victim in victims {
        for budget in budgets.iter_mut().filter(|budget| budget.namespace() == victim.key.namespace) {
            let selector =
                budget.spec.as_ref().and_then(|spec| Labels::from_object(spec.selector.as_ref()?).ok());
            if selector.is_some_and(|selector| selector.matches(victim.labels()))
                && !is_disrupted(budget, victim)
                && let Some(status) = &mut Arc::make_mut(budget).status
            {
                status.disruptions_allowed =
                    status.disruptions_allowed.map(|allowed| allowed.saturating_sub(1));
            }
        }
    }
}
