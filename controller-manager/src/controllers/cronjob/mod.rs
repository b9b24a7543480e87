//! CronJobs: creates a Job at each scheduled time. Upstream: `cronjob.ControllerV2` (`syncCronJob`).
//!
//! Reads the CronJob and its jobs.

mod plan;

use std::sync::Arc;

use client::{Change, Error, Key, Next, Object, reference};
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;

use crate::context::Context;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};
use crate::{live, selection};

const NAME: &str = "cronjob-controller";
const WORKERS: usize = 5;

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.cron_jobs);
    setup.watch(&queue, move |change: &Change<Job>, queue, _| {
        if let Some(owner) = change.object().controller().filter(|owner| owner.kind == CronJob::KIND) {
            queue.add(Key::new(change.object().namespace(), &owner.name));
        }
    });
    let ctx = setup.context(NAME);
    setup.workers(NAME, WORKERS, &queue).skip_templates().sync_objects(ctx, sync);
}

async fn sync(ctx: Arc<Context>, cron: Arc<CronJob>) -> Result<Next, SyncError> {
    let jobs = selection::owned(&ctx.caches.jobs_by_owner, cron.namespace(), cron.uid());
    let plan = plan::plan(&cron, &jobs, Timestamp::now());
    for (kind, reason, message) in plan.events {
        ctx.recorder.event(reference(&*cron), kind, reason, message);
    }

    let mut steps = Steps::default();
    let mut status = plan.status;
    let mut may_start = true;
    for job in &plan.delete {
        let is_deleted = steps.record(delete(&ctx, &cron, job).await)?.is_some();
        // With `concurrencyPolicy: Replace`, the next run must not start beside this one.
        if !is_deleted && super::job::terminal_condition(job).is_none() {
            status.active.get_or_insert_default().push(reference(&**job));
            may_start = false;
        }
    }

    if let Some((job, time)) = plan.create.filter(|_| may_start)
        && let Some(created) = steps.record(create(&ctx, &cron, &job).await)?.flatten()
    {
        status = plan::with_started_job(status, &created, time);
    }
    if cron.status.clone().unwrap_or_default() != status {
        let updated = CronJob { status: Some(status), ..CronJob::clone(&cron) };
        steps.record(ctx.update_status(&updated).await)?;
    }
    steps.finish_with(plan.wait.map_or(Next::Wait, Next::After))
}

/// Creates the Job, or finds the one that an earlier attempt created. `None` if another owner's Job has the name.
async fn create(ctx: &Context, cron: &CronJob, job: &Job) -> Result<Option<Job>, Error> {
    let created = match ctx.api::<Job>().create(job).await {
        Ok(created) => {
            ctx.normal(cron, "SuccessfulCreate", format!("Created job {}", created.name()));
            created
        }
        Err(error) if error.is_already_exists() => {
            let existing = ctx.api::<Job>().get(&job.key()).await?;
            let owned = existing.filter(|job| job.controller().is_some_and(|owner| owner.uid == cron.uid()));
            let Some(owned) = owned else { return Ok(None) };
            owned
        }
        Err(error) if error.is_namespace_terminating() => return Ok(None),
        Err(error) => {
            ctx.warn(cron, "FailedCreate", format!("Error creating job: {error}"));
            return Err(error);
        }
    };
    ctx.caches.jobs.observe(&created);
    Ok(Some(created))
}

async fn delete(ctx: &Context, cron: &CronJob, job: &Job) -> Result<(), Error> {
    live::confirm(&ctx.client, cron).await?;
    let options =
        DeleteOptions { propagation_policy: Some("Background".to_owned()), ..live::if_unchanged(job) };
    match ctx.api::<Job>().delete_with(&job.key(), options).await {
        Ok(()) => {
            ctx.caches.jobs.observe_removal(&job.key(), job.uid());
            ctx.normal(cron, "SuccessfulDelete", format!("Deleted job {}", job.name()));
            Ok(())
        }
        Err(error) if error.is_conflict() => Err(error),
        Err(error) => {
            ctx.warn(cron, "FailedDelete", format!("Deleted job: {error}"));
            Err(error)
        }
    }
}
