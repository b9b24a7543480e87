//! StatefulSets: pods with a stable ordinal, name and claims. Upstream: `StatefulSetController` (`sync`,
//! `UpdateStatefulSet`).
//!
//! Reads the set, its pods, revisions and claims.

mod claims;
mod identity;
mod plan;
mod retention;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use api::Gate;
use api::selector::Labels;
use client::{Change, Error, EventType, Next, Object, reference};
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use self::plan::{Action, Observed};
use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError, is_transient};
use crate::{batch, controller_ref, history, live, pod_control, pods};

const NAME: &str = "statefulset-controller";
const WORKERS: usize = 5;
const HASH_LABEL: &str = "controller.kubernetes.io/hash";

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.stateful_sets);
    setup.watch(&queue, move |change: &Change<Pod>, queue, caches| {
        for (key, owner) in controller_ref::owners(change, StatefulSet::KIND) {
            batch::add(queue, key, caches.pods_by_owner.count(&owner.uid));
        }
    });
    history::watch::<StatefulSet>(setup, &queue, |set| Some(&set.spec.as_ref()?.selector));
    retention::watch(setup, &queue);
    let ctx = setup.context(NAME);
    setup.workers(NAME, WORKERS, &queue).skip_templates().sync_objects(ctx, sync);
    super::template_history::register_stateful_sets(setup, NAME, HASH_LABEL);
}

fn by_ordinal(set: &StatefulSet, pods: Vec<Arc<Pod>>) -> BTreeMap<i32, Arc<Pod>> {
    pods.into_iter().filter_map(|pod| Some((identity::ordinal(set, &pod)?, pod))).collect()
}

async fn sync(ctx: Arc<Context>, set: Arc<StatefulSet>) -> Result<Next, SyncError> {
    let Some(spec) = set.spec.as_ref() else { return Ok(Next::Wait) };
    let Ok(selector) = Labels::from_object(&spec.selector) else { return Ok(Next::Wait) };

    let mut steps = Steps::default();
    let mut is_policy_applied = steps.record(retention::withdraw(&ctx, &set).await)?.is_some();
    let claims =
        controller_ref::plan_pods(&ctx, &*set, &selector, |pod| identity::ordinal(&set, pod).is_some());
    let pods = by_ordinal(&set, controller_ref::execute(&ctx, &*set, claims, &mut steps).await?);

    let mut collisions = set.status.as_ref().and_then(|status| status.collision_count).unwrap_or(0);
    let known = history::claim(&ctx, &*set, &selector, &mut steps).await?;
    let (history, update) = loop {
        let mut history = history::plan(&*set, &spec.template, Some(collisions), HASH_LABEL, known.clone());
        // A new revision would hold up a foreground deletion.
        history.is_changed &= !set.is_terminating();
        match history::write(&ctx, &*set, &history, &mut steps).await? {
            Some(update) => break (history, update),
            None => collisions = history::next_collision_count(collisions)?,
        }
    };
    let named = set.status.as_ref().and_then(|status| status.current_revision.as_deref());
    let current = history.old.iter().find(|revision| Some(revision.name()) == named);
    let current = current.map_or(&update, |revision| revision);

    let has_max_unavailable = Gate::MaxUnavailableStatefulSet.is_enabled();
    let observed =
        Observed { set: &set, current, update: &update, pods, has_max_unavailable, now: Timestamp::now() };
    let result = step(&ctx, &observed, &selector).await;
    // A terminating set's claims may just have been orphaned; owning them again would have them collected.
    if !set.is_terminating() {
        for (ordinal, pod) in &observed.pods {
            is_policy_applied &= steps.record(retention::apply(&ctx, &set, *ordinal, pod).await)?.is_some();
        }
    }

    let mut status = plan::status(&observed, collisions);
    if !is_policy_applied {
        status.observed_generation = set.status.as_ref().and_then(|status| status.observed_generation);
    }
    if set.status.as_ref() != Some(&status) {
        let updated = StatefulSet { status: Some(status), ..StatefulSet::clone(&set) };
        steps.record(ctx.update_status(&updated).await)?;
    }
    steps.record(result)?;
    if set.is_terminating() {
        return steps.finish_with(Next::Wait);
    }

    let used: HashSet<_> =
        observed.pods.values().map(|pod| identity::revision(pod)).chain([current.name()]).collect();
    let is_used = |revision: &ControllerRevision| used.contains(revision.name());
    let surplus = history::surplus(&history.old, spec.revision_history_limit, is_used);
    steps.record(history::prune(&ctx, &*set, surplus).await)?;

    let wait =
        pods::next_available(observed.pods.values(), spec.min_ready_seconds.unwrap_or(0), observed.now);
    steps.finish_with(wait.map_or(Next::Wait, Next::After))
}

