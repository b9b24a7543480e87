//! Checks against the API server that precede a destructive step. A cache may lag without bound, so it only
//! proposes such a step: the reason is read again here, and the write carries the UID and resourceVersion of
//! the object that was judged. A failed check is a conflict, which the work queue retries. An object that cannot be
//! decoded fails the check too: it must not pass for one that is gone.

use std::sync::Arc;

use api::selector::{Labels, Operator};
use client::{
    Cached, Client, DeleteRequest, Error, Key, ListOptions, Object, PatchKind, Raw, Target, View,
    WriteOptions, decode,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    DeleteOptions, ObjectMeta, OwnerReference, Preconditions, Status, Time,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::object_meta::CachedObject;

/// Objects in one response to a list.
const PAGE_SIZE: i64 = 500;

/// Fails with a conflict if the object was deleted, recreated or given another spec since it was cached.
pub(crate) async fn confirm<K: Object>(client: &Client, cached: &K) -> Result<(), Error> {
    let intent =
        |object: &K| (object.uid().to_owned(), object.metadata().generation, object.is_terminating());
    if client.api::<K>().get(&cached.key()).await?.is_some_and(|live| intent(&live) == intent(cached)) {
        return Ok(());
    }
    Err(changed(cached))
}

/// The conflict that a failed check ends in.
pub(crate) fn changed<K: CachedObject>(cached: &K) -> Error {
    Error::Api(Box::new(Status {
        code: Some(409),
        reason: Some("Conflict".to_owned()),
        message: Some(format!(
            "{} {} has changed since it was read",
            K::kind_name(),
            cached.identity().key()
        )),
        ..Status::default()
    }))
}

/// Reads one object by a list: for some kinds upstream's roles give a controller `list` but not `get`.
pub(crate) async fn find<K: Object>(client: &Client, key: &Key) -> Result<Option<K>, Error> {
    let name = key.name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
    let options = ListOptions { fields: format!("metadata.name={name}"), ..ListOptions::default() };
    let mut found = list(client, &key.namespace, options, |object: &K| object.name() == key.name).await?;
    Ok(found.pop().map(Arc::unwrap_or_clone))
}

/// Reads one object as its cache holds it.
pub(crate) async fn get<K: CachedObject>(client: &Client, key: &Key) -> Result<Option<K>, Error> {
    match client.get(&target::<K>(key)).await {
        Err(error) if error.is_not_found() => Ok(None),
        json => K::read(&json?).map(Some),
    }
}

/// Applies a strategic patch to an object, or to a subresource of it.
pub(crate) async fn patch<K: CachedObject>(
    client: &Client,
    key: &Key,
    subresource: &str,
    patch: &Value,
) -> Result<K, Error> {
    let (target, body) = (target::<K>(key).sub(subresource), patch.to_string().into());
    K::read(&client.patch(&target, PatchKind::Strategic, body, &WriteOptions::default()).await?)
}

pub(crate) fn target<K: Cached>(key: &Key) -> Target {
    K::collection().in_namespace(&key.namespace).named(&key.name)
}

/// Calls `visit` for each object of a collection, read consistently and in pages. `labels` is a label selector.
pub(crate) async fn scan<T: DeserializeOwned>(
    client: &Client,
    target: &Target,
    labels: &str,
    mut visit: impl FnMut(T) + Send,
) -> Result<(), Error> {
    let options = ListOptions { labels: labels.to_owned(), ..ListOptions::default() };
    scan_json(client, target, options, View::Whole, &mut |json| decode(json).map(&mut visit)).await
}

/// Calls `visit` with the [`metadata`] of each object of a collection, read consistently and in pages.
pub(crate) async fn scan_metadata(
    client: &Client,
    target: &Target,
    mut visit: impl FnMut(ObjectMeta) + Send,
) -> Result<(), Error> {
    let mut read = |json: &Raw| metadata(json).map(&mut visit);
    scan_json(client, target, ListOptions::default(), View::Metadata, &mut read).await
}

/// The objects of a namespace, or of all (`""`), that `options` select and `keep` accepts.
pub(crate) async fn list<K: CachedObject>(
    client: &Client,
    namespace: &str,
    options: ListOptions,
    keep: impl Fn(&K) -> bool + Sync,
) -> Result<Vec<Arc<K>>, Error> {
    let (target, mut kept) = (K::collection().in_namespace(namespace), Vec::new());
    let mut read = |json: &Raw| {
        kept.extend(Some(K::read(json)?).filter(&keep).map(Arc::new));
        Ok(())
    };
    scan_json(client, &target, options, View::Whole, &mut read).await?;
    Ok(kept)
}

/// Decodes the metadata fields that deletion and garbage collection need.
pub(crate) fn metadata(json: &Raw) -> Result<ObjectMeta, Error> {
    #[derive(Deserialize)]
    struct Partial {
        metadata: Fields,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        name: Option<String>,
        namespace: Option<String>,
        uid: Option<String>,
        resource_version: Option<String>,
        deletion_timestamp: Option<Time>,
        finalizers: Option<Vec<String>>,
        owner_references: Option<Vec<OwnerReference>>,
    }
    let Fields { name, namespace, uid, resource_version, deletion_timestamp, finalizers, owner_references } =
        decode::<Partial>(json)?.metadata;
    let rest = ObjectMeta { deletion_timestamp, finalizers, owner_references, ..ObjectMeta::default() };
    Ok(ObjectMeta { name, namespace, uid, resource_version, ..rest })
}

/// Decodes only the name, namespace and UID, for an object whose other metadata is malformed.
pub(crate) fn identity(json: &Raw) -> Result<ObjectMeta, Error> {
    let object: Value = decode(json)?;
    let [name, namespace, uid] =
        ["name", "namespace", "uid"].map(|field| object["metadata"][field].as_str().map(str::to_owned));
    Ok(ObjectMeta { name, namespace, uid, ..ObjectMeta::default() })
}

async fn scan_json(
    client: &Client,
    target: &Target,
    mut options: ListOptions,
    view: View,
    visit: &mut (dyn FnMut(&Raw) -> Result<(), Error> + Send),
) -> Result<(), Error> {
    options.limit = PAGE_SIZE;
    loop {
        let page = client.list_as(target, &options, view).await?;
        page.items.iter().try_for_each(&mut *visit)?;
        if page.continue_token.is_empty() {
            return Ok(());
        }
        options.continue_token = page.continue_token;
    }
}

/// The objects that an owner controls and selects now. Fails with a conflict if the owner has changed.
pub(crate) async fn dependents_of<O: Object, K: CachedObject>(
    client: &Client,
    owner: &O,
    selector: &Labels,
) -> Result<Vec<Arc<K>>, Error> {
    // The server filters by the selector's equality terms; the whole selector is applied below.
    let terms = selector.requirements().iter().filter(|term| term.operator == Operator::In);
    let terms: Vec<_> = terms
        .filter(|term| term.values.len() == 1)
        .map(|term| format!("{}={}", term.key, term.values[0]))
        .collect();
    let keep = |object: &K| {
        let meta_ref = object.meta_ref();
        selector.matches(meta_ref.labels)
            && meta_ref.controller().is_some_and(|controller| controller.uid == owner.uid())
    };
    let options = ListOptions { labels: terms.join(","), ..ListOptions::default() };
    let dependents = list(client, owner.namespace(), options, keep).await?;
    confirm(client, owner).await?;
    Ok(dependents)
}

/// Treats a write to an object that no longer exists as a success.
pub(crate) fn ignore_not_found<T>(result: Result<T, Error>) -> Result<(), Error> {
    result.map(drop).or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}

/// The `metadata` of a patch that applies only if the object is unchanged.
pub(crate) fn precondition<K: CachedObject>(object: &K) -> Value {
    json!({"uid": object.identity().uid, "resourceVersion": object.version()})
}

/// Options that delete the object only if it is unchanged.
pub(crate) fn if_unchanged<K: CachedObject>(object: &K) -> DeleteOptions {
    let uid = Some(object.identity().uid.to_owned());
    let preconditions = Preconditions { uid, resource_version: object.version() };
    DeleteOptions { preconditions: Some(preconditions), ..DeleteOptions::default() }
}

/// Deletes an object of any kind, given by its path. One that is gone is a success.
pub(crate) async fn delete(
    client: &Client,
    target: &Target,
    only_if: Preconditions,
    policy: &str,
) -> Result<(), Error> {
    let (preconditions, propagation_policy) = (Some(only_if), Some(policy.to_owned()));
    let options = Some(DeleteOptions { preconditions, propagation_policy, ..Default::default() });
    ignore_not_found(client.delete(target, &DeleteRequest { options }).await)
}
