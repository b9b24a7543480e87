//! Handles a failed attempt, as upstream's PostFilter stage and `handleSchedulingFailure`: the nomination, the pod's
//! event and condition, and the eviction of victims.

use std::sync::Arc;

use api::Release;
use client::{Error, EventType, PatchKind, Target, WriteOptions};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::state::State;
use super::{Scheduler, recovery};
use crate::devices::extended::is_generated;
use crate::framework::Diagnosis;
use crate::live::Live;
use crate::node::{Detail, PodInfo};
use crate::plugins::dynamic_resources;
use crate::preemption::{Preemption, plan};

/// Bytes of a failure's message, which has a part for each distinct reason of any node.
const MAX_MESSAGE_BYTES: usize = 16 << 10;
/// An unchanged failure gets an event on every so many attempts. A pod is retried at least every five minutes, and an
/// event expires after an hour.
const ATTEMPTS_PER_EVENT: u32 = 6;

/// The outcome of a failed attempt, for the pod's event and condition.
pub(super) struct SchedulingFailure {
    /// The reason of the `PodScheduled` condition.
    reason: &'static str,
    pub(super) message: String,
    /// The nominated node, on which the victims are evicted.
    pub(super) nominated: Option<String>,
    pub(super) victims: Vec<Arc<PodInfo>>,
    /// A resource claim of the pod that must give up its devices.
    pub(super) blocking_claim: Option<Arc<ResourceClaim>>,
    /// Whether the attempt may have written to the pod, which outdates the version that it began with.
    is_pod_stale: bool,
}

impl SchedulingFailure {
    /// A plugin failed.
    pub(super) fn error(message: String) -> Self {
        Self {
            reason: "SchedulerError",
            message,
            nominated: None,
            victims: Vec::new(),
            blocking_claim: None,
            is_pod_stale: false,
        }
    }

    /// The pod could not be bound to the node that was found.
    pub(super) fn of_binding(message: String) -> Self {
        Self { is_pod_stale: true, ..Self::error(message) }
    }

    pub(super) fn unschedulable(message: String) -> Self {
        Self { reason: "Unschedulable", ..Self::error(message) }
    }
}

/// Runs PostFilter: nominates a node if preemption can help, and builds the failure's message.
pub(super) fn post_filter(
    scheduler: &Scheduler,
    state: &mut State,
    pod: &Arc<PodInfo>,
    diagnosis: &Diagnosis,
) -> SchedulingFailure {
    if diagnosis.error.is_some() {
        state.nominate(None, pod);
        return SchedulingFailure::error(diagnosis.message());
    }
    let preemption = scheduler.budgets().map_or_else(Preemption::Ineligible, |budgets| {
        plan(scheduler.frameworks.of(pod), pod, state.cluster.view(), diagnosis, &budgets)
    });
    build(scheduler, state, pod, diagnosis, preemption)
}

