//! Uniform access to the metadata of whole objects and of projections. Upstream: `metav1.Object`.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Cached, Client, Error, Informer, Key, Object, Raw};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use crate::unknown_fields;

/// Labels or annotations.
pub(crate) type Map = BTreeMap<String, String>;

static NO_LABELS: Map = Map::new();

/// The borrowed metadata that ownership and label selection need.
pub(crate) struct MetaRef<'a> {
    pub(crate) labels: &'a Map,
    pub(crate) owners: &'a [OwnerReference],
    pub(crate) finalizers: &'a [String],
    pub(crate) is_terminating: bool,
}

impl<'a> MetaRef<'a> {
    /// The owner that manages the object.
    pub(crate) fn controller(&self) -> Option<&'a OwnerReference> {
        self.owners.iter().find(|owner| owner.controller == Some(true))
    }
}

/// An object in the shared informer caches: a whole API object or a projection.
pub(crate) trait CachedObject: Cached + Clone {
    /// The kind, such as `Pod`.
    fn kind_name() -> &'static str;

    /// An informer that keeps no `managedFields`.
    fn informer(client: &Client) -> Informer<Self>;

    /// Decodes a response as the informer would.
    fn read(json: &Raw) -> Result<Self, Error> {
        Self::from_json(json)
    }

    fn meta_ref(&self) -> MetaRef<'_>;

    /// The resourceVersion, for a precondition.
    fn version(&self) -> Option<String>;

    /// The reference for an event's `involvedObject`.
    fn reference(&self) -> ObjectReference;

    /// The owner references, without a copy if the object shares them anyway.
    fn shared_owners(&self) -> Arc<[OwnerReference]> {
        self.meta_ref().owners.into()
    }
}

impl<K: Object> CachedObject for K {
    fn kind_name() -> &'static str {
        K::KIND
    }

    fn informer(client: &Client) -> Informer<Self> {
        Informer::new(client).without_managed_fields().decoded_by(unknown_fields::decode)
    }

    fn read(json: &Raw) -> Result<Self, Error> {
        unknown_fields::decode(&client::without_managed_fields(json))
    }

    fn meta_ref(&self) -> MetaRef<'_> {
        let meta = self.metadata();
        MetaRef {
            labels: meta.labels.as_ref().unwrap_or(&NO_LABELS),
            owners: meta.owner_references.as_deref().unwrap_or_default(),
            finalizers: meta.finalizers.as_deref().unwrap_or_default(),
            is_terminating: self.is_terminating(),
        }
    }

    fn version(&self) -> Option<String> {
        self.metadata().resource_version.clone()
    }

    fn reference(&self) -> ObjectReference {
        client::reference(self)
    }
}

/// The reference to an object of which only the identity is known.
pub(crate) fn reference(collection: &client::Target, kind: &str, key: &Key, uid: String) -> ObjectReference {
    let client::Target { group, version, .. } = collection;
    ObjectReference {
        api_version: Some(if group.is_empty() { version.clone() } else { format!("{group}/{version}") }),
        kind: Some(kind.to_owned()),
        namespace: Some(key.namespace.clone()).filter(|namespace| !namespace.is_empty()),
        name: Some(key.name.clone()),
        uid: Some(uid),
        ..Default::default()
    }
}
