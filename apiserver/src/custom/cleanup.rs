//! A deleted definition goes when its last object is gone.

use std::sync::Arc;

use api::Resource;
use serde_json::{Value, json};

use super::{names, resources, update, wait};
use crate::error::Error;
use crate::handle;
use crate::request::{Request, Verb};
use crate::state::State;
use crate::storage::{Cache, Object};

/// Holds a definition until its objects are gone.
const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// What a delete makes of a definition: it waits for its objects to go.
pub(crate) fn mark_deleted(definition: &mut Value, now: &str) {
    definition["metadata"]["deletionTimestamp"] = now.into();
    let mut finalizers = definition["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.into());
    }
    definition["metadata"]["finalizers"] = finalizers.into();
    let condition = (
        "True",
        "InstanceDeletionPending",
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
    );
    names::set(&mut definition["status"], "Terminating", condition, now);
}

/// Finishes deleted definitions for ever; apart from the others, as that may take long.
pub(super) async fn run(state: &Arc<State>, definitions: &Cache) {
    let mut changes = definitions.follow();
    loop {
        changes.borrow_and_update();
        let mut result = Ok(());
        for definition in definitions.list("").iter().filter(|one| is_going(one)) {
            result = result.and(finish(state, definitions, &definition.value()).await);
        }
        wait(&mut changes, result).await;
    }
}

fn is_going(definition: &Object) -> bool {
    serde_json::from_slice::<Value>(&definition.metadata())
        .is_ok_and(|metadata| !metadata["deletionTimestamp"].is_null())
}

/// Deletes the objects, then lets the definition go.
async fn finish(state: &Arc<State>, definitions: &Cache, definition: &Value) -> Result<(), Error> {
    let finalizers = definition["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        return Ok(());
    }
    if names::is_established(definition)
        && let Some(resource) = resources::stored(definition)
    {
        let metadata = &definition["metadata"];
        let present = || definitions.get("", metadata["name"].as_str().unwrap_or_default());
        clear(state, &resource, || {
            present().is_some_and(|it| it.value()["metadata"]["uid"] == metadata["uid"])
        })
        .await?;
    }
    let mut freed = definition.clone();
    let rest: Vec<_> = finalizers.into_iter().filter(|finalizer| finalizer != FINALIZER).collect();
    freed["metadata"]["finalizers"] = json!(rest);
    update(state, &freed, "").await
}

/// Another server may finish first, and the kind may come anew: objects go only if they were seen while it `is_same`.
async fn clear(
    state: &Arc<State>,
    resource: &Arc<Resource>,
    is_same: impl Fn() -> bool,
) -> Result<(), Error> {
    let cache = state.caches.cache(&state.served.stored(resource)).await?;
    state.caches.fresh().await?;
    let objects = cache.list("");
    state.caches.fresh().await?;
    if !is_same() {
        return Ok(());
    }
    for object in &objects {
        let mut request = Request::own(Verb::Delete, resource, &object.namespace, &object.name, &Value::Null);
        request.options.goes_with_kind = true;
        request.options.delete.preconditions.get_or_insert_default().uid =
            object.value()["metadata"]["uid"].as_str().map(str::to_owned);
        match handle::run(state, &request).await {
            Ok(_) | Err(Error::NotFound { .. } | Error::Conflict { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    state.caches.fresh().await?;
    cache.check_readable("", "")?;
    let left = cache.list("").len();
    if left > 0 {
        Err(Error::Opaque(format!("{left} objects of {} wait for their finalizers", resource.plural)))
    } else {
        Ok(())
    }
}
