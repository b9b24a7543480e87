//! Contains a panic or a stall in an attempt, and a panic in a task that calls the API server: gives back what it held, and fails its pods.

use std::sync::Arc;

use client::Object;
use process::ObjectFailure;

use super::Scheduler;
use super::failure::{self, SchedulingFailure};
use super::state::{AttemptResources, State};
use crate::node::PodInfo;
use crate::plugins::dynamic_resources::Plan;

/// Recovers from an attempt without a result: fails all pods that it had taken from the queue.
pub(super) fn recover(
    scheduler: &Arc<Scheduler>,
    state: &mut State,
    pod: Arc<PodInfo>,
    cause: ObjectFailure,
) {
    if cause != ObjectFailure::Quarantined {
        state.cluster.rebuild();
    }
    let AttemptResources { siblings, placeholders, devices } = std::mem::take(&mut state.attempt_resources);
    for placeholder in placeholders {
        state.cluster.remove(&placeholder);
    }
    release_devices(scheduler, &devices);
    for pod in siblings.into_iter().chain([pod]) {
        fail(scheduler, state, pod, cause);
    }
}

/// Spawns the calls to the API server for pods that stay taken until those are done.
pub(super) fn spawn_for<F: Future<Output = ()> + Send + 'static>(
    scheduler: &Arc<Scheduler>,
    name: &'static str,
    pods: Vec<(Arc<PodInfo>, Plan)>,
    task: impl FnOnce(Arc<Scheduler>) -> F,
) {
    let (task, drain, scheduler) =
        (process::contained(task(scheduler.clone())), &scheduler.drain, scheduler.clone());
    drain.spawn(name, async move {
        let Err(panicked) = task.await else { return };
        pods.iter().for_each(|(_, devices)| release_devices(&scheduler, devices));
        let mut state = scheduler.shared.lock();
        state.cluster.rebuild();
        for (pod, _) in pods {
            // Not by `failure::spawn_handler`, which may be what has panicked.
            scheduler.recorder(&pod).event(
                pod.reference(),
                client::EventType::Warning,
                "FailedScheduling",
                panicked.to_string(),
            );
            state.at_permit.remove(&pod.uid);
            state.forget_assumed(&pod);
            state.queue.add_unschedulable(&pod, tokio::time::Instant::now());
        }
    });
}

fn fail(scheduler: &Arc<Scheduler>, state: &mut State, pod: Arc<PodInfo>, cause: ObjectFailure) {
    state.forget_assumed(&pod);
    if state.queue.is_in_flight(&pod) {
        failure::spawn_handler(scheduler, pod, SchedulingFailure::error(cause.to_string()));
    }
}

/// Releases the plan's devices once the API server shows that no write of them was stored.
fn release_devices(scheduler: &Arc<Scheduler>, devices: &Plan) {
    for reservation in &devices.claims {
        if let Some(allocation) = &reservation.allocation {
            let written = crate::devices::ClaimVersion::over(&reservation.claim);
            scheduler.finish_allocation(reservation.claim.key(), allocation.clone(), Some(written));
        }
    }
}
