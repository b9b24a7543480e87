//! Typed calls to the API server whose objects keep their unknown fields.

use std::ops::Deref;

use client::{Client, Error, Key, Object, PatchKind, Target, WriteOptions};
use serde_json::Value;

use crate::live;
use crate::object_meta::CachedObject;
use crate::unknown_fields::encode;

/// A [`client::Api`] whose objects keep their unknown fields, and have no `managedFields`.
pub(crate) struct Api<K> {
    client: Client,
    plain: client::Api<K>,
}

impl<K: Object> Api<K> {
    pub(crate) fn new(client: &Client) -> Self {
        Self { client: client.clone(), plain: client.api() }
    }

    pub(crate) async fn get(&self, key: &Key) -> Result<Option<K>, Error> {
        live::get(&self.client, key).await
    }

    pub(crate) async fn create(&self, object: &K) -> Result<K, Error> {
        let target = Target::of::<K>().in_namespace(object.namespace());
        K::read(&self.client.create(&target, encode(object)?, &WriteOptions::default()).await?)
    }

    pub(crate) async fn update(&self, object: &K) -> Result<K, Error> {
        self.update_part("", object).await
    }

    pub(crate) async fn update_status(&self, object: &K) -> Result<K, Error> {
        self.update_part("status", object).await
    }

    pub(crate) async fn update_part(&self, subresource: &str, object: &K) -> Result<K, Error> {
        let target = live::target::<K>(&object.key()).sub(subresource);
        K::read(&self.client.update(&target, encode(object)?, &WriteOptions::default()).await?)
    }

    pub(crate) async fn patch(&self, key: &Key, kind: PatchKind, patch: &Value) -> Result<K, Error> {
        self.patch_target(&live::target::<K>(key), kind, patch).await
    }

    pub(crate) async fn patch_status(&self, key: &Key, kind: PatchKind, patch: &Value) -> Result<K, Error> {
        self.patch_target(&live::target::<K>(key).sub("status"), kind, patch).await
    }

    async fn patch_target(&self, target: &Target, kind: PatchKind, patch: &Value) -> Result<K, Error> {
        K::read(&self.client.patch(target, kind, patch.to_string().into(), &WriteOptions::default()).await?)
    }
}

/// Deletions and lists. A listed object lacks its unknown fields, and must not be written back.
impl<K> Deref for Api<K> {
    type Target = client::Api<K>;

    fn deref(&self) -> &client::Api<K> {
        &self.plain
    }
}
