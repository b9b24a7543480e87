//! The Permit stage of a pod group: no member is bound before the volumes and devices of all are ready.

use std::pin::pin;
use std::sync::{Arc, OnceLock};

use futures_util::future::join_all;

use super::Gang;
use crate::node::PodInfo;
use crate::run::failure::{self, SchedulingFailure};
use crate::run::state::State;
use crate::run::{Scheduler, recovery};

/// Binds the reserved members, at once if none has anything to wait for.
pub(super) fn start(scheduler: &Arc<Scheduler>, state: &mut State, mut gang: Gang) {
    if !gang.reserved.iter().any(|(_, reserved)| reserved.has_claims()) {
        return gang
            .reserved
            .into_iter()
            .for_each(|(pod, reserved)| scheduler.start_binding(state, pod, reserved));
    }
    for (pod, reserved) in &mut gang.reserved {
        state.requeue_for_freed(reserved.nomination.take().filter(|kept| kept.node != reserved.node));
        state.at_permit.insert(pod.uid.clone());
    }
    let pods = gang.reserved.iter().map(|(pod, reserved)| (pod.clone(), reserved.devices.clone())).collect();
    recovery::spawn_for(scheduler, "permit", pods, |scheduler| async move {
        Box::pin(await_permit(scheduler, gang)).await
    });
}

async fn await_permit(scheduler: Arc<Scheduler>, gang: Gang) {
    let failure = pre_bind_all(&scheduler, &gang).await;
    let mut state = scheduler.shared.lock();
    // One that an earlier leader has bound meanwhile is placed all the same.
    let is_placed =
        |pod: &PodInfo| state.cluster.placed(&pod.key).is_some_and(|placed| placed.info.uid == pod.uid);
    let gone = gang.reserved.iter().find(|(pod, _)| !is_placed(pod));
    let failure = failure.or_else(|| gone.map(|(pod, _)| format!("{} was deleted", pod.key.name)));
    for (pod, reserved) in gang.reserved {
        state.at_permit.remove(&pod.uid);
        let (attempts, pods) = (state.queue.attempts(&pod.key), vec![(pod.clone(), Default::default())]);
        let Some(failure) = &failure else {
            recovery::spawn_for(&scheduler, "bind", pods, |scheduler| async move {
                scheduler.send_binding(pod, reserved, attempts).await
            });
            continue;
        };
        state.forget_assumed(&pod);
        let failure =
            SchedulingFailure::of_binding(format!("pod group {:?} starts over: {failure}", gang.key.name));
        if state.queue.is_in_flight(&pod) && !scheduler.drain.is_draining() {
            recovery::spawn_for(&scheduler, "failure", pods, |scheduler| async move {
                scheduler.unreserve(&pod, &reserved.devices).await;
                failure::handle(&scheduler, &pod, failure).await;
            });
        }
    }
}

/// The first failure, if any. It takes all members back, which ends their waiting; a write is never cut short.
async fn pre_bind_all(scheduler: &Arc<Scheduler>, gang: &Gang) -> Option<String> {
    let failure = OnceLock::new();
    let fail = |message: String| {
        if failure.set(message).is_ok() {
            let mut state = scheduler.shared.lock();
            gang.reserved.iter().for_each(|(pod, _)| _ = state.forget_assumed(pod));
        }
    };
    let pre_bind = |index: usize| {
        let ((pod, reserved), fail) = (&gang.reserved[index], &fail);
        async move {
            if let Err(message) =
                scheduler.pre_bind(pod, &reserved.node, &reserved.volumes, &reserved.devices).await
            {
                fail(format!("{}: {message}", pod.key.name));
            }
        }
    };
    let mut prepared = pin!(join_all((0..gang.reserved.len()).map(pre_bind)));
    if tokio::time::timeout(gang.timeout, &mut prepared).await.is_err() {
        fail(format!("its volumes and devices were not ready within {}s", gang.timeout.as_secs()));
        prepared.await;
    }
    failure.get().cloned()
}
