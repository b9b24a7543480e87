//! The revision history of a federation's templates, which `kubectl rollout` and Helm read on the hub. Each workload
//! controller keeps it for its own kind, and starts no pod.

use std::sync::Arc;

use api::selector::Labels;
use client::{Change, Error, Key, Next, Object, WorkQueue};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, StatefulSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::caches::{Caches, Shared};
use crate::context::Context;
use crate::history;
use crate::setup::Setup;
use crate::steps::Steps;

/// How many names are tried for a revision.
const MAX_COLLISIONS: i32 = 8;

/// A queue of the workloads `W` that may be templates, fed by their changes and those of their revisions `R`.
pub(super) fn queue<W: Object + Shared, R: Object + Shared>(setup: &mut Setup) -> WorkQueue<Key> {
    fn add(queue: &WorkQueue<Key>, caches: &Caches, key: Key) {
        let namespace = caches.namespaces.get(&Key::new("", &key.namespace));
        if namespace.is_none_or(|it| it.is_terminating() || federation::holds_templates(&it)) {
            queue.add(key);
        }
    }
    let queue = WorkQueue::new();
    setup.watch(&queue, |change: &Change<W>, queue, caches| add(queue, caches, change.object().key()));
    setup.watch(&queue, |change: &Change<R>, queue, caches| {
        if let Some(owner) = change.object().controller().filter(|owner| owner.kind == W::KIND) {
            add(queue, caches, Key::new(change.object().namespace(), &owner.name));
        }
    });
    queue
}

pub(super) fn register_stateful_sets(setup: &mut Setup, component: &str, hash_label: &'static str) {
    let (queue, ctx) = (queue::<StatefulSet, ControllerRevision>(setup), setup.context(component));
    let sync = move |ctx: Arc<Context>, set: Arc<StatefulSet>| async move {
        let Some(spec) = set.spec.as_ref().filter(|_| !set.is_terminating()) else { return Ok(Next::Wait) };
        let mut steps = Steps::default();
        let name = record(
            &ctx,
            &*set,
            &spec.selector,
            &spec.template,
            spec.revision_history_limit,
            hash_label,
            &mut steps,
        )
        .await?;
        let mut status = set.status.clone().unwrap_or_default();
        let is_rolled_out = status.observed_generation >= set.metadata.generation
            && [status.updated_replicas, status.ready_replicas]
                .iter()
                .all(|count| count.unwrap_or(0) == status.replicas);
        if is_rolled_out || status.current_revision.is_none() {
            status.current_revision = Some(name.clone());
        }
        status.update_revision = Some(name);
        if set.status.as_ref() != Some(&status) {
            ctx.update_status(&StatefulSet { status: Some(status), ..StatefulSet::clone(&set) }).await?;
        }
        steps.finish().map(|()| Next::Wait)
    };
    setup.workers("statefulset-templates", 1, &queue).only_templates().sync_objects(ctx, sync);
}

pub(super) fn register_daemon_sets(setup: &mut Setup, component: &str, hash_label: &'static str) {
    let (queue, ctx) = (queue::<DaemonSet, ControllerRevision>(setup), setup.context(component));
    let sync = move |ctx: Arc<Context>, set: Arc<DaemonSet>| async move {
        let mut steps = Steps::default();
        if let Some(spec) = set.spec.as_ref().filter(|_| !set.is_terminating()) {
            record(
                &ctx,
                &*set,
                &spec.selector,
                &spec.template,
                spec.revision_history_limit,
                hash_label,
                &mut steps,
            )
            .await?;
        }
        steps.finish().map(|()| Next::Wait)
    };
    setup.workers("daemonset-templates", 1, &queue).only_templates().sync_objects(ctx, sync);
}

/// Stores the ControllerRevision of a pod template, prunes those beyond `limit`, and returns its name.
async fn record<O: Object>(
    ctx: &Context,
    owner: &O,
    selector: &LabelSelector,
    template: &PodTemplateSpec,
    limit: Option<i32>,
    hash_label: &str,
    steps: &mut Steps,
) -> Result<String, Error> {
    let selector = Labels::from_object(selector).map_err(|error| Error::Config(error.to_string()))?;
    let known = history::claim(ctx, owner, &selector, steps).await?;
    for collisions in 0..MAX_COLLISIONS {
        let history = history::plan(owner, template, Some(collisions), hash_label, known.clone());
        if let Some(revision) = history::write(ctx, owner, &history, steps).await? {
            let surplus = history::surplus(&history.old, limit, |_| false);
            steps.record(history::prune(ctx, owner, surplus).await)?;
            return Ok(revision.name().to_owned());
        }
    }
    Err(Error::Config(format!("{MAX_COLLISIONS} names for a ControllerRevision are taken")))
}