/// Builds the failure, and updates nomination and hints, once the outcome of preemption is known.
pub(super) fn build(
    scheduler: &Scheduler,
    state: &mut State,
    pod: &Arc<PodInfo>,
    diagnosis: &Diagnosis,
    preemption: Preemption,
) -> SchedulingFailure {
    let (cluster, mut message) = (state.cluster.view(), diagnosis.message());
    let mut awaited = diagnosis.clone();
    if matches!(preemption, Preemption::NotHelpful(_)) && !diagnosis.plugins.is_empty() {
        awaited.plugins.extend(scheduler.frameworks.of(pod).against_preemption(
            pod,
            &diagnosis.preemptible,
            cluster,
        ));
    }
    let (nominated, victims, text) = match preemption {
        Preemption::Remove { node, victims } => {
            if Release::V1_37.is_reached() {
                message += &format!(
                    " preemption: found a potential placement for pod on node {node}, preempting {} victims",
                    victims.len()
                );
            }
            (Some(node), victims, None)
        }
        Preemption::NotHelpful(text) => (None, Vec::new(), Some(text)),
        Preemption::Ineligible(text) => (cluster.nomination(pod).map(str::to_owned), Vec::new(), Some(text)),
    };
    // While capacity is made for the pod, its devices are of use where they are.
    let blocking_claim =
        dynamic_resources::blocking_claim(pod, cluster, diagnosis).filter(|_| nominated.is_none());
    if let Some(text) = text.filter(|_| diagnosis.nodes > 0) {
        // What upstream's resource-claim plugin has to say of every pod comes first.
        let start = match &blocking_claim {
            _ if diagnosis.ended_early() => "",
            Some(claim) if is_generated(claim) => "deletion of ResourceClaim completed, ",
            Some(_) => "deallocation of ResourceClaim completed, ",
            None if diagnosis.pre_filter_message.is_none()
                && dynamic_resources::applies(pod, &cluster.devices) =>
            {
                "still not schedulable, "
            }
            None => "no new claims to deallocate, ",
        };
        message = format!("{message} {start}{text}").trim_end_matches([',', ' ']).to_owned();
    }
    state.nominate(nominated.as_deref(), pod);
    state.register_hints(pod, &awaited);
    SchedulingFailure { nominated, victims, blocking_claim, ..SchedulingFailure::unschedulable(message) }
}

/// Reports the failure of an in-flight pod in the background, and then queues it again.
pub(super) fn spawn_handler(scheduler: &Arc<Scheduler>, pod: Arc<PodInfo>, failure: SchedulingFailure) {
    recovery::spawn_for(
        scheduler,
        "failure",
        vec![(pod.clone(), Default::default())],
        |scheduler| async move { handle(&scheduler, &pod, failure).await },
    );
}

/// Upstream's `handleSchedulingFailure`: records the event and the condition, evicts the victims, and requeues
/// the pod.
pub(super) async fn handle(scheduler: &Scheduler, pod: &PodInfo, mut failure: SchedulingFailure) {
    failure.message.truncate(failure.message.floor_char_boundary(MAX_MESSAGE_BYTES));
    let message = &failure.message;
    let permit = scheduler.calls.acquire().await;
    debug!(pod = %pod.key, message, "the pod is unschedulable");

    let attempt = scheduler.shared.lock().queue.attempts(&pod.key).map_or(1, |(attempt, _)| attempt);
    let is_repeated = pod.unscheduled().is_some_and(|before| before.message.as_deref() == Some(message));
    if !is_repeated || attempt % ATTEMPTS_PER_EVENT == 1 {
        scheduler.recorder(pod).event(
            pod.reference(),
            EventType::Warning,
            "FailedScheduling",
            message.as_str(),
        );
    }

    let result = || async {
        update_condition(scheduler, pod, &failure).await?;
        let node = failure.nominated.as_deref().unwrap_or_default();
        if !failure.victims.is_empty() {
            scheduler.clear_lower_nominations(pod, node).await;
        }
        // After the condition's update, which proves that the pod is still pending and records the nomination for
        // the next leader.
        for victim in &failure.victims {
            let event = format!("Preempted by pod {} on node {node}", pod.uid);
            evict(scheduler, victim, pod, "preempting to accommodate a higher priority pod", event).await?;
        }
        if let Some(claim) = &failure.blocking_claim {
            let claim = Box::pin(Live::unchanged_since(&scheduler.client, &**claim)).await?;
            Box::pin(scheduler.deallocate(claim, pod)).await?;
        }
        Ok::<_, Error>(())
    };
    // Boxed once it has its permit, since thousands may wait for one.
    let result = Box::pin(result()).await;
    drop(permit);
    let mut state = scheduler.shared.lock();
    if let Err(error) = result {
        if !error.is_not_found() && !error.is_conflict() {
            warn!(pod = %pod.key, %error, "cannot update the pod's condition or preempt for it");
        }
        state.queue.requeue_pod(&pod.key);
    }
    state.queue.add_unschedulable(pod, Instant::now());
}

