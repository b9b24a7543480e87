//! A Deployment that is a federation's template has a ReplicaSet of zero replicas for each revision, for `kubectl
//! rollout history` and `undo`. The newest reports the members' updated pods, which Helm 3's `--wait` reads.

use std::sync::Arc;

use client::{Error, Next, Object};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetStatus};

use super::plan::{Action, replicas};
use super::{Mode, revision};
use crate::context::Context;
use crate::controllers::template_history::queue;
use crate::selection;
use crate::setup::Setup;
use crate::steps::Steps;

const WORKERS: usize = 2;

pub(super) fn register(setup: &mut Setup) {
    let (queue, ctx) = (queue::<Deployment, ReplicaSet>(setup), setup.context(super::NAME));
    setup.workers("deployment-templates", WORKERS, &queue).only_templates().sync_objects(ctx, sync);
}

/// Runs as the ReplicaSet controller, whose role may write that status.
pub(in crate::controllers) fn register_status(setup: &mut Setup) {
    let (queue, ctx) = (queue::<Deployment, ReplicaSet>(setup), setup.context("replicaset-controller"));
    setup.workers("replicaset-templates", WORKERS, &queue).only_templates().sync_objects(ctx, sync_status);
}

async fn sync(ctx: Arc<Context>, deployment: Arc<Deployment>) -> Result<Next, Error> {
    let mut steps = Steps::default();
    if let Some(selector) = super::selector(&deployment).filter(|_| !deployment.is_terminating()) {
        let mut current = Deployment::clone(&deployment);
        let sets = super::claim(&ctx, &deployment, &selector, Mode::Template, &mut steps).await?;
        super::execute_all(&ctx, &mut current, plan(&deployment, sets), Mode::Template, &mut steps).await?;
    }
    steps.finish().map(|()| Next::Wait)
}

fn plan(deployment: &Deployment, mut old: Vec<Arc<ReplicaSet>>) -> Vec<Action> {
    let (mut actions, spec) = (Vec::new(), deployment.spec.as_ref());
    old.sort_by_key(|set| revision::number(&**set));
    let current = revision::find(deployment, &old).map(|at| ReplicaSet::clone(&old.remove(at)));
    let mut number = old.last().map_or(0, |set| revision::number(&**set)).saturating_add(1);
    match current {
        Some(mut set) => {
            number = number.max(revision::number(&set));
            if revision::sync_revision(deployment, &mut set, number) {
                actions.push(Action::Update { from: replicas(&set), set });
            }
        }
        None if spec.is_some_and(|spec| spec.paused == Some(true)) => return actions,
        None => actions.push(Action::Create(revision::new_set(deployment, number))),
    }
    let mut annotated = deployment.clone();
    if revision::annotate(&mut annotated, revision::REVISION, &number.to_string()) {
        actions.push(Action::Status(annotated));
    }
    let limit = spec.and_then(|spec| usize::try_from(spec.revision_history_limit?).ok());
    old.retain(|set| !set.is_terminating());
    old.truncate(old.len().saturating_sub(limit.unwrap_or(usize::MAX)));
    actions.extend(old.into_iter().map(Action::Delete));
    actions
}

async fn sync_status(ctx: Arc<Context>, deployment: Arc<Deployment>) -> Result<Next, Error> {
    let counts = |it: &ReplicaSetStatus| {
        (
            it.observed_generation,
            it.replicas,
            it.ready_replicas.unwrap_or(0),
            it.available_replicas.unwrap_or(0),
        )
    };

    let mut steps = Steps::default();
    for set in selection::owned(&ctx.caches.replica_sets_by_owner, deployment.namespace(), deployment.uid()) {
        let status = status(&deployment, &set);
        if status.is_some() && status.as_ref().map(counts) != set.status.as_ref().map(counts) {
            steps.record(ctx.update_status(&ReplicaSet { status, ..ReplicaSet::clone(&set) }).await)?;
        }
    }
    steps.finish().map(|()| Next::Wait)
}

/// Counts as ready only the pods that must be of the set's revision, even if all older ones are ready. `None` while
/// the Deployment's status is about an earlier generation.
fn status(deployment: &Deployment, set: &ReplicaSet) -> Option<ReplicaSetStatus> {
    let empty = ReplicaSetStatus { observed_generation: set.metadata.generation, ..Default::default() };
    if !revision::is_same_revision(deployment, set) {
        return Some(empty);
    }
    let all =
        deployment.status.as_ref().filter(|all| all.observed_generation >= deployment.metadata.generation)?;
    let updated = all.updated_replicas.unwrap_or(0).max(0);
    let older = all.replicas.unwrap_or(0).saturating_sub(updated);
    let own = |count: Option<i32>| Some(count?.saturating_sub(older).clamp(0, updated));
    Some(ReplicaSetStatus {
        replicas: updated,
        fully_labeled_replicas: Some(updated),
        ready_replicas: own(all.ready_replicas),
        available_replicas: own(all.available_replicas),
        ..empty
    })
}
