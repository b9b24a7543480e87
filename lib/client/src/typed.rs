//! Calls with the types of `k8s-openapi`.

use std::marker::PhantomData;

use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    DeleteOptions, ObjectMeta, OwnerReference, Preconditions,
};
use k8s_openapi::{Metadata, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(crate) use crate::decode::decode;
use crate::decode::report_undecodable;
use crate::error::optional;
use crate::{Client, DeleteRequest, Error, Key, ListOptions, PatchKind, Raw, Target, WriteOptions};

/// A built-in kind that has metadata: every type of `k8s-openapi` that can be listed.
pub trait Object:
    Resource + Metadata<Ty = ObjectMeta> + Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
    /// Namespace and name.
    fn key(&self) -> Key {
        let meta = self.metadata();
        Key::new(meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
    }

    /// The name; empty if the server has not given one yet.
    fn name(&self) -> &str {
        self.metadata().name.as_deref().unwrap_or_default()
    }

    /// The namespace; empty for cluster scope.
    fn namespace(&self) -> &str {
        self.metadata().namespace.as_deref().unwrap_or_default()
    }

    /// The unique identity; empty for an object not yet created.
    fn uid(&self) -> &str {
        self.metadata().uid.as_deref().unwrap_or_default()
    }

    /// The revision of the last change; 0 for an object not yet created.
    fn revision(&self) -> u64 {
        self.metadata().resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// Whether deletion has begun.
    fn is_terminating(&self) -> bool {
        self.metadata().deletion_timestamp.is_some()
    }

    /// The owner that manages this object.
    fn controller(&self) -> Option<&OwnerReference> {
        let owners = self.metadata().owner_references.as_deref().unwrap_or_default();
        owners.iter().find(|owner| owner.controller == Some(true))
    }

    /// The reference by which this object owns, and controls, another; empty for an object not yet created.
    fn controller_reference(&self) -> OwnerReference {
        let reference = kube_core::Resource::controller_owner_ref(self, &()).unwrap_or_default();
        OwnerReference { block_owner_deletion: Some(true), ..reference }
    }
}

impl<K> Object for K where
    K: Resource + Metadata<Ty = ObjectMeta> + Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
}

/// The collection of one kind. Namespaces come with each call, so one `Api` serves them all.
#[derive(Clone, Debug)]
pub struct Api<K> {
    client: Client,
    kind: PhantomData<fn() -> K>,
}

impl Client {
    /// The collection of kind `K`.
    pub fn api<K: Object>(&self) -> Api<K> {
        Api { client: self.clone(), kind: PhantomData }
    }
}

impl<K: Object> Api<K> {
    fn target(key: &Key) -> Target {
        Target::of::<K>().in_namespace(&key.namespace).named(&key.name)
    }

    /// Reads one object; `None` if there is none.
    pub async fn get(&self, key: &Key) -> Result<Option<K>, Error> {
        optional(self.client.get(&Self::target(key)).await)?.map(|json| decode(&json)).transpose()
    }

    /// Reads the objects of a namespace, or of all (`""`). One that cannot be decoded is logged and left out, so
    /// only [`Api::get`] proves that an object is gone.
    pub async fn list(&self, namespace: &str, options: &ListOptions) -> Result<Vec<K>, Error> {
        let page = self.client.list(&Target::of::<K>().in_namespace(namespace), options).await?;
        let read = |json: &Raw| {
            decode(json).inspect_err(|error| report_undecodable(K::URL_PATH_SEGMENT, json, error)).ok()
        };
        Ok(page.items.iter().filter_map(read).collect())
    }

    /// Creates the object in the namespace its metadata names, and returns what was stored.
    pub async fn create(&self, object: &K) -> Result<K, Error> {
        let target = Target::of::<K>().in_namespace(object.namespace());
        decode(&self.client.create(&target, encode(object), &WriteOptions::default()).await?)
    }

    /// Replaces the object; a conflict means that it changed since it was read.
    pub async fn update(&self, object: &K) -> Result<K, Error> {
        decode(
            &self
                .client
                .update(&Self::target(&object.key()), encode(object), &WriteOptions::default())
                .await?,
        )
    }

    /// Replaces the status alone; a conflict means that the object changed since it was read.
    pub async fn update_status(&self, object: &K) -> Result<K, Error> {
        self.update_part("status", object).await
    }

    /// Updates a subresource, such as `approval`.
    pub async fn update_part(&self, part: &str, object: &K) -> Result<K, Error> {
        let target = Self::target(&object.key()).sub(part);
        decode(&self.client.update(&target, encode(object), &WriteOptions::default()).await?)
    }

    /// Changes parts of the object.
    pub async fn patch(&self, key: &Key, kind: PatchKind, patch: &Value) -> Result<K, Error> {
        self.patch_target(&Self::target(key), kind, patch).await
    }

    /// Changes parts of the status.
    pub async fn patch_status(&self, key: &Key, kind: PatchKind, patch: &Value) -> Result<K, Error> {
        self.patch_target(&Self::target(key).sub("status"), kind, patch).await
    }

    async fn patch_target(&self, target: &Target, kind: PatchKind, patch: &Value) -> Result<K, Error> {
        decode(&self.client.patch(target, kind, encode(patch), &WriteOptions::default()).await?)
    }

    /// Deletes the object if it still has this uid. One that is already gone is a success.
    pub async fn delete(&self, key: &Key, uid: &str) -> Result<(), Error> {
        let preconditions = Preconditions { uid: Some(uid.to_owned()), ..Default::default() };
        self.delete_with(key, DeleteOptions { preconditions: Some(preconditions), ..Default::default() })
            .await
    }

    /// Deletes the object as `options` say. One that is already gone is a success.
    pub async fn delete_with(&self, key: &Key, options: DeleteOptions) -> Result<(), Error> {
        self.delete_raw(key, options).await.map(drop)
    }

    /// The response, or `None` if the object was already gone.
    pub(crate) async fn delete_raw(&self, key: &Key, options: DeleteOptions) -> Result<Option<Raw>, Error> {
        let request = DeleteRequest { options: Some(options) };
        optional(self.client.delete(&Self::target(key), &request).await)
    }
}

pub(crate) fn encode<T: Serialize>(object: &T) -> Bytes {
    api::decode::to_vec(object).into()
}
