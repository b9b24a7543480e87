//! The few fields of each kind that are cached, and the cache of one kind.

pub(crate) mod core;
pub(crate) mod gateway;
pub(crate) mod ingress;

use std::collections::BTreeMap;

use client::{Key, RawKind, Step};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tracing::warn;

/// A string without spare capacity.
pub(crate) type Text = Box<str>;

/// A cached object. `B` and `S` are each read from the whole object.
pub(crate) struct Object<B, S = NoStatus> {
    pub uid: Text,
    pub version: Text,
    pub generation: i64,
    /// RFC 3339 in UTC, which sorts as text.
    pub created: Text,
    /// What routing depends on.
    pub body: B,
    /// What only the status writer reads.
    pub status: S,
}

#[derive(Deserialize)]
pub(crate) struct NoStatus {}

/// A body that is the object's `spec`.
#[derive(Deserialize, PartialEq)]
pub(crate) struct Spec<T: Default> {
    #[serde(default)]
    pub spec: T,
}

/// An entry of `status.conditions`.
#[derive(Deserialize, PartialEq)]
pub(crate) struct Observed {
    r#type: Text,
    status: Text,
}

/// Whether the condition `kind` is True.
pub(crate) fn holds(conditions: &[Observed], kind: &str) -> bool {
    conditions.iter().any(|one| *one.r#type == *kind && &*one.status == "True")
}

/// The objects of one kind.
pub(crate) struct Store<B, S = NoStatus>(BTreeMap<Key, Box<Object<B, S>>>);

impl<B, S> Default for Store<B, S> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<B, S> Store<B, S> {
    pub(crate) fn get(&self, key: &Key) -> Option<&Object<B, S>> {
        self.0.get(key).map(|object| &**object)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &Object<B, S>)> {
        self.0.iter().map(|(key, object)| (key, &**object))
    }

    pub(crate) fn in_namespace<'a>(
        &'a self,
        namespace: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Object<B, S>)> {
        let from = self.0.range(Key::new(namespace, "")..);
        from.take_while(move |(key, _)| key.namespace == namespace).map(|(key, object)| (key, &**object))
    }

    /// In the order that decides conflicts: the oldest first, then by namespace and name.
    pub(crate) fn by_age(&self) -> Vec<(&Key, &Object<B, S>)> {
        let mut all: Vec<_> = self.iter().collect();
        all.sort_by(|(_, one), (_, other)| one.created.cmp(&other.created));
        all
    }
}

impl<B: DeserializeOwned + PartialEq, S: DeserializeOwned> Store<B, S> {
    /// Returns whether more than a status may have changed.
    pub(crate) fn apply(&mut self, step: &Step) -> bool {
        match step {
            Step::Replaced(items, _) => {
                let mut before = std::mem::take(&mut self.0);
                for (key, metadata, json) in items.iter().filter_map(|json| head(json)) {
                    let old = before.remove(&key);
                    self.put(key, metadata, json, old);
                }
                true
            }
            Step::Changed(event) => {
                let Some((key, metadata, json)) = head(&event.object) else { return false };
                let old = self.0.remove(&key);
                event.kind == RawKind::Deleted || self.put(key, metadata, json, old)
            }
        }
    }

    fn put(&mut self, key: Key, metadata: Metadata, json: &[u8], old: Option<Box<Object<B, S>>>) -> bool {
        let parsed =
            serde_json::from_slice(json).and_then(|body: B| Ok((body, serde_json::from_slice(json)?)));
        let (body, status) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => {
                // Not the message, which may quote a Secret.
                warn!(%key, column = error.column(), "left out an object that cannot be read");
                return true;
            }
        };
        let Metadata { uid, resource_version: version, generation, creation_timestamp: created, .. } =
            metadata;
        // The old body is kept, with what was derived from it.
        let same = old.filter(|old| old.uid == uid && old.generation == generation && old.body == body);
        let is_changed = same.is_none();
        let body = same.map_or(body, |old| old.body);
        self.0.insert(key, Box::new(Object { uid, version, generation, created, body, status }));
        is_changed
    }
}

/// The namespace and name of an object.
pub(crate) fn key_of(json: &[u8]) -> Option<Key> {
    head(json).map(|(key, ..)| key)
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    namespace: String,
    name: String,
    uid: Text,
    resource_version: Text,
    generation: i64,
    creation_timestamp: Text,
}

fn head(json: &[u8]) -> Option<(Key, Metadata, &[u8])> {
    #[derive(Deserialize)]
    struct Head {
        metadata: Metadata,
    }
    let mut metadata = serde_json::from_slice::<Head>(json).ok()?.metadata;
    Some((
        Key::new(std::mem::take(&mut metadata.namespace), std::mem::take(&mut metadata.name)),
        metadata,
        json,
    ))
}
