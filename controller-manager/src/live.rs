//! Checks against the API server that precede a destructive step. A cache may lag without bound, so it only
//! proposes such a step: the reason is read again here, and the write carries the UID and resourceVersion of
//! the object that was judged. A failed check is a conflict, which the work queue retries.

use std::sync::Arc;

use api::selector::{Labels, Operator};
use client::{Api, Cache, Client, DeleteRequest, Error, Key, ListOptions, Object, PatchKind, Target};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions, Status};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Objects in one response to a list.
const PAGE: i64 = 500;

/// Fails with a conflict if the object was deleted, recreated or given another spec since it was cached.
pub(crate) async fn confirm<K: Object>(api: &Api<K>, cached: &K) -> Result<(), Error> {
    let intent =
        |object: &K| (object.uid().to_owned(), object.metadata().generation, object.is_terminating());
    if api.get(&cached.key()).await?.is_some_and(|live| intent(&live) == intent(cached)) {
        return Ok(());
    }
    Err(changed(cached))
}

/// The conflict that a failed check ends in.
pub(crate) fn changed<K: Object>(cached: &K) -> Error {
    Error::Api(Box::new(Status {
        code: Some(409),
        reason: Some("Conflict".to_owned()),
        message: Some(format!("{} {} has changed since it was read", K::KIND, cached.key())),
        ..Status::default()
    }))
}

/// Reads one object by a list: for some kinds upstream's roles give a controller `list` but not `get`.
pub(crate) async fn find<K: Object>(api: &Api<K>, key: &Key) -> Result<Option<K>, Error> {
    let name = key.name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
    let options = ListOptions { fields: format!("metadata.name={name}"), ..ListOptions::default() };
    Ok(api.list(&key.namespace, &options).await?.into_iter().find(|object| object.name() == key.name))
}

/// Shows `visit` each object of a collection, read consistently and in pages. `labels` is a label selector.
pub(crate) async fn scan<T: DeserializeOwned>(
    client: &Client,
    target: &Target,
    labels: &str,
    mut visit: impl FnMut(T),
) -> Result<(), Error> {
    let mut options = ListOptions { labels: labels.to_owned(), limit: PAGE, ..ListOptions::default() };
    loop {
        let page = client.list(target, &options).await?;
        for json in &page.items {
            visit(serde_json::from_slice(json).map_err(|error| Error::Protocol(error.to_string()))?);
        }
        if page.continue_token.is_empty() {
            return Ok(());
        }
        options.continue_token = page.continue_token;
    }
}

/// The pods that an owner controls and selects now. Fails as [`confirm`] does if the owner has changed.
pub(crate) async fn pods_of<O: Object>(
    client: &Client,
    owner: &O,
    selector: &Labels,
) -> Result<Vec<Arc<Pod>>, Error> {
    dependents_of(client, owner, selector).await
}

/// As [`pods_of`], for any kind.
pub(crate) async fn dependents_of<O: Object, K: Object>(
    client: &Client,
    owner: &O,
    selector: &Labels,
) -> Result<Vec<Arc<K>>, Error> {
    // The server narrows the list by the usual kind of term; the whole selector is applied below.
    let terms = selector.requirements().iter().filter(|term| term.operator == Operator::In);
    let terms: Vec<_> = terms
        .filter(|term| term.values.len() == 1)
        .map(|term| format!("{}={}", term.key, term.values[0]))
        .collect();
    let mut dependents = Vec::new();
    let keep = |object: K| {
        let is_selected = selector.matches(object.metadata().labels.as_ref().unwrap_or(&Default::default()));
        if is_selected && object.controller().is_some_and(|controller| controller.uid == owner.uid()) {
            dependents.push(Arc::new(object));
        }
    };
    scan(client, &Target::of::<K>().in_namespace(owner.namespace()), &terms.join(","), keep).await?;
    confirm(&client.api(), owner).await?;
    Ok(dependents)
}

/// Options that delete the object only if it is unchanged.
pub(crate) fn if_unchanged<K: Object>(object: &K) -> DeleteOptions {
    let meta = object.metadata();
    let preconditions =
        Preconditions { uid: meta.uid.clone(), resource_version: meta.resource_version.clone() };
    DeleteOptions { preconditions: Some(preconditions), ..DeleteOptions::default() }
}

/// Deletes the object if it is unchanged, and shows that in the cache. One that is gone is a success.
pub(crate) async fn delete<K: Object>(client: &Client, cache: &Cache<K>, object: &K) -> Result<(), Error> {
    let target = Target::of::<K>().in_namespace(object.namespace()).named(object.name());
    let response = match client.delete(&target, &DeleteRequest { options: Some(if_unchanged(object)) }).await
    {
        Err(error) if error.is_not_found() => None,
        response => serde_json::from_slice::<K>(&response?).ok(),
    };
    match response.filter(Object::is_terminating) {
        Some(terminating) => cache.observe(&terminating),
        None => cache.observe_removal(&object.key(), object.uid()),
    }
    Ok(())
}

/// Applies a strategic patch to the object's metadata if the object is unchanged. `None` if it is gone.
pub(crate) async fn patch_metadata<K: Object>(
    api: &Api<K>,
    cache: &Cache<K>,
    object: &K,
    mut metadata: Value,
) -> Result<Option<K>, Error> {
    metadata["uid"] = json!(object.uid());
    metadata["resourceVersion"] = json!(object.metadata().resource_version);
    match api.patch(&object.key(), PatchKind::Strategic, &json!({"metadata": metadata})).await {
        Err(error) if error.is_not_found() => Ok(None),
        patched => patched.inspect(|patched| cache.observe(patched)).map(Some),
    }
}

/// Adds or removes a finalizer if the object is unchanged. One that is gone is a success.
pub(crate) async fn set_finalizer<K: Object>(
    client: &Client,
    cache: &Cache<K>,
    object: &K,
    finalizer: &str,
    is_set: bool,
) -> Result<(), Error> {
    // An update, since upstream's roles for the protection controllers do not allow a patch.
    let mut updated = object.clone();
    let finalizers = updated.metadata_mut().finalizers.get_or_insert_default();
    finalizers.retain(|one| one != finalizer);
    finalizers.extend(is_set.then(|| finalizer.to_owned()));
    match client.api::<K>().update(&updated).await {
        Err(error) if error.is_not_found() => Ok(()),
        updated => updated.map(|updated| cache.observe(&updated)),
    }
}
