//! ReplicaSets and ReplicationControllers: keeps the desired number of pods of a template. Upstream:
//! `ReplicaSetController` (`syncReplicaSet`).
//!
//! Reads the owner, its pods, and the pods of its sibling ReplicaSets (where to scale down first).

mod kinds;
mod pacing;
mod plan;
pub(super) mod rank;
mod status;

use std::sync::Arc;
use std::time::Duration;

use client::{Change, Error, Index, Key, Next, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ReplicationController;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::kinds::{Desired, PodReplicator};
use self::pacing::Pacer;
use self::plan::Scale;
use crate::caches::Caches;
use crate::context::Context;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};
use crate::{batch, controller_ref, live, pod_control, pods, selection, unknown_fields};

/// A sync mostly waits for the API server, which commits concurrent writes together.
const WORKERS: usize = 16;
/// Pods that turn ready within this time share one write of the status, unless the last one ends the wait.
const READY_BATCH: Duration = Duration::from_millis(500);

pub(super) fn register(setup: &mut Setup) {
    run(setup, Some(setup.caches.replica_sets_by_owner.clone()));
}

pub(super) fn register_replication_controllers(setup: &mut Setup) {
    run::<ReplicationController>(setup, None);
}

/// A queue that gets an owner when it or one of its pods changes.
fn watch<O: PodReplicator>(setup: &mut Setup) -> WorkQueue<Key> {
    let queue = WorkQueue::new();
    setup.watch(&queue, |change: &Change<O>, queue, Caches { pods_by_owner: by_owner, .. }| {
        let intent = |owner: &Arc<O>| (owner.metadata().generation, owner.is_terminating());
        // A new status is mostly our own write.
        let is_status = change.old.as_ref().map(intent) == change.new.as_ref().map(intent);
        let owner = change.object();
        if is_status {
            queue.add_after(owner.key(), READY_BATCH.max(batch::delay(by_owner.count(owner.uid()))));
        } else {
            queue.add(owner.key());
        }
    });
    let by_selector =
        O::cache(&setup.caches).index_many(|it| selection::by_selector(it.namespace(), it.required()));
    setup.watch(&queue, move |change: &Change<Pod>, queue, Caches { pods_by_owner: by_owner, .. }| {
        if change.old.as_deref().map(status_inputs) == change.new.as_deref().map(status_inputs) {
            return;
        }
        for (key, owner) in
            controller_ref::owners(change, O::KIND).filter(|(_, it)| it.api_version == O::API_VERSION)
        {
            batch::add_after(
                queue,
                key,
                delay(change, by_owner.count(&owner.uid), || by_owner.get(&owner.uid)),
            );
        }
        adopters(change, &by_selector).into_iter().for_each(|key| queue.add(key));
    });
    queue
}

/// Everything about a pod that its owner's count and status depend on.
fn status_inputs(pod: &Pod) -> impl PartialEq + '_ {
    (
        pod.uid(),
        &pod.labels,
        &pod.owners,
        pod.is_terminating(),
        pods::is_finished(pod),
        pods::ready_since(pod),
    )
}

/// How long the owner of `size` pods may wait before it acts on a change of one.
fn delay(change: &Change<Pod>, size: usize, pods: impl FnOnce() -> Vec<Arc<Pod>>) -> Duration {
    let delay = batch::delay(size);
    let (Some(old), Some(new)) = (&change.old, &change.new) else { return delay };
    let stays = pods::is_active(new) && old.labels == new.labels && old.owners == new.owners;
    let is_starting = |pod: &Arc<Pod>| pods::is_active(pod) && !pods::is_ready(pod);
    // A large owner's pods are not read for each event.
    let more_follow = || !delay.is_zero() || pods().iter().any(is_starting);
    if stays && pods::is_ready(new) && more_follow() { delay.max(READY_BATCH) } else { delay }
}

/// The owners that might adopt a changed pod, if it is an orphan.
fn adopters<O: PodReplicator>(change: &Change<Pod>, by_selector: &Index<O>) -> Vec<Key> {
    let orphan = change.new.as_ref().filter(|pod| pod.controller().is_none() && !pod.is_terminating());
    let Some(orphan) = orphan else { return Vec::new() };
    let owners = selection::candidates(by_selector, orphan.namespace(), &orphan.labels);
    owners.iter().filter(|owner| owner.may_select(&orphan.labels)).map(|owner| owner.key()).collect()
}

fn run<O: PodReplicator>(setup: &mut Setup, siblings: Option<Index<O>>) {
    let (queue, controller) = (
        watch::<O>(setup),
        Controller { ctx: setup.context(O::COMPONENT), siblings, pacer: Mutex::default() },
    );
    setup.workers(O::COMPONENT, WORKERS, &queue).skip_templates().sync_objects(controller, Controller::sync);
}

struct Controller<O> {
    ctx: Context,
    /// Owners by the UID of their own owner, if their kind has any.
    siblings: Option<Index<O>>,
    pacer: Mutex<Pacer>,
}

