//! Deployments: one ReplicaSet per revision of the pod template, and rollouts between them. Upstream:
//! `DeploymentController` (`syncDeployment`).
//!
//! Reads the Deployment, its ReplicaSets and, to know whether old pods are gone, their pods.

mod confirm;
mod limits;
mod plan;
mod proportion;
mod revision;
mod status;
pub(super) mod template;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use api::selector::Labels;
use client::{Change, Error, Index, Key, Next, Object};
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};

use self::plan::Action;
use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};
use crate::{batch, controller_ref, live, pods, selection};

const NAME: &str = "deployment-controller";
/// A sync mostly waits for the API server, which commits concurrent writes together.
const WORKERS: usize = 16;

/// Whether a Deployment runs in this cluster, or is a federation's template.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Local,
    Template,
}

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.deployments);
    let by_selector = setup.caches.deployments.index_many(|deployment| {
        let required = deployment.spec.as_ref().and_then(|spec| spec.selector.match_labels.as_ref());
        selection::by_selector(deployment.namespace(), required)
    });
    setup.watch(&queue, move |change, queue, _| {
        owners_of(change, &by_selector).for_each(|key| queue.add(key))
    });
    setup.watch(&queue, move |change: &Change<Pod>, queue, caches| {
        // Only a Recreate Deployment waits for pods, and only for their termination.
        if change.new.as_ref().is_none_or(|pod| pods::is_finished(pod)) {
            let owner = change.object().controller().filter(|owner| owner.kind == ReplicaSet::KIND);
            let set = owner.and_then(|owner| {
                caches.replica_sets.get(&Key::new(change.object().namespace(), &owner.name))
            });
            let deployment =
                set.as_deref().and_then(deployment_of).and_then(|key| caches.deployments.get(&key));
            if let Some(deployment) = deployment.filter(|it| recreates(it)) {
                let size = owner.map_or(0, |owner| caches.pods_by_owner.count(&owner.uid));
                batch::add(queue, deployment.key(), size);
            }
        }
    });
    let ctx = setup.context(NAME);
    setup.workers(NAME, WORKERS, &queue).skip_templates().sync_objects(ctx, sync);
    template::register(setup);
}

fn recreates(deployment: &Deployment) -> bool {
    deployment.spec.as_ref().is_some_and(limits::recreates)
}

fn deployment_of(set: &ReplicaSet) -> Option<Key> {
    let owner = set.controller().filter(|owner| owner.kind == Deployment::KIND)?;
    Some(Key::new(set.namespace(), &owner.name))
}

/// The Deployments that own a changed ReplicaSet; for an orphan, those that might adopt it.
fn owners_of(change: &Change<ReplicaSet>, by_selector: &Index<Deployment>) -> impl Iterator<Item = Key> {
    let mut keys: Vec<_> = controller_ref::owners(change, Deployment::KIND).map(|(key, _)| key).collect();
    if let Some(orphan) =
        change.new.as_ref().filter(|set| set.controller().is_none() && !set.is_terminating())
    {
        let labels = orphan.meta_ref().labels;
        let selecting = selection::candidates(by_selector, orphan.namespace(), labels).into_iter();
        let selecting = selecting.filter(|deployment| {
            deployment.spec.as_ref().is_some_and(|spec| selection::may_select(&spec.selector, labels))
        });
        keys.extend(selecting.map(|deployment| deployment.key()));
    }
    keys.into_iter()
}

fn selector(deployment: &Deployment) -> Option<Labels> {
    Labels::from_object(&deployment.spec.as_ref()?.selector).ok().filter(|selector| !selector.is_empty())
}

async fn sync(ctx: Arc<Context>, deployment: Arc<Deployment>) -> Result<Next, SyncError> {
    let Some(selector) = selector(&deployment) else {
        let message = "This deployment is selecting all pods. A non-empty selector is required.";
        ctx.warn(&*deployment, "SelectingAll", message);
        return Ok(Next::Wait);
    };

    let mut steps = Steps::default();
    let sets = claim(&ctx, &deployment, &selector, Mode::Local, &mut steps).await?;
    let running =
        sets.iter().filter(|_| recreates(&deployment)).map(|set| (set.uid().to_owned(), running(&ctx, set)));
    let running: HashMap<_, _> = running.collect();
    let plan = plan::plan(&deployment, sets.clone(), &running, Timestamp::now());
    confirm::step(&ctx.client, &deployment, &selector, &sets, &plan.actions).await?;

    let mut current = Deployment::clone(&deployment);
    if execute_all(&ctx, &mut current, plan.actions, Mode::Local, &mut steps).await? != Progress::AsPlanned {
        // The planned status is void, but the counts and the Available condition must stay true.
        let mut status =
            status::calculate(&current, &sets, revision::find(&current, &sets), Timestamp::now());
        status.observed_generation = current.status.as_ref().and_then(|status| status.observed_generation);
        if current.status.as_ref() != Some(&status) {
            steps.record(ctx.update_status(&Deployment { status: Some(status), ..current }).await)?;
        }
    }
    steps.finish_with(plan.next)
}

