//! A map of projections that a list-and-watch keeps current, as client-go's `cache.Store`.

use std::collections::BTreeMap;

use crate::projection::PartialMetadata;
use crate::{Key, Raw, RawKind, ReflectorEvent};

/// The objects of one collection, for a single owner that applies the events itself. [`crate::Cache`] is the shared
/// variant, with indexes and handlers.
#[derive(Debug)]
pub struct Store<T>(BTreeMap<Key, T>);

impl<T> Default for Store<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> Store<T> {
    /// Looks up one object.
    pub fn get(&self, key: &Key) -> Option<&T> {
        self.0.get(key)
    }

    /// All objects, in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &T)> {
        self.0.iter()
    }

    /// The objects of one namespace, in the order of their names.
    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = (&'a Key, &'a T)> {
        self.0.range(Key::new(namespace, "")..).take_while(move |(key, _)| key.namespace == namespace)
    }

    /// Applies an event. `project` makes the new value from an object's metadata, its JSON and the previous value;
    /// `None` leaves the object out. It is not called for a deletion.
    pub fn apply(
        &mut self,
        event: &ReflectorEvent,
        mut project: impl FnMut(PartialMetadata, &Raw, Option<T>) -> Option<T>,
    ) {
        let (mut replaced, objects, is_deleted) = match event {
            ReflectorEvent::Replaced(items, _) => (Some(std::mem::take(&mut self.0)), &items[..], false),
            ReflectorEvent::Changed(event) => {
                (None, std::slice::from_ref(&event.object), event.kind == RawKind::Deleted)
            }
        };
        for json in objects {
            let Some(metadata) = PartialMetadata::parse(json) else { continue };
            let key = metadata.key.clone();
            let old = replaced.as_mut().unwrap_or(&mut self.0).remove(&key);
            if !is_deleted && let Some(new) = project(metadata, json, old) {
                self.0.insert(key, new);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RawEvent;

    #[test]
    fn passes_the_previous_value_and_drops_deleted_objects() {
        let object = |name: &str| Raw::from(format!(r#"{{"metadata":{{"namespace":"n","name":"{name}"}}}}"#));
        let list = |names: &[&str]| {
            ReflectorEvent::Replaced(names.iter().map(|name| object(name)).collect(), "1".into())
        };
        let change = |kind, name| ReflectorEvent::Changed(RawEvent { kind, object: object(name) });
        let mut store = Store::default();
        for event in [
            list(&["a", "b", "c"]),
            list(&["a", "b"]),
            change(RawKind::Modified, "a"),
            change(RawKind::Deleted, "b"),
        ] {
            store.apply(&event, |_, _, old| Some(old.unwrap_or(0) + 1));
        }
        assert_eq!(Vec::from_iter(store.in_namespace("n")), [(&Key::new("n", "a"), &3)]);
        assert_eq!(store.in_namespace("m").count(), 0);
    }
}