impl<O: PodReplicator> Controller<O> {
    async fn sync(self: Arc<Self>, owner: Arc<O>) -> Result<Next, SyncError> {
        // Validation rejects malformed selectors, and a retry would not help.
        let Ok(desired) = owner.desired() else { return Ok(Next::Wait) };
        pod_control::confirm_creations(&self.ctx, &*owner, &desired.selector).await?;
        let mut candidates = self.ctx.caches.pods_of(&*owner);
        let is_terminating_pod =
            |pod: &&Arc<Pod>| pod.is_terminating() && !pods::is_finished(pod) && desired.selects(pod);
        let terminating = candidates.iter().filter(is_terminating_pod).count();
        candidates.extend(selection::select(
            &self.ctx.caches.orphan_pods,
            owner.namespace(),
            &desired.selector,
        ));
        candidates.retain(|pod| pods::is_active(pod));
        let claims = controller_ref::plan(&*owner, &desired.selector, candidates);
        let mut steps = Steps::default();
        let mut active = controller_ref::execute(&self.ctx, &*owner, claims, &mut steps).await?;

        // The pods to delete are chosen from the live ones later, so the siblings are not needed yet.
        let scale = if owner.is_terminating() {
            Scale::Keep
        } else {
            plan::plan(desired.replicas, desired.min_ready_seconds, &active, &[], Timestamp::now())
        };
        let failure = match scale {
            Scale::Keep => None,
            Scale::Up(count) => {
                let failure = self.create(&owner, count).await;
                // Counting the new pods now saves a second write of this status and of the Deployment's.
                active = self.ctx.caches.pods_of(&*owner);
                active.retain(|pod| pods::is_active(pod) && desired.selects(pod));
                failure
            }
            Scale::Down(_) => match self.scale_down(&owner, &desired).await {
                Err(error) if error.is_conflict() => return Err(error.into()),
                result => result.err(),
            },
        };
        let now = Timestamp::now();
        let status = status::status(&*owner, &desired, &active, terminating, failure.as_ref(), now);
        let stored = owner.status();
        let may_wait = status != stored
            && failure.is_none()
            && pacing::is_intermediate(&stored, &status, desired.replicas)
            && !self.is_in_rollout(&owner);
        let deferred = if may_wait { self.pacer.lock().defer(owner.uid(), Instant::now()) } else { None };
        if deferred.is_none() {
            if status != stored {
                self.ctx.update_status(&owner.with_status(status)).await?;
            }
            self.pacer.lock().forget(owner.uid());
        }
        let next =
            pods::next_available(&active, desired.min_ready_seconds, now).into_iter().chain(deferred).min();
        steps.record(failure.map_or(Ok(()), Err))?;
        steps.finish_with(next.map_or(Next::Wait, Next::After))
    }

    /// The owners that belong to the same Deployment, this one included.
    fn siblings(&self, owner: &O) -> Vec<Arc<O>> {
        match (&self.siblings, owner.controller()) {
            (Some(siblings), Some(parent)) => siblings.get(&parent.uid),
            _ => Vec::new(),
        }
    }

    /// Whether a sibling has pods too. Each step of a rollout waits for a status.
    fn is_in_rollout(&self, owner: &O) -> bool {
        let has_pods = |other: &O| self.ctx.caches.pods_by_owner.count(other.uid()) > 0;
        self.siblings(owner).iter().any(|other| other.uid() != owner.uid() && has_pods(other))
    }

    /// Deletes surplus pods, chosen from a live list: the cache may still count failed or deleted ones.
    async fn scale_down(&self, owner: &O, desired: &Desired<'_>) -> Result<(), Error> {
        let mut active = live::dependents_of(&self.ctx.client, owner, &desired.selector).await?;
        active.retain(|pod| pods::is_active(pod));
        let related = self.related(owner);
        match plan::plan(desired.replicas, desired.min_ready_seconds, &active, &related, Timestamp::now()) {
            Scale::Down(surplus) => {
                batch::all(surplus.iter().map(|pod| pod_control::delete_for(&self.ctx, owner, pod))).await
            }
            Scale::Keep | Scale::Up(_) => Ok(()),
        }
    }

    /// Pods of all owners that belong to the same deployment.
    fn related(&self, owner: &O) -> Vec<Arc<Pod>> {
        let siblings = self.siblings(owner);
        let uids = siblings.iter().map(|sibling| sibling.uid()).chain([owner.uid()]);
        let mut uids: Vec<_> = uids.collect();
        uids.sort_unstable();
        uids.dedup();
        uids.into_iter().flat_map(|uid| self.ctx.caches.pods_by_owner.get(uid)).collect()
    }

    async fn create(&self, owner: &O, count: usize) -> Option<Error> {
        let Ok(desired) = owner.desired() else { return None };
        let mut pod = pods::from_template(desired.template, owner.controller_reference(), owner.namespace());
        unknown_fields::inherit(&mut pod, "/spec", owner, unknown_fields::POD_SPEC);
        batch::slow_start(count, &pod, |_| pod_control::create_for(&self.ctx, owner, &pod)).await.1
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::fixtures::parse;

    #[test]
    fn only_readiness_is_batched_and_only_while_more_pods_are_starting() {
        let pod = |ready: &str| -> Arc<Pod> {
            parse(&json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}))
        };
        for (before, now, sibling, size, waits) in [
            ("False", "True", "False", 2, READY_BATCH),
            ("False", "True", "True", 2, Duration::ZERO),
            ("True", "False", "False", 2, Duration::ZERO),
            ("False", "True", "True", 100, READY_BATCH),
            ("True", "False", "True", 100, batch::delay(100)),
        ] {
            let change = Change { old: Some(pod(before)), new: Some(pod(now)) };
            assert_eq!(
                delay(&change, size, || vec![pod(now), pod(sibling)]),
                waits,
                "{now} {sibling} {size}"
            );
        }
    }
}
