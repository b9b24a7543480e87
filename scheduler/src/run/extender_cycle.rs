//! The scheduling cycle of a pod that extenders decide about. The lock is not held while they are called, so their
//! choice is checked again.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Raw, Target};
use futures_util::{StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use process::error_chain;
use tokio::time::Instant;

use super::Scheduler;
use super::binding_cycle::Reserved;
use super::failure::{self, SchedulingFailure};
use super::state::State;
use crate::extenders::{Node, Victims};
use crate::framework::{Attempt, Diagnosis, Filters, Status, rank};
use crate::metrics;
use crate::node::PodInfo;
use crate::preemption::{Candidate, Preemption, candidates, pick};

/// Victims that are read at once for an extender that takes whole pods.
const MAX_CONCURRENT_READS: usize = 16;

/// Why an attempt with extenders reserved no node.
pub(super) enum ExtenderFailure {
    /// The plugins accept no node that the extenders accept, who gave these reasons.
    Unschedulable(BTreeMap<String, usize>),
    /// The node or the pod changed while the extenders were called.
    Outdated,
    Failed(String),
}

pub(super) async fn attempt(scheduler: &Arc<Scheduler>, pod: Arc<PodInfo>) {
    let started_at = Instant::now();
    let (result, failure) = match reserve(scheduler, &pod).await {
        Ok(reserved) => {
            scheduler.start_binding(&mut scheduler.shared.lock(), pod.clone(), reserved);
            ("scheduled", None)
        }
        Err(ExtenderFailure::Outdated) => {
            return scheduler.shared.lock().queue.add_unschedulable(&pod, Instant::now());
        }
        Err(ExtenderFailure::Failed(message)) => ("error", Some(SchedulingFailure::error(message))),
        Err(ExtenderFailure::Unschedulable(reasons)) => {
            ("unschedulable", post_filter(scheduler, &pod, reasons).await)
        }
    };
    metrics::record_attempt(result, &pod.signature().scheduler, started_at.elapsed());
    if let Some(failure) = failure {
        failure::spawn_handler(scheduler, pod, failure);
    }
}

/// Reserves the best node that plugins and extenders accept.
pub(super) async fn reserve(scheduler: &Scheduler, pod: &Arc<PodInfo>) -> Result<Reserved, ExtenderFailure> {
    let mut chosen = select_node(scheduler, pod).await;
    if matches!(&chosen, Err(ExtenderFailure::Unschedulable(reasons)) if !reasons.is_empty())
        && drop_fitting_nomination(scheduler, pod)
    {
        chosen = select_node(scheduler, pod).await;
    }
    let (name, mut state) = (chosen?, scheduler.shared.lock());
    let still_fits = state.queue.is_in_flight(pod) && scheduler.fits(&state, pod, &name);
    still_fits.then(|| scheduler.reserve(&mut state, pod, name)).flatten().ok_or(ExtenderFailure::Outdated)
}

/// While its nominated node fits, a pod is offered no other.
fn drop_fitting_nomination(scheduler: &Scheduler, pod: &Arc<PodInfo>) -> bool {
    let mut state = scheduler.shared.lock();
    let fits = state.cluster.view().nomination(pod).is_some_and(|node| scheduler.fits(&state, pod, node));
    if fits {
        state.nominate(None, pod);
    }
    fits
}

async fn select_node(scheduler: &Scheduler, pod: &PodInfo) -> Result<Arc<str>, ExtenderFailure> {
    let ranked: Vec<_> = {
        let state = scheduler.shared.lock();
        let ranked = rank(scheduler.frameworks.of(pod), pod, state.cluster.view());
        let ranked = ranked.map_err(|diagnosis| {
            diagnosis.error.map_or(ExtenderFailure::Unschedulable(BTreeMap::new()), ExtenderFailure::Failed)
        })?;
        ranked.into_iter().map(|(node, score)| (node.properties.clone(), score)).collect()
    };
    let mut nodes: Vec<_> = ranked
        .iter()
        .map(|(node, score)| Node { name: &node.name, json: node.json(), score: *score })
        .collect();
    let extenders = scheduler.extenders_of(pod);
    let reasons = extenders.filter(pod.json(), &mut nodes).await;
    let reasons = reasons.map_err(|error| ExtenderFailure::Failed(error_chain(&error)))?;
    if nodes.len() > 1 {
        extenders.prioritize(pod.json(), &mut nodes).await;
    }
    let best = nodes.iter().max_by_key(|node| (node.score, rand::random::<u32>()));
    best.map(|node| node.name.into()).ok_or(ExtenderFailure::Unschedulable(reasons))
}

/// The plugins' reasons for each node now, beside the extenders'. `None` if a node has come to fit that no
/// extender has seen.
pub(super) fn diagnose(
    scheduler: &Scheduler,
    state: &State,
    pod: &PodInfo,
    reasons: BTreeMap<String, usize>,
) -> Option<Diagnosis> {
    let (framework, cluster) = (scheduler.frameworks.of(pod), state.cluster.view());
    if reasons.is_empty() {
        return rank(framework, pod, cluster).err().map(|diagnosis| *diagnosis);
    }
    let attempt = match Attempt::pre_filter(framework, pod, cluster) {
        Ok(attempt) => attempt,
        Err(diagnosis) => return Some(*diagnosis),
    };
    // With no plugins in the diagnosis, the pod is retried after its back-off: no event shows that an extender's
    // result changed.
    let mut diagnosis = Diagnosis { nodes: cluster.nodes.len(), ..Diagnosis::default() };
    diagnosis.reasons.extend(reasons.into_iter().map(|(reason, count)| (reason.into(), count)));
    for node in cluster.nodes.iter().take_while(|_| attempt.check_time().is_ok()) {
        let Some((_, status)) = attempt.run_filters(node, Filters::All) else { continue };
        status.reasons().into_iter().for_each(|reason| *diagnosis.reasons.entry(reason).or_default() += 1);
        diagnosis.preemptible.extend(
            matches!(status, Status::Unschedulable { is_resolvable: true, .. }).then_some(node.index),
        );
    }
    Some(diagnosis)
}

/// Runs preemption with the extenders' review. `None` if the pod is already back in the queue.
async fn post_filter(
    scheduler: &Scheduler,
    pod: &Arc<PodInfo>,
    reasons: BTreeMap<String, usize>,
) -> Option<SchedulingFailure> {
    let (mut diagnosis, found) = {
        let mut state = scheduler.shared.lock();
        let Some(diagnosis) =
            diagnose(scheduler, &state, pod, reasons).filter(|_| state.queue.is_in_flight(pod))
        else {
            state.queue.add_unschedulable(pod, Instant::now());
            return None;
        };
        let (framework, budgets) =
            (scheduler.frameworks.of(pod), scheduler.budgets().map_err(Preemption::Ineligible));
        match budgets
            .and_then(|budgets| candidates(framework, pod, state.cluster.view(), &diagnosis, &budgets))
        {
            Ok(found) => (diagnosis, found),
            Err(none) => return Some(failure::build(scheduler, &mut state, pod, &diagnosis, none)),
        }
    };
    let preemption = match review_candidates(scheduler, pod, found).await.map(pick) {
        Ok(Some(Candidate { node, victims, .. })) => Preemption::Remove { node: node.to_string(), victims },
        Ok(None) => Preemption::NotHelpful("preemption: the extenders accept no candidate.".to_owned()),
        Err(message) => Preemption::NotHelpful(format!("preemption: {message}")),
    };
    // Events were missed while the extenders were called.
    diagnosis.plugins.clear();
    let mut state = scheduler.shared.lock();
    state.queue.is_in_flight(pod).then(|| failure::build(scheduler, &mut state, pod, &diagnosis, preemption))
}

/// The candidates as the extenders leave them. A victim that they add must be on the node, and less important.
pub(super) async fn review_candidates(
    scheduler: &Scheduler,
    pod: &PodInfo,
    found: Vec<Candidate>,
) -> Result<Vec<Candidate>, String> {
    let extenders = scheduler.extenders_of(pod);
    if !extenders.reviews() {
        return Ok(found);
    }
    let pods =
        if extenders.needs_victims() { read_victims(scheduler, &found).await? } else { BTreeMap::new() };
    let offered = found.iter().map(|Candidate { node, victims, violations }| Victims {
        node: node.to_string(),
        uids: victims.iter().map(|victim| victim.uid.to_string()).collect(),
        violations: *violations,
    });
    let reviewed =
        extenders.preempt(pod.json(), offered.collect(), &pods).await.map_err(|error| error_chain(&error))?;
    let state = scheduler.shared.lock();
    let candidate = |Victims { node, uids, violations }| {
        let lower = state.cluster.view().node(&node).map_or(&[][..], |node| node.below(pod.priority));
        if let Some(uid) = uids.iter().find(|uid| !lower.iter().any(|other| *other.uid == ***uid)) {
            return Err(format!(
                "an extender names the victim {uid:.64}, which is no pod of lower priority on node {node}"
            ));
        }
        let victims =
            lower.iter().filter(|other| uids.iter().any(|uid| **uid == *other.uid)).cloned().collect();
        Ok(Candidate { node: node.into(), victims, violations })
    };
    reviewed.into_iter().map(candidate).collect()
}

/// Reads the victims from the API server: the cache does not keep bound pods whole.
async fn read_victims(scheduler: &Scheduler, found: &[Candidate]) -> Result<BTreeMap<String, Raw>, String> {
    let read = |victim: Arc<PodInfo>| async move {
        let target = Target::of::<Pod>().in_namespace(&victim.key.namespace).named(&victim.key.name);
        (scheduler.client.get(&target).await, victim)
    };
    let reads: Vec<_> = found.iter().flat_map(|one| &one.victims).cloned().map(read).collect();
    let (mut responses, mut pods) =
        (stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS), BTreeMap::new());
    while let Some((response, victim)) = responses.next().await {
        match response {
            Ok(json) => drop(pods.insert(victim.uid.to_string(), json)),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(format!("cannot read the victim {}: {error}", victim.key)),
        }
    }
    Ok(pods)
}
