//! Deletes the contents of a terminating namespace, pods first, and then finalizes it. Upstream:
//! `NamespaceController` and `NamespacedResourcesDeleter`.
//!
//! Reads the namespace, discovery, and what is left of each kind in it.

mod conditions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Error, Key, Next, Object, Target};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Preconditions};

use self::conditions::RemainingContent;
use crate::context::Context;
use crate::discovery::{self, ApiResource, Discovery};
use crate::object_counts::ObjectCounts;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::{Steps, SyncError};
use crate::{batch, caches, live};

const NAME: &str = "namespace-controller";
const WORKERS: usize = 4;
/// Bounds of the requeue delay while content remains. It grows with the time since deletion.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The upper bound while only finalizers hold the content, whose deletion is watched. A sync lists every resource.
const MAX_WATCHED_DELAY: Duration = Duration::from_mins(5);
const FINALIZER: &str = "kubernetes";

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_where(&mut setup.informers.namespaces, |namespace| namespace.is_terminating());
    setup.watch(&queue, move |change: &Change<Pod>, queue, caches| {
        // The other resources can be deleted as soon as the last pod is gone.
        let key = Key::new("", change.object().namespace());
        if change.new.is_none()
            && caches.pods_by_label.count(&key.name) == 0
            && caches.namespaces.get(&key).is_some_and(|namespace| namespace.is_terminating())
        {
            queue.add(key);
        }
    });

    let changed = queue.clone();
    let terminating =
        setup.caches.namespaces.index(|namespace| namespace.is_terminating().then(|| namespace.name()));
    setup.object_counts.on_change(move |_, namespace| {
        let names = namespace.map_or_else(|| terminating.values(), |name| vec![name.to_owned()]);
        for name in names.into_iter().filter(|name| terminating.count(name) > 0) {
            changed.add_after(Key::new("", name), MAX_RETRY_DELAY);
        }
    });

    let state = (setup.context(NAME), setup.object_counts.clone());
    setup.workers(NAME, WORKERS, &queue).sync_keys(caches::subject::<Namespace>, state, sync);
}

async fn sync(state: Arc<(Context, Arc<ObjectCounts>)>, key: Key) -> Result<Next, SyncError> {
    let (ctx, counts) = &*state;
    let Some(mut namespace) = ctx.api::<Namespace>().get(&key).await?.filter(|it| it.is_terminating()) else {
        return Ok(Next::Wait);
    };
    let finalizers = namespace.spec.as_ref().and_then(|spec| spec.finalizers.as_deref()).unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        return Ok(Next::Wait);
    }

    let mut steps = Steps::default();
    let remaining = delete_all_content(ctx, &namespace).await;
    let mut status = namespace.status.clone().unwrap_or_default();
    let changed = conditions::update(&mut status.conditions, &remaining, Timestamp::now());
    if changed || status.phase.as_deref() != Some("Terminating") {
        status.phase = Some("Terminating".to_owned());
        let updated = Namespace { status: Some(status), ..namespace.clone() };
        namespace = steps.record(ctx.update_status(&updated).await)?.unwrap_or(namespace);
    }
    if !remaining.is_empty() {
        let start =
            namespace.metadata.deletion_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
        let age = Duration::try_from(Timestamp::now().duration_since(start)).unwrap_or_default();
        let is_watched =
            counts.is_enabled() && remaining.failures.is_empty() && remaining.discovery.is_none();
        let max_delay = if is_watched { MAX_WATCHED_DELAY } else { MAX_RETRY_DELAY };
        return steps.finish_with(Next::After((age / 8).clamp(MIN_RETRY_DELAY, max_delay)));
    }
    let spec = namespace.spec.get_or_insert_default();
    spec.finalizers.get_or_insert_default().retain(|finalizer| finalizer != FINALIZER);
    live::ignore_not_found(ctx.api::<Namespace>().update_part("finalize", &namespace).await)?;
    steps.finish_with(Next::Wait)
}

/// Deletes the namespace's contents and returns what remains. Upstream: `deleteAllContent`.
async fn delete_all_content(ctx: &Context, namespace: &Namespace) -> RemainingContent {
    let mut remaining = RemainingContent::default();
    let Discovery { mut resources, stale } = match discovery::discover(&ctx.client).await {
        Ok(found) => found,
        Err(error) => {
            remaining.discovery = Some(error.to_string());
            return remaining;
        }
    };
    resources.retain(|resource| resource.namespaced && resource.can(&["list", "delete"]));
    // One object may be served by two groups, as events are.
    let mut seen = BTreeSet::new();
    let is_pod =
        |resource: &ApiResource| resource.target.group.is_empty() && resource.target.resource == "pods";
    resources.sort_by_key(|resource| !is_pod(resource));
    for resource in resources {
        let target = resource.target.in_namespace(namespace.name());
        if let Err(error) = delete_collection(ctx, namespace, &target, &mut seen, &mut remaining).await {
            remaining.failures.push(error.to_string());
        }
        if target.resource == "pods" && !remaining.is_empty() {
            // Pods may need the rest until they have ended.
            break;
        }
    }
    if !stale.is_empty() {
        let (count, names) = (stale.len(), stale.join(", "));
        remaining.discovery = Some(format!("Discovery failed for some groups, {count} failing: {names}"));
    }
    remaining
}

async fn delete_collection(
    ctx: &Context,
    namespace: &Namespace,
    target: &Target,
    seen: &mut BTreeSet<String>,
    remaining: &mut RemainingContent,
) -> Result<(), Error> {
    let items = list(ctx, target).await?;
    let is_new = |item: &ObjectMeta| item.uid.as_ref().is_none_or(|uid| !seen.contains(uid));
    let items: Vec<_> = items.into_iter().filter(is_new).collect();
    if items.is_empty() {
        return Ok(());
    }
    seen.extend(items.iter().filter_map(|item| item.uid.clone()));
    // A namespace that still exists after the list is the one that these objects belong to.
    live::confirm(&ctx.client, namespace).await?;
    let to_delete = items.iter().filter(|item| item.deletion_timestamp.is_none());
    batch::all(to_delete.map(|item| delete(ctx, target, item))).await?;
    for item in list(ctx, target).await? {
        remaining.add(target, &item);
    }
    Ok(())
}

async fn list(ctx: &Context, target: &Target) -> Result<Vec<ObjectMeta>, Error> {
    let mut items = Vec::new();
    match live::scan_metadata(&ctx.client, target, |metadata| items.push(metadata)).await {
        Err(error) if error.code() == Some(405) => Ok(Vec::new()),
        Err(error) if discovery::was_removed(&ctx.client, target, &error).await? => Ok(Vec::new()),
        result => result.map(|()| items),
    }
}

async fn delete(ctx: &Context, target: &Target, item: &ObjectMeta) -> Result<(), Error> {
    let target = target.clone().named(item.name.as_deref().unwrap_or_default());
    let only_if = Preconditions { uid: item.uid.clone(), resource_version: None };
    live::delete(&ctx.client, &target, only_if, "Background").await
}