/// How the writes of a plan's ReplicaSets have fared.
#[derive(Clone, Copy, PartialEq)]
enum Progress {
    AsPlanned,
    /// Other ReplicaSets may still shrink. Growth could exceed `maxSurge`.
    ScaleDownRejected,
    /// No pod may be given up, since its replacement will not come.
    Blocked,
}

/// Executes the actions that depend on no rejected one.
async fn execute_all(
    ctx: &Context,
    current: &mut Deployment,
    actions: Vec<Action>,
    mode: Mode,
    steps: &mut Steps,
) -> Result<Progress, Error> {
    let mut progress = Progress::AsPlanned;
    let mut actions = actions.into_iter().peekable();
    while let Some(action) = actions.next() {
        let (is_due, if_rejected) = match &action {
            Action::Delete(_) => (true, progress),
            // Each status includes the previous one's changes, so only the last of a run is written.
            Action::Status(_) if matches!(actions.peek(), Some(Action::Status(_))) => continue,
            Action::Status(_) => (progress == Progress::AsPlanned, progress),
            Action::Update { set, from } if plan::replicas(set) < *from => {
                (progress != Progress::Blocked, Progress::ScaleDownRejected)
            }
            Action::Create(_) | Action::Update { .. } => (progress == Progress::AsPlanned, Progress::Blocked),
        };
        if is_due && steps.record(execute(ctx, current, action, mode).await)?.is_none() {
            progress = if_rejected;
        }
    }
    Ok(progress)
}

/// The Deployment's ReplicaSets, after adopting and releasing by its selector.
async fn claim(
    ctx: &Context,
    deployment: &Deployment,
    selector: &Labels,
    mode: Mode,
    steps: &mut Steps,
) -> Result<Vec<Arc<ReplicaSet>>, Error> {
    let namespace = deployment.namespace();
    let mut candidates = selection::owned(&ctx.caches.replica_sets_by_owner, namespace, deployment.uid());
    candidates.extend(selection::select(&ctx.caches.orphan_replica_sets, namespace, selector));
    // Beside a template, an orphan with replicas is a template too, and adoption would delete its copies.
    candidates.retain(|set| mode == Mode::Local || set.controller().is_some() || plan::replicas(set) == 0);
    let claims = controller_ref::plan(deployment, selector, candidates);
    controller_ref::execute(ctx, deployment, claims, steps).await
}

/// Pods of a ReplicaSet that have not ended, those that are being deleted among them.
fn running(ctx: &Context, set: &ReplicaSet) -> usize {
    ctx.caches.pods_of(set).iter().filter(|pod| !pods::is_finished(pod)).count()
}

/// Performs one write. `current` tracks the Deployment's resourceVersion across our own writes.
async fn execute(ctx: &Context, current: &mut Deployment, action: Action, mode: Mode) -> Result<(), Error> {
    match action {
        Action::Create(set) => {
            let created = match ctx.create(&set).await {
                Ok(created) => created,
                Err(error) => return Err(handle_create_error(ctx, current, &set, error, mode).await),
            };
            record_scaling(ctx, current, &created, 0);
        }
        Action::Update { set, from } => {
            record_scaling(ctx, current, &ctx.update(&set).await?, from);
        }
        Action::Delete(set) => {
            live::confirm(&ctx.client, current).await?;
            ctx.delete(&*set).await?;
        }
        Action::Status(mut deployment) => {
            deployment.metadata.resource_version.clone_from(&current.metadata.resource_version);
            *current = ctx.update_status(&deployment).await?;
        }
    }
    Ok(())
}

/// Handles a failed ReplicaSet creation: a name collision increments `collisionCount`, and any other rejection
/// goes into the Progressing condition. A template gets only the event, since the federation writes its conditions.
async fn handle_create_error(
    ctx: &Context,
    current: &mut Deployment,
    set: &ReplicaSet,
    error: Error,
    mode: Mode,
) -> Error {
    let failed = if error.is_already_exists() {
        match ctx.api::<ReplicaSet>().get(&set.key()).await {
            Ok(Some(existing)) if revision::is_same_revision(current, &existing) => {
                ctx.caches.replica_sets.observe(&existing);
                return error;
            }
            Ok(_) => status::with_collision(current),
            Err(error) => return error,
        }
    } else if error.is_namespace_terminating() {
        return error;
    } else {
        let message = format!("Failed to create new replica set \"{}\": {error}", set.name());
        ctx.warn(&*current, "ReplicaSetCreateError", &*message);
        if mode == Mode::Template {
            return error;
        }
        status::with_create_error(current, message, Timestamp::now())
    };
    match ctx.update_status(&failed).await {
        Ok(updated) => *current = updated,
        Err(error) => {
            tracing::debug!(%error, "cannot record a failed ReplicaSet creation in the Deployment's status");
        }
    }
    error
}

fn record_scaling(ctx: &Context, deployment: &Deployment, set: &ReplicaSet, from: i32) {
    let (set, to) = (set.name(), plan::replicas(set));
    if from != to {
        let message =
            format!("Scaled {} replica set {set} from {from} to {to}", if from < to { "up" } else { "down" });
        ctx.normal(deployment, "ScalingReplicaSet", message);
    }
}
