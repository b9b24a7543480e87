//! Jobs: runs pods to completion, with limits on failures. Upstream: `job.Controller` (`syncJob`).
//!
//! Reads the Job and its pods.

mod failures;
mod indexes;
mod observed;
mod orphans;
mod plan;
mod track;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use api::selector::Labels;
use client::{Change, Error, Key, Next, Object, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::Job;
use serde_json::json;

use self::observed::{Observed, TRACKING_FINALIZER, is_tracked};
use crate::context::Context;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};
use crate::{batch, caches, controller_ref, live, pod_control, pods};

pub(super) use self::observed::terminal_condition;

const NAME: &str = "job-controller";
const WORKERS: usize = 5;
/// Pod events within this period share one sync.
const BATCH_PERIOD: Duration = Duration::from_secs(1);
/// The maximum rounds in one sync: one finds finished pods, one counts them, and one finishes the Job.
const MAX_ROUNDS: usize = 3;

pub(super) fn register(setup: &mut Setup) {
    orphans::register(setup);
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<Job>, queue, _| {
        let generation = |job: &Option<Arc<Job>>| job.as_ref().and_then(|job| job.metadata.generation);
        let key = change.object().key();
        if generation(&change.old) == generation(&change.new) {
            queue.add_after(key, BATCH_PERIOD);
        } else {
            queue.add(key);
        }
    });
    setup.watch(&queue, move |change: &Change<Pod>, queue, caches| {
        for (key, owner) in controller_ref::owners(change, Job::KIND) {
            queue.add_after(key, BATCH_PERIOD.max(batch::delay(caches.pods_by_owner.count(&owner.uid))));
        }
    });
    let ctx = setup.context(NAME);
    setup.workers(NAME, WORKERS, &queue).skip_templates().sync_keys(caches::subject::<Job>, ctx, sync);
}

async fn sync(ctx: Arc<Context>, key: Key) -> Result<Next, SyncError> {
    let mut steps = Steps::default();
    for _ in 0..MAX_ROUNDS {
        if let Some(next) = round(&ctx, &key, &mut steps).await? {
            return steps.finish_with(next);
        }
    }
    steps.finish_with(Next::After(BATCH_PERIOD))
}

/// Plans and writes once. Returns `None` if another round can advance the status at once.
async fn round(ctx: &Context, key: &Key, steps: &mut Steps) -> Result<Option<Next>, Error> {
    let Some(job) = ctx.caches.jobs.get(key) else { return Ok(Some(Next::Wait)) };
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    if manager.is_some_and(|manager| manager != "kubernetes.io/job-controller") {
        return Ok(Some(Next::Wait));
    }
    if terminal_condition(&job).is_some() {
        return release(ctx, &ctx.caches.pods_of(&*job)).await.map(|()| Some(Next::Wait));
    }
    let Some(owned) = claim(ctx, &job, steps).await? else { return Ok(Some(Next::Wait)) };
    if job.is_terminating() {
        // A terminating Job releases no pods, but foreground deletion also waits for those that it no longer
        // selects.
        let selected: HashSet<_> = owned.iter().map(|pod| pod.uid()).collect();
        let mut others = ctx.caches.pods_of(&*job);
        others.retain(|pod| !selected.contains(pod.uid()));
        steps.record(release(ctx, &others).await)?;
    }
    let Some(observed) = Observed::new(&job, owned, Timestamp::now()) else {
        return Ok(Some(Next::Wait));
    };
    let mut plan = plan::plan(&observed);
    if !plan.delete.is_empty() {
        live::confirm(&ctx.client, &*job).await?;
        let deleted =
            batch::all(plan.delete.iter().map(|pod| delete(ctx, &job, pod, plan.outcome.is_none()))).await;
        if steps.record(deleted)?.is_none() {
            // The status counts the pods that remain as active.
            plan.delete.retain(|pod| ctx.caches.pods.get(&pod.key()).is_none_or(|pod| pod.is_terminating()));
        }
    }
    let create = |at: usize| {
        let pod = observed.new_pod(plan.create[at]);
        let job = &*job;
        async move { pod_control::create_for(ctx, job, &pod).await }
    };
    let (created, failure) = batch::slow_start(plan.create.len(), &observed.spec.template, create).await;

    let tracked = track::track(&observed, &plan, created);
    let is_new = job.status.as_ref() != Some(&tracked.status);
    if is_new {
        let updated = Job { status: Some(tracked.status.clone()), ..Job::clone(&job) };
        ctx.update_status(&updated).await?;
        event(ctx, &job, &observed, &tracked, &plan);
    }
    steps.record(release(ctx, &tracked.release).await)?;
    steps.record(failure.map_or(Ok(()), Err))?;

    let ends = plan.outcome.is_some() && !tracked.is_finished && tracked.status.terminating == Some(0);
    let continues = !steps.has_failed() && (!tracked.release.is_empty() || ends && is_new);
    Ok((!continues).then(|| plan.wait.map_or(Next::Wait, Next::After)))
}

async fn claim(ctx: &Context, job: &Job, steps: &mut Steps) -> Result<Option<Vec<Arc<Pod>>>, Error> {
    let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let Some(selector) = selector.and_then(|selector| Labels::from_object(selector).ok()) else {
        return Ok(None);
    };
    pod_control::confirm_creations(ctx, job, &selector).await?;
    let mut claims = controller_ref::plan_pods(ctx, job, &selector, pods::is_active);
    claims.finalizer = Some(TRACKING_FINALIZER);
    controller_ref::execute(ctx, job, claims, steps).await.map(Some)
}

/// A pod that is only surplus loses the finalizer first, so that it does not count as failed.
async fn delete(ctx: &Context, job: &Job, pod: &Pod, is_surplus: bool) -> Result<(), Error> {
    let mut pod = pod.clone();
    if is_surplus && is_tracked(&pod) {
        let patch = json!({"$deleteFromPrimitiveList/finalizers": [TRACKING_FINALIZER]});
        ctx.patch_metadata(&pod, patch).await?;
        // The patch checked the version. The pod can no longer be counted, so it is deleted whatever changes now.
        pod = pod.without_version();
    }
    pod_control::delete_for(ctx, job, &pod).await
}

/// Removes the tracking finalizer from the pods that have it.
async fn release(ctx: &Context, pods: &[Arc<Pod>]) -> Result<(), Error> {
    let release_one = |pod: &Arc<Pod>| {
        // No resourceVersion: the stored status has settled this pod, however it changes.
        let key = pod.key();
        let patch = json!({"metadata": {"uid": pod.uid(), "$deleteFromPrimitiveList/finalizers": [TRACKING_FINALIZER]}});
        async move {
            let patched = live::patch(&ctx.client, &key, "", &patch).await;
            live::ignore_not_found(patched.map(|pod| ctx.caches.pods.observe_owned(pod)))
        }
    };
    batch::all(pods.iter().filter(|pod| is_tracked(pod)).map(release_one)).await
}

fn event(ctx: &Context, job: &Job, observed: &Observed<'_>, tracked: &track::Tracked, plan: &plan::Plan) {
    if let Some((reason, message)) = track::suspension_event(&observed.status, &tracked.status) {
        ctx.normal(job, reason, message);
    }
    match plan.outcome.as_ref().filter(|_| tracked.is_finished) {
        Some(outcome) if outcome.succeeds => ctx.normal(job, "Completed", "Job completed"),
        Some(outcome) => ctx.warn(job, &outcome.reason, outcome.message.as_str()),
        None => {}
    }
}

#[cfg(test)]
mod tests;
