//! Notices what happens in the runtime without our doing: by its events where it has them, and by
//! looking at short intervals.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use client::{Cache, Object};
use futures_util::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use process::Drain;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::{Pods, leftovers};
use crate::cri::RuntimeError;
use crate::cri::message::{
    Container, ContainerState, ListContainersRequest, ListPodSandboxRequest, PodSandbox, PodSandboxState,
};
use crate::identity::POD_UID;
use crate::metrics;
use crate::spec::Wish;

const INTERVAL: Duration = Duration::from_secs(1);
/// Looks between sweeps for leftovers; the first look sweeps.
const SWEEP: u32 = 300;
const RECONNECT: Duration = Duration::from_secs(1);

/// States of sandboxes and containers, by their ids, with the pod they belong to.
type States = HashMap<String, (String, i32)>;

/// Wakes the workers of pods whose containers have changed. Has pods removed that are not ours to run
/// any more, as soon as `bound` tells which are. Runs until the drain.
pub(crate) async fn relist(pods: Pods, bound: Cache<Pod>, drain: Drain) {
    drain.spawn_until_drain("runtime events", follow(pods.clone()));
    let mut known = States::new();
    let (mut round, mut previous) = (0_u32, None);
    let mut timer = tokio::time::interval(INTERVAL);
    timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        let told = bound.synced().now_or_never().is_some();
        // The worker of a pod that we have just heard of may be a moment away.
        let is_ours = |uid: &str| {
            pods.spares(uid) || pods.knows(uid) || bound.list().iter().any(|pod| pod.uid() == uid)
        };
        let began = Instant::now();
        if let Some(previous) = previous.replace(began) {
            metrics::RELIST_INTERVAL.observe(began.duration_since(previous).as_secs_f64());
        }
        let found = states(&pods).await;
        metrics::RELIST_SECONDS.observe(began.elapsed().as_secs_f64());
        match found {
            Ok(now) => {
                for uid in changed(&known, &now) {
                    pods.wake(uid);
                }
                let running: HashSet<_> = now.values().map(|(uid, _)| uid).collect();
                // A stranger has no place here; it may have been deleted while we were away.
                for uid in running.iter().filter(|uid| told && !is_ours(uid)) {
                    info!(uid, "found a pod that is not to run here");
                    pods.wish(uid, Wish::Remove(None));
                }
                if told && round.is_multiple_of(SWEEP) {
                    let gone = leftovers::find(&pods.shared);
                    for uid in &gone {
                        if !running.contains(uid) && !is_ours(uid) {
                            pods.wish(uid, Wish::Remove(None));
                        }
                    }
                }
                round += u32::from(told);
                known = now;
            }
            Err(error) => warn!(%error, "cannot look at the runtime"),
        }
    }
}

async fn states(pods: &Pods) -> Result<States, RuntimeError> {
    let runtime = &pods.shared.runtime;
    let sandboxes = runtime.list_pod_sandbox(ListPodSandboxRequest::default());
    let containers = runtime.list_containers(ListContainersRequest::default());
    let (sandboxes, containers) = tokio::try_join!(sandboxes, containers)?;
    count(&sandboxes.items, &containers.containers);
    let sandboxes = sandboxes.items.into_iter().map(|one| (one.id, one.labels, one.state));
    let containers = containers.containers.into_iter().map(|one| (one.id, one.labels, one.state));
    // What has no such label was not made by a kubelet.
    let uid = |mut labels: HashMap<_, _>| labels.remove(POD_UID).filter(|uid: &String| !uid.is_empty());
    let all = sandboxes.chain(containers);
    Ok(all.filter_map(|(id, labels, state)| Some((id, (uid(labels)?, state)))).collect())
}

fn count(sandboxes: &[PodSandbox], containers: &[Container]) {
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

/// Uids of the pods of which something is new, different or gone.
fn changed<'a>(before: &'a States, now: &'a States) -> HashSet<&'a String> {
    let fresh = now.iter().filter(|(id, state)| before.get(*id) != Some(state));
    let gone = before.iter().filter(|(id, _)| !now.contains_key(*id));
    fresh.chain(gone).map(|(_, (uid, _))| uid).collect()
}

/// Follows the runtime's events for as long as it has any.
async fn follow(pods: Pods) {
    loop {
        match pods.shared.runtime.events().await {
            Ok(mut events) => {
                while let Some(Ok(event)) = events.next().await {
                    let sandbox = event.pod_sandbox_status.unwrap_or_default();
                    if let Some(uid) = sandbox.metadata.map(|metadata| metadata.uid) {
                        pods.wake(&uid);
                    }
                }
            }
            Err(error) if error.is_unimplemented() => return debug!("the runtime tells no events"),
            Err(error) => debug!(%error, "no events from the runtime"),
        }
        tokio::time::sleep(RECONNECT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_looked_at_when_anything_of_it_changes() {
        let states = |list: &[(&str, &str, i32)]| -> States {
            list.iter().map(|(id, uid, state)| ((*id).to_owned(), ((*uid).to_owned(), *state))).collect()
        };
        let before = states(&[("a", "1", 0), ("b", "2", 1), ("c", "3", 1)]);
        let now = states(&[("a", "1", 0), ("b", "2", 2), ("d", "4", 0)]);
        let mut changed: Vec<_> = changed(&before, &now).into_iter().cloned().collect();
        changed.sort();
        assert_eq!(changed, ["2", "3", "4"]);
    }
}
