//! Creates and deletes pods for their owner, and records the events. Upstream: `RealPodControl`.

use std::time::Duration;

use api::selector::Labels;
use client::{Cached, Error, Object, WriteOptions};
use jiff::Timestamp;
use k8s_openapi::api::core::v1;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::context::Context;
use crate::pods::Pod;
use crate::{live, unknown_fields};

/// How long the store gets to commit a write whose connection has broken.
const COMMIT_DELAY: Duration = Duration::from_secs(1);

/// Creates a pod. Rejection by a terminating namespace counts as success. The owner's next sync must call
/// [`confirm_creations`] before it counts pods.
pub(crate) async fn create_for(ctx: &Context, owner: &impl Object, pod: &v1::Pod) -> Result<(), Error> {
    match create(ctx, pod).await {
        Ok(name) => ctx.normal(owner, "SuccessfulCreate", format!("Created pod: {name}")),
        Err(error) if error.is_namespace_terminating() => {}
        Err(error) => {
            if error.is_outcome_unknown() {
                ctx.unconfirmed.insert(owner.uid(), Instant::now());
            }
            ctx.warn(owner, "FailedCreate", format!("Error creating: {error}"));
            return Err(error);
        }
    }
    Ok(())
}

/// If a creation for this owner got no response, lists its pods and adds those that the cache lacks.
pub(crate) async fn confirm_creations(
    ctx: &Context,
    owner: &impl Object,
    selector: &Labels,
) -> Result<(), Error> {
    let Some(since) = ctx.unconfirmed.since(owner.uid()) else { return Ok(()) };
    sleep_until(since + COMMIT_DELAY).await;
    for pod in live::dependents_of::<_, Pod>(&ctx.client, owner, selector).await? {
        if ctx.caches.pods.get(&pod.key()).is_none() {
            ctx.caches.pods.observe(&pod);
        }
    }
    ctx.unconfirmed.remove(owner.uid());
    Ok(())
}

/// Deletes a pod unless it has changed; one that is already gone is a success.
pub(crate) async fn delete_for(ctx: &Context, owner: &impl Object, pod: &Pod) -> Result<(), Error> {
    let result = ctx.delete(pod).await;
    match &result {
        Ok(()) => ctx.normal(owner, "SuccessfulDelete", format!("Deleted pod: {}", pod.name())),
        Err(error) if error.is_conflict() => {}
        Err(error) => ctx.warn(owner, "FailedDelete", format!("Error deleting: {error}")),
    }
    result
}

/// Creates a pod, shows it in the cache, and returns its name.
pub(crate) async fn create(ctx: &Context, pod: &v1::Pod) -> Result<String, Error> {
    let target = Pod::collection().in_namespace(pod.namespace());
    let json = unknown_fields::encode(pod)?;
    let created = Pod::from_json(&ctx.client.create(&target, json, &WriteOptions::default()).await?)?;
    let name = created.name().to_owned();
    ctx.caches.pods.observe_owned(created);
    Ok(name)
}

/// Patches the status of a pod that is unchanged since it was cached, and updates the cache. Returns false if the
/// pod is gone.
pub(crate) async fn patch_status(ctx: &Context, pod: &Pod, status: Value) -> Result<bool, Error> {
    let patch = json!({"metadata": live::precondition(pod), "status": status});
    match live::patch(&ctx.client, &pod.key(), "status", &patch).await {
        Err(error) if error.is_not_found() => Ok(false),
        patched => patched.map(|patched| ctx.caches.pods.observe_owned(patched)).map(|()| true),
    }
}

/// Gives a pod the DisruptionTarget condition and deletes it. Fails with a conflict if the pod has changed.
pub(crate) async fn evict(ctx: &Context, pod: &Pod, reason: &str, message: &str) -> Result<(), Error> {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "observedGeneration": pod.generation,
        "reason": reason,
        "message": message,
        "lastTransitionTime": Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
    });
    // The version guards against a toleration that was just added.
    if !patch_status(ctx, pod, json!({"conditions": [condition]})).await? {
        return Ok(());
    }
    ctx.delete(&pod.without_version()).await
}
