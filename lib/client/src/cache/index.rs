//! An index of a cache's objects, as client-go's `Indexer`.

use std::any::Any;
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use process::contain;

use super::objects::{Item, downcast};
use crate::Cached;

/// The function that derives an object's index values, as client-go's `IndexFunc`.
pub(crate) enum IndexBy<K> {
    /// `None` leaves it out.
    One(fn(&K) -> Option<&str>),
    Many(fn(&K) -> Vec<String>),
}

/// Holds the object itself and no copy of its key, so an entry costs one pointer.
struct Entry<K>(Arc<K>);

impl<K: Cached> Ord for Entry<K> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.sort_key().cmp(&other.0.sort_key())
    }
}

impl<K: Cached> PartialOrd for Entry<K> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<K: Cached> PartialEq for Entry<K> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<K: Cached> Eq for Entry<K> {}

/// One index: for each value, the objects that have it.
pub(crate) struct Indexer<K> {
    by: IndexBy<K>,
    entries: HashMap<String, BTreeSet<Entry<K>>>,
}

/// An index of any kind. Indexes keep their type: a pod has an entry for each label, and an [`Item`] is two pointers.
pub(crate) trait AnyIndexer: Any + Send + Sync {
    fn apply(&mut self, old: Option<&Item>, new: Option<&Item>);
    fn clear(&mut self);
}

impl<K: Cached> AnyIndexer for Indexer<K> {
    fn apply(&mut self, old: Option<&Item>, new: Option<&Item>) {
        self.update(old.map(downcast::<K>).as_ref(), new.map(downcast::<K>).as_ref());
    }

    fn clear(&mut self) {
        self.entries.clear();
    }
}

impl<K: Cached> Indexer<K> {
    pub(crate) fn new(by: IndexBy<K>) -> Self {
        Self { by, entries: HashMap::new() }
    }

    /// The objects with this value, in the order of their keys.
    pub(crate) fn get(&self, value: &str) -> Vec<Arc<K>> {
        let entries = self.entries.get(value);
        entries.map(|entries| entries.iter().map(|entry| entry.0.clone()).collect()).unwrap_or_default()
    }

    pub(crate) fn count(&self, value: &str) -> usize {
        self.entries.get(value).map_or(0, BTreeSet::len)
    }

    pub(crate) fn values(&self) -> Vec<String> {
        let mut values: Vec<_> = self.entries.keys().cloned().collect();
        values.sort_unstable();
        values
    }

    /// Moves an object's entries from `old` to `new`. An object for which the index function panics is left out.
    pub(crate) fn update(&mut self, old: Option<&Arc<K>>, new: Option<&Arc<K>>) {
        match self.by {
            IndexBy::One(by) => {
                let before = old.and_then(|old| contain(|| by(old)).ok()?);
                let now = new.and_then(|new| contain(|| by(new)).ok()?);
                self.update_entries(old, before.as_slice(), new, now.as_slice());
            }
            IndexBy::Many(by) => {
                let values = |object: Option<&Arc<K>>| {
                    object.and_then(|object| contain(|| by(object)).ok()).unwrap_or_default()
                };
                let mut now = values(new);
                now.sort_unstable();
                self.update_entries(old, &values(old), new, &now);
            }
        }
    }

    /// Removes the entries for `before` and adds those for `now`, which must be sorted.
    fn update_entries<V>(&mut self, old: Option<&Arc<K>>, before: &[V], new: Option<&Arc<K>>, now: &[V])
    where
        V: AsRef<str> + Ord,
    {
        for value in before.iter().filter(|value| now.binary_search(value).is_err()).map(AsRef::as_ref) {
            let (Some(old), Some(entries)) = (old, self.entries.get_mut(value)) else { continue };
            entries.remove(&Entry(old.clone()));
            if entries.is_empty() {
                self.entries.remove(value);
            }
        }
        let Some(new) = new else { return };
        for value in now.iter().map(AsRef::as_ref) {
            match self.entries.get_mut(value) {
                Some(entries) => drop(entries.replace(Entry(new.clone()))),
                None => drop(self.entries.insert(value.to_owned(), BTreeSet::from([Entry(new.clone())]))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::ConfigMap;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn finalizers(map: &ConfigMap) -> Vec<String> {
        map.metadata.finalizers.clone().unwrap_or_default()
    }

    fn first(map: &ConfigMap) -> Option<&str> {
        Some(map.metadata.finalizers.as_ref()?.first()?)
    }

    #[test]
    fn an_index_agrees_with_a_scan() {
        let mut random = StdRng::seed_from_u64(17);
        let (mut one, mut many) =
            (Indexer::new(IndexBy::One(first)), Indexer::new(IndexBy::Many(finalizers)));
        let mut all = BTreeMap::new();
        for step in 0..500 {
            let (name, mut map) = (random.random_range(0..8).to_string(), ConfigMap::default());
            map.metadata.name = Some(name.clone());
            map.metadata.generation = Some(step);
            let values = (0..random.random_range(0..4)).map(|_| random.random_range(0..4).to_string());
            map.metadata.finalizers = Some(values.collect());
            let new = random.random_bool(0.7).then(|| Arc::new(map));
            let old = match &new {
                Some(new) => all.insert(name, new.clone()),
                None => all.remove(&name),
            };
            one.update(old.as_ref(), new.as_ref());
            many.update(old.as_ref(), new.as_ref());
            for value in ["0", "1", "2", "3"] {
                let scan = |has: &dyn Fn(&ConfigMap) -> bool| -> Vec<_> {
                    all.values().filter(|map| has(map)).cloned().collect()
                };
                assert_eq!(one.get(value), scan(&|map| first(map) == Some(value)), "step {step}");
                assert_eq!(many.get(value), scan(&|map| finalizers(map).iter().any(|it| it == value)));
                assert_eq!(many.values().iter().any(|it| it == value), many.count(value) > 0);
            }
        }
    }
}
