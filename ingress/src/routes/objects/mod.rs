//! Projections of the watched kinds, with only the fields that the ingress uses, and the reflector store of one kind.

pub(crate) mod copies;
pub(crate) mod core;
pub(crate) mod crd;
pub(crate) mod gateway;
pub(crate) mod ingress;
pub(crate) mod referenced;

use client::projection::PartialMetadata;
use client::{Key, ReflectorEvent};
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
    /// The creation timestamp in RFC 3339 and UTC, which sorts as text.
    pub created: Text,
    /// The fields that routing depends on.
    pub body: B,
    /// The fields whose change builds no new table, unless [`Store::apply_comparing`] says so.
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
pub(crate) struct ObservedCondition {
    r#type: Text,
    status: Text,
}

/// Whether the condition `kind` is True.
pub(crate) fn is_condition_true(conditions: &[ObservedCondition], kind: &str) -> bool {
    conditions.iter().any(|condition| *condition.r#type == *kind && &*condition.status == "True")
}

/// The first half of the text's SHA-256.
pub(crate) fn digest(text: &str) -> u128 {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref()[..16].iter().fold(0, |all, byte| all << 8 | u128::from(*byte))
}

/// A DNS label for an object that stands for `source`. Its 96 bits of hash keep tenants from choosing another's.
pub(crate) fn derived_name(prefix: &str, source: &Key) -> String {
    let source = source.to_string();
    let valid = |character| if matches!(character, 'a'..='z' | '0'..='9') { character } else { '-' };
    let readable: String = source.chars().map(valid).take(37 - prefix.len()).collect();
    format!("{prefix}-{readable}-{:024x}", digest(&source) >> 32)
}

/// The key of an event's object; `None` for a list.
pub(crate) fn changed_key(event: &ReflectorEvent) -> Option<Key> {
    let ReflectorEvent::Changed(change) = event else { return None };
    PartialMetadata::parse(&change.object).map(|metadata| metadata.key)
}

/// The objects of one kind.
pub(crate) struct Store<B, S = NoStatus>(client::Store<Box<Object<B, S>>>);

impl<B, S> Default for Store<B, S> {
    fn default() -> Self {
        Self(client::Store::default())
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
        name: &'a str,
    ) -> impl Iterator<Item = (&'a Key, &'a Object<B, S>)> {
        self.0.in_namespace(name).map(|(key, object)| (key, &**object))
    }
}

impl<B: DeserializeOwned + PartialEq, S: DeserializeOwned> Store<B, S> {
    /// Applies a reflector event. Returns whether more than a status may have changed.
    pub(crate) fn apply(&mut self, event: &ReflectorEvent) -> bool {
        self.apply_comparing(event, |_, _| false)
    }

    /// Applies a reflector event for a kind whose status the table's build reads. Returns whether more than a status
    /// may have changed, or the new status `differs` from the old object's in what is read.
    pub(crate) fn apply_comparing(
        &mut self,
        event: &ReflectorEvent,
        differs: impl Fn(&Object<B, S>, &S) -> bool,
    ) -> bool {
        let mut is_same = false;
        self.0.apply(event, |metadata, json, old| {
            let PartialMetadata { key, uid, resource_version, generation, creation_timestamp, .. } = metadata;
            let parsed =
                serde_json::from_slice(json).and_then(|body: B| Ok((body, serde_json::from_slice(json)?)));
            // The error's message is not logged, because it may quote a Secret.
            let log = |column: &usize| warn!(%key, column, "ignoring an object that cannot be decoded");
            let (body, status) = parsed.map_err(|error| error.column()).inspect_err(log).ok()?;
            // The old body is kept, with what was derived from it.
            let same = old.filter(|old| *old.uid == *uid && old.generation == generation && old.body == body);
            is_same = same.as_ref().is_some_and(|old| !differs(old, &status));
            let body = same.map_or(body, |old| old.body);
            let (version, created) = (resource_version.into(), creation_timestamp.into());
            Some(Box::new(Object { uid: uid.into(), version, generation, created, body, status }))
        });
        !is_same || matches!(event, ReflectorEvent::Replaced(..))
    }
}
