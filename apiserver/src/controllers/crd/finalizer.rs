//! Deletes the custom resources of a terminating CRD (upstream's `CRDFinalizer`).

use std::collections::BTreeSet;
use std::sync::Arc;

use api::Resource;
use api::json::JsonExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{RETRY_INTERVAL, metadata, names, resources, update};
use crate::clock;
use crate::controllers::Loopback;
use crate::controllers::retries::{self, Retries, reference};
use crate::error::Error;
use crate::registry::crd::{FINALIZER, set_condition};
use crate::request::{Request, Verb};
use crate::storage::{Cache, ChangedKeys};

/// Finalizes CRDs until shutdown. Separate from the other CRD controllers, because it can take long.
pub(super) async fn run(client: &Loopback, crds: &Cache) {
    let mut changes = ChangedKeys::new(crds);
    let mut retries = Retries::default();
    let mut pending = BTreeSet::<Box<str>>::new();
    loop {
        pending.extend(changes.take([]));
        let present = pending.iter().filter_map(|name| crds.get("", name));
        let terminating: Vec<_> =
            present.filter(|crd| !metadata(crd)["deletionTimestamp"].is_null()).collect();
        pending = terminating.iter().map(|crd| crd.name.clone()).collect();

        let mut is_waiting = false;
        for crd in terminating.into_iter().map(|crd| crd.value()) {
            is_waiting |=
                retries.run(client, &reference(&crds.resource, &crd), finalize(client, crds, &crd)).await
                    == Some(false);
        }
        retries::wait(
            &[retries.next(), is_waiting.then(|| Instant::now() + RETRY_INTERVAL)],
            changes.changed(),
        )
        .await;
    }
}

/// Deletes the custom resources, then removes the finalizer. False while some wait for their own finalizers.
async fn finalize(client: &Loopback, crds: &Cache, crd: &Value) -> Result<bool, Error> {
    let finalizers = crd["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        return Ok(true);
    }
    if names::is_established(crd)
        && let Some(resource) = resources::stored(crd)
    {
        let metadata = &crd["metadata"];
        let present = || crds.get("", metadata["name"].str());
        let is_same = || present().is_some_and(|it| it.value()["metadata"]["uid"] == metadata["uid"]);
        if !delete_instances(client, &resource, is_same).await? {
            report_progress(client, crd).await?;
            return Ok(false);
        }
    }
    let mut finalized = crd.clone();
    let rest: Vec<_> = finalizers.into_iter().filter(|finalizer| finalizer != FINALIZER).collect();
    finalized["metadata"]["finalizers"] = json!(rest);
    update(client, &finalized, "").await.map(|()| true)
}

/// Says in the `Terminating` condition that the deletion has begun.
async fn report_progress(client: &Loopback, crd: &Value) -> Result<(), Error> {
    let mut updated = crd.clone();
    let condition = ("True", "InstanceDeletionInProgress", "CustomResource deletion is in progress");
    set_condition(&mut updated["status"], "Terminating", condition, &clock::now());

    if updated == *crd { Ok(()) } else { update(client, &updated, "status").await }
}

/// Deletes all custom resources, and returns whether none is left. Another server may finish first and the CRD be
/// recreated, so only objects listed while `is_same` holds are deleted.
async fn delete_instances(
    client: &Loopback,
    resource: &Arc<Resource>,
    is_same: impl Fn() -> bool,
) -> Result<bool, Error> {
    let cache = client.caches.cache(&client.scheme.stored(resource)).await?;
    client.caches.main().fresh().await?;
    let objects = cache.list("");
    client.caches.main().fresh().await?;
    if !is_same() {
        return Ok(true);
    }
    let mut result = Ok(());
    for object in &objects {
        let mut request =
            Request::loopback(Verb::Delete, resource, &object.namespace, &object.name, &Value::Null);
        request.options.is_crd_cleanup = true;
        request.options.delete.preconditions.get_or_insert_default().uid =
            object.value()["metadata"]["uid"].as_str().map(str::to_owned);
        result = result.and(client.try_send(&request).await);
    }
    result?;
    client.caches.main().fresh().await?;
    cache.check_readable("", "")?;
    Ok(cache.list("").is_empty())
}