/// Reports what delays the binding of a pod that stays assumed.
pub(super) async fn report_delay(scheduler: &Scheduler, pod: &PodInfo, node: &str, message: String) {
    scheduler.recorder(pod).event(pod.reference(), EventType::Warning, "FailedScheduling", message.as_str());
    // The binding may still land, so the next leader must reserve the capacity.
    let failure =
        SchedulingFailure { nominated: Some(node.into()), ..SchedulingFailure::of_binding(message) };
    if let Err(error) = update_condition(scheduler, pod, &failure).await {
        debug!(pod = %pod.key, %error, "cannot update the pod's condition");
    }
}

async fn update_condition(
    scheduler: &Scheduler,
    pod: &PodInfo,
    failure: &SchedulingFailure,
) -> Result<(), Error> {
    let live = if failure.is_pod_stale { read_pending(scheduler, pod).await } else { None };
    let pod = live.as_ref().unwrap_or(pod);
    let (message, nominated) = (failure.message.as_str(), failure.nominated.as_deref());
    let (before, generation) = (pod.unscheduled(), pod.generation);
    let is_known = before.is_some_and(|before| {
        before.message.as_deref() == Some(message) && before.observed_generation == generation
    });
    let removes_nothing = failure.victims.is_empty() && failure.blocking_claim.is_none();
    if is_known && removes_nothing && nominated == pod.nominated() {
        return Ok(());
    }
    let since = before.and_then(|before| before.since);
    let condition = json!({
        "type": "PodScheduled", "status": "False", "reason": failure.reason, "message": message,
        "observedGeneration": generation,
        "lastTransitionTime": Time(since.unwrap_or_else(|| whole_seconds(Timestamp::now()))),
    });
    let status = json!({"conditions": [condition], "nominatedNodeName": nominated});
    // With the version: a pod that was bound meanwhile must not be reported as unscheduled.
    let metadata = json!({"uid": pod.uid, "resourceVersion": pod.resource_version()});
    let patch = json!({"metadata": metadata, "status": status});
    patch_status(scheduler, pod, &patch).await
}

/// The live pod, if it can be read and is still unbound.
async fn read_pending(scheduler: &Scheduler, pod: &PodInfo) -> Option<PodInfo> {
    let target = Target::of::<Pod>().in_namespace(&pod.key.namespace).named(&pod.key.name);
    let live = PodInfo::decode(&scheduler.client.get(&target).await.ok()?, Detail::Usage).ok()?;
    (live.uid == pod.uid && live.node.is_none() && !live.is_finished).then_some(live)
}

/// Patches the pod's status without decoding the response.
pub(super) async fn patch_status(scheduler: &Scheduler, pod: &PodInfo, patch: &Value) -> Result<(), Error> {
    let target = Target::of::<Pod>().in_namespace(&pod.key.namespace).named(&pod.key.name).sub("status");
    scheduler
        .client
        .patch(&target, PatchKind::Strategic, patch.to_string().into(), &WriteOptions::default())
        .await
        .map(drop)
}

/// Preempts `victim` for `pod`, with its grace period. `why` is for the victim's condition.
pub(super) async fn evict(
    scheduler: &Scheduler,
    victim: &PodInfo,
    pod: &PodInfo,
    why: &str,
    event: String,
) -> Result<(), Error> {
    if victim.is_terminating {
        return Ok(());
    }
    let condition = json!({"metadata": {"uid": victim.uid}, "status": {"conditions": [{
        "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
        "message": format!("{}: {why}", pod.signature().scheduler),
        "observedGeneration": victim.generation,
        "lastTransitionTime": Time(whole_seconds(Timestamp::now())),
    }]}});
    let gone = match patch_status(scheduler, victim, &condition).await {
        Ok(()) => scheduler.pods.delete(&victim.key, &victim.uid).await,
        Err(error) => Err(error),
    };
    match gone {
        Ok(()) => {
            scheduler.recorder(pod).event(victim.reference(), EventType::Normal, "Preempted", event);
        }
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

pub(super) fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}