/// Executes the next plan. One that deletes is made again from the live pods.
async fn step(ctx: &Context, observed: &Observed<'_>, selector: &Labels) -> Result<(), Error> {
    let mut actions = plan::plan(observed);
    if actions.iter().any(|action| matches!(action, Action::Delete(_))) {
        let pods = by_ordinal(observed.set, live::dependents_of(&ctx.client, observed.set, selector).await?);
        actions = plan::plan(&Observed { pods, ..*observed });
    }

    let (creations, others): (Vec<_>, Vec<_>) =
        actions.into_iter().partition(|action| matches!(action, Action::Create(_)));
    let create = |at: usize| execute(ctx, observed, creations[at].clone());
    let (_, failure) = batch::slow_start(creations.len(), &observed.set.spec, create).await;
    let mut steps = Steps::default();
    let can_create = steps.record(failure.map_or(Ok(()), Err))?.is_some();

    for action in others {
        // A rollout takes no pod down whose replacement may be rejected too.
        if can_create || !matches!(&action, Action::Delete(pod) if observed.is_serving(pod)) {
            steps.record(execute(ctx, observed, action).await)?;
        }
    }
    steps.finish()
}

async fn execute(ctx: &Context, observed: &Observed<'_>, action: Action) -> Result<(), Error> {
    let set = observed.set;
    match action {
        Action::Create(ordinal) => {
            let (pod, claims) = (observed.new_pod(ordinal), identity::claims(set, ordinal));
            let stored = claims.iter().filter_map(|(_, claim)| ctx.caches.claims.get(claim));
            let owner = OwnerReference {
                api_version: Pod::API_VERSION.to_owned(),
                kind: Pod::KIND.to_owned(),
                name: pod.name().to_owned(),
                ..Default::default()
            };
            if stored.into_iter().any(|claim| claims::is_pending_deletion(set, &owner, &claim)) {
                return Err(Error::Config(format!(
                    "the claims of an earlier {} are still being deleted",
                    pod.name()
                )));
            }
            if let Err(error) = create_claims(ctx, set, ordinal, pod.name()).await {
                event(ctx, "Create", set, pod.name(), Some(&error));
                return Err(error);
            }
            let result = match pod_control::create(ctx, &pod).await {
                Err(error) if error.is_namespace_terminating() => return Ok(()),
                Err(error) if error.is_already_exists() => return Err(error),
                result => result,
            };
            event(ctx, "Create", set, pod.name(), result.as_ref().err());
            if result.as_ref().is_err_and(|error| !is_transient(error)) {
                // The claims exist, and may never get a pod.
                retention::apply(ctx, set, ordinal, &Pod::from(&pod)).await?;
            }
            result?;
        }
        Action::Claims(ordinal, pod) => create_claims(ctx, set, ordinal, pod.name()).await?,
        Action::Update(ordinal, pod) => {
            let result = update_identity(ctx, set, ordinal, &pod).await;
            event(ctx, "Update", set, pod.name(), result.as_ref().err());
            result?;
        }
        Action::Delete(pod) => {
            retention::before_deletion(ctx, set, &pod).await?;
            let result = ctx.delete(&*pod).await;
            event(ctx, "Delete", set, pod.name(), result.as_ref().err());
            result?;
        }
    }
    Ok(())
}

/// Repairs a pod's identity. The update needs the whole pod, which the cache does not have.
async fn update_identity(ctx: &Context, set: &StatefulSet, ordinal: i32, pod: &Pod) -> Result<(), Error> {
    let whole = ctx.api::<v1::Pod>().get(&pod.key()).await?.filter(|whole| whole.version() == pod.version());
    let mut whole = whole.ok_or_else(|| live::changed(pod))?;
    identity::update_identity(set, &mut whole, ordinal);
    ctx.caches.pods.observe_owned(Pod::from(&ctx.api::<v1::Pod>().update(&whole).await?));
    Ok(())
}

async fn create_claims(ctx: &Context, set: &StatefulSet, ordinal: i32, pod: &str) -> Result<(), Error> {
    let mut steps = Steps::default();
    for (template, key) in identity::claims(set, ordinal) {
        if let Some(known) = ctx.caches.claims.get(&key) {
            if known.is_terminating() {
                steps.record::<()>(Err(Error::Config(format!("pvc {} is being deleted", key.name))))?;
            }
            continue;
        }
        let claim = identity::claim(set, template, key);
        let (name, set_name) = (claim.name(), set.name());
        match ctx.create(&claim).await {
            Ok(_) => {
                let message = format!("Create Claim {name} Pod {pod} in StatefulSet {set_name} success");
                ctx.normal(set, "SuccessfulCreate", message);
            }
            Err(error) if error.is_already_exists() || error.is_namespace_terminating() => {}
            Err(error) => {
                let message = format!(
                    "Create Claim {name} for Pod {pod} in StatefulSet {set_name} failed error: {error}"
                );
                ctx.warn(set, "FailedCreate", message);
                steps.record::<()>(Err(error))?;
            }
        }
    }
    steps.finish()
}

fn event(ctx: &Context, verb: &str, set: &StatefulSet, pod: &str, error: Option<&Error>) {
    let (kind, word, end) = match error {
        None => (EventType::Normal, "Successful", "successful".to_owned()),
        Some(error) if error.is_conflict() => return,
        Some(error) => (EventType::Warning, "Failed", format!("failed error: {error}")),
    };
    let message = format!("{verb} Pod {pod} in StatefulSet {} {end}", set.name());
    ctx.recorder.event(reference(set), kind, &format!("{word}{verb}"), message);
}
