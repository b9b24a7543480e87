//! The PLEG (pod lifecycle event generator): detects container changes by CRI events and by relisting.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use client::{Cache, Object};
use futures_util::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use process::{Backoff, Drain};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::{PodWorkers, orphans};
use crate::cri::labels::POD_UID;
use crate::cri::message::{
    Container, ContainerState, ListContainersRequest, ListPodSandboxRequest, PodSandbox, PodSandboxState,
};
use crate::cri::{CriResult, Runtime};
use crate::metrics;

const INTERVAL: Duration = Duration::from_secs(1);
/// Orphaned files are swept on the first relist, and then once in this many.
const ORPHAN_SWEEP_ROUNDS: u32 = 300;
/// The delay grows while streams end without an event or an error, as CRI-O's do without `enable_pod_events`.
const RECONNECT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// States of sandboxes and containers, by their ids, with the pod they belong to.
type States = HashMap<String, (String, i32)>;

/// Relists until the drain, and wakes the workers of pods whose containers have changed. Once `bound` has synced,
/// it also has orphaned pods removed.
pub(crate) async fn run(pods: PodWorkers, bound: Cache<Pod>, drain: Drain) {
    let woken = pods.clone();
    drain.spawn_until_drain("runtime events", async move {
        watch_events(&*woken.shared.runtime, |uid| _ = woken.wake(uid)).await;
    });
    let mut known = States::new();
    let (mut round, mut previous) = (0_u32, None);
    let mut timer = tokio::time::interval(INTERVAL);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        pods.shared.node.heartbeat.beat();
        let is_synced = bound.synced().now_or_never().is_some();
        // A pod in the cache may not have its worker yet.
        let is_desired = |uid: &str| {
            pods.keeps_orphan(uid) || pods.has_worker(uid) || bound.list().iter().any(|pod| pod.uid() == uid)
        };
        let start_time = Instant::now();
        if let Some(previous) = previous.replace(start_time) {
            metrics::RELIST_INTERVAL.observe(start_time.duration_since(previous).as_secs_f64());
        }
        let found = list_states(&pods).await;
        metrics::RELIST_SECONDS.observe(start_time.elapsed().as_secs_f64());
        match found {
            Ok(now) => {
                for uid in changed_pods(&known, &now) {
                    pods.wake(uid);
                }
                let running: HashSet<_> = now.values().map(|(uid, _)| uid).collect();
                // The pod may have been deleted while the kubelet was down.
                for uid in running.iter().filter(|uid| is_synced && !is_desired(uid)) {
                    info!(uid, "removing an orphaned pod");
                    pods.remove_orphan(uid);
                }
                if is_synced && round.is_multiple_of(ORPHAN_SWEEP_ROUNDS) {
                    for uid in orphans::find(&pods.shared, |uid| running.contains(uid) || is_desired(uid)) {
                        pods.remove_orphan(&uid);
                    }
                }
                round += u32::from(is_synced);
                known = now;
            }
            Err(error) => warn!(%error, "PLEG relist failed"),
        }
    }
}

async fn list_states(pods: &PodWorkers) -> CriResult<States> {
    let runtime = &pods.shared.runtime;
    let sandboxes = runtime.list_pod_sandbox(ListPodSandboxRequest::default());
    let containers = runtime.list_containers(ListContainersRequest::default());
    let (sandboxes, containers) = tokio::try_join!(sandboxes, containers)?;
    update_metrics(&sandboxes.items, &containers.containers);
    let sandboxes = sandboxes.items.into_iter().map(|one| (one.id, one.labels, one.state));
    let containers = containers.containers.into_iter().map(|one| (one.id, one.labels, one.state));
    // An item without the UID label was not created by a kubelet.
    let uid = |mut labels: HashMap<_, _>| labels.remove(POD_UID).filter(|uid: &String| !uid.is_empty());
    let all = sandboxes.chain(containers);
    Ok(all.filter_map(|(id, labels, state)| Some((id, (uid(labels)?, state)))).collect())
}

fn update_metrics(sandboxes: &[PodSandbox], containers: &[Container]) {
    let running = sandboxes.iter().filter(|one| one.state == PodSandboxState::SandboxReady as i32).count();
    metrics::RUNNING_PODS.set(i64::try_from(running).unwrap_or(i64::MAX));
    for (state, name) in [
        (ContainerState::ContainerCreated, "created"),
        (ContainerState::ContainerRunning, "running"),
        (ContainerState::ContainerExited, "exited"),
        (ContainerState::ContainerUnknown, "unknown"),
    ] {
        let count = containers.iter().filter(|one| one.state == state as i32).count();
        metrics::CONTAINERS.with_label_values(&[name]).set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// The UIDs of the pods with a sandbox or container that was added, changed or removed.
fn changed_pods<'a>(before: &'a States, now: &'a States) -> HashSet<&'a String> {
    let fresh = now.iter().filter(|(id, state)| before.get(*id) != Some(state));
    let removed = before.iter().filter(|(id, _)| !now.contains_key(*id));
    fresh.chain(removed).map(|(_, (uid, _))| uid).collect()
}

/// Wakes workers on the runtime's container events, if it has any (upstream's Evented PLEG).
async fn watch_events(runtime: &dyn Runtime, wake: impl Fn(&str)) {
    let mut delay = RECONNECT.initial;
    loop {
        let watch = async {
            let (mut events, mut is_empty) = (runtime.events().await?, true);
            while let Some(event) = events.next().await {
                is_empty = false;
                if let Some(metadata) = event?.pod_sandbox_status.and_then(|sandbox| sandbox.metadata) {
                    wake(&metadata.uid);
                }
            }
            CriResult::Ok(is_empty)
        };
        delay = match watch.await {
            Ok(true) => RECONNECT.next(delay),
            Ok(false) => RECONNECT.initial,
            Err(error) if error.is_unimplemented() => {
                return debug!("the runtime does not support container events; relisting only");
            }
            Err(error) => {
                debug!(%error, "cannot watch container events; retrying");
                RECONNECT.initial
            }
        };
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_synced_when_any_of_its_containers_changes() {
        let list_states = |list: &[(&str, &str, i32)]| -> States {
            list.iter().map(|(id, uid, state)| ((*id).to_owned(), ((*uid).to_owned(), *state))).collect()
        };
        let before = list_states(&[("a", "1", 0), ("b", "2", 1), ("c", "3", 1)]);
        let now = list_states(&[("a", "1", 0), ("b", "2", 2), ("d", "4", 0)]);
        let mut changed: Vec<_> = changed_pods(&before, &now).into_iter().cloned().collect();
        changed.sort();
        assert_eq!(changed, ["2", "3", "4"]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_stream_that_ends_at_once_is_reopened_ever_more_rarely() {
        #[derive(Default)]
        struct WithoutEvents(parking_lot::Mutex<u32>);
        impl Runtime for WithoutEvents {
            fn events(&self) -> crate::cri::CriFuture<'_, crate::cri::Events> {
                *self.0.lock() += 1;
                Box::pin(async { Ok(futures_util::stream::empty().boxed()) })
            }
        }
        let runtime = WithoutEvents::default();
        _ = tokio::time::timeout(Duration::from_secs(600), watch_events(&runtime, |_| {})).await;
        assert_eq!(*runtime.0.lock(), 9, "after 0, 2, 6, 14, 30, 62, 126, 254 and 510 s");
    }
}
