//! What a controller acts with: its client, the shared caches and its event recorder. Writes go into the caches at
//! once, so that the next sync sees them.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, DeleteRequest, Error, EventType, Object, PatchKind, Recorder};
use serde_json::{Value, json};

use crate::caches::{Caches, Shared};
use crate::calls::Api;
use crate::discovery::RestMapper;
use crate::live;
use crate::object_meta::CachedObject;
use crate::unconfirmed::UnconfirmedCreations;

/// How often the Event about a lasting problem is repeated. Events expire after an hour.
pub(crate) const EVENT_REFRESH_PERIOD: Duration = Duration::from_mins(30);

pub(crate) struct Context {
    /// Acts as the controller.
    pub(crate) client: Client,
    pub(crate) caches: Arc<Caches>,
    pub(crate) mapper: RestMapper,
    pub(crate) recorder: Recorder,
    pub(crate) unconfirmed: UnconfirmedCreations,
}

impl Context {
    /// Calls that bypass the caches.
    pub(crate) fn api<K: Object>(&self) -> Api<K> {
        Api::new(&self.client)
    }

    /// Records a Normal event.
    pub(crate) fn normal(&self, about: &impl CachedObject, reason: &str, message: impl Into<String>) {
        self.recorder.event(about.reference(), EventType::Normal, reason, message);
    }

    /// Records a Warning event.
    pub(crate) fn warn(&self, about: &impl CachedObject, reason: &str, message: impl Into<String>) {
        self.recorder.event(about.reference(), EventType::Warning, reason, message);
    }

    fn observe<K: Shared>(&self, written: Result<K, Error>) -> Result<K, Error> {
        written.inspect(|written| K::cache(&self.caches).observe(written))
    }

    pub(crate) async fn create<K: Object + Shared>(&self, object: &K) -> Result<K, Error> {
        self.observe(self.api().create(object).await)
    }

    /// Creates an object. Rejection by a terminating namespace counts as success.
    pub(crate) async fn create_unless_terminating<K: Object + Shared>(
        &self,
        object: &K,
    ) -> Result<(), Error> {
        match self.create(object).await {
            Err(error) if !error.is_namespace_terminating() => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) async fn update<K: Object + Shared>(&self, object: &K) -> Result<K, Error> {
        self.observe(self.api().update(object).await)
    }

    pub(crate) async fn update_status<K: Object + Shared>(&self, object: &K) -> Result<K, Error> {
        self.observe(self.api().update_status(object).await)
    }

    /// Applies a merge patch.
    pub(crate) async fn patch<K: Object + Shared>(&self, object: &K, patch: &Value) -> Result<K, Error> {
        self.observe(self.api().patch(&object.key(), PatchKind::Merge, patch).await)
    }

    pub(crate) async fn patch_status<K>(&self, object: &K, kind: PatchKind, patch: &Value) -> Result<K, Error>
    where
        K: Object + Shared,
    {
        self.observe(self.api().patch_status(&object.key(), kind, patch).await)
    }

    /// Applies a strategic patch to the object's metadata if the object is unchanged. `None` if it is gone.
    pub(crate) async fn patch_metadata<K: Shared>(
        &self,
        of: &K,
        mut patch: Value,
    ) -> Result<Option<K>, Error> {
        (patch["uid"], patch["resourceVersion"]) = (json!(of.identity().uid), json!(of.version()));
        match live::patch(&self.client, &of.identity().key(), "", &json!({"metadata": patch})).await {
            Err(error) if error.is_not_found() => Ok(None),
            patched => self.observe(patched).map(Some),
        }
    }

    /// Adds or removes a finalizer if the object is unchanged. One that is gone is a success.
    pub(crate) async fn set_finalizer<K: Object + Shared>(
        &self,
        object: &K,
        finalizer: &str,
        is_set: bool,
    ) -> Result<(), Error> {
        // An update, since upstream's roles for the protection controllers do not allow a patch.
        let mut updated = object.clone();
        let finalizers = updated.metadata_mut().finalizers.get_or_insert_default();
        finalizers.retain(|one| one != finalizer);
        finalizers.extend(is_set.then(|| finalizer.to_owned()));
        live::ignore_not_found(self.update(&updated).await)
    }

    /// Deletes the object if it is unchanged. One that is gone is a success.
    pub(crate) async fn delete<K: Shared>(&self, object: &K) -> Result<(), Error> {
        let (key, request) =
            (object.identity().key(), DeleteRequest { options: Some(live::if_unchanged(object)) });
        let response = match self.client.delete(&live::target::<K>(&key), &request).await {
            Err(error) if error.is_not_found() => None,
            response => K::read(&response?).ok(),
        };
        match response.filter(|now| now.meta_ref().is_terminating) {
            Some(terminating) => K::cache(&self.caches).observe_owned(terminating),
            None => K::cache(&self.caches).observe_removal(&key, object.identity().uid),
        }
        Ok(())
    }
}
