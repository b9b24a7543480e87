//! The objects of a cache that exist, but whose newest state cannot be decoded.

use std::collections::HashMap;

use crate::Key;
use crate::projection::PartialMetadata;

#[derive(Default)]
pub(crate) struct Unreadable {
    objects: HashMap<Key, PartialMetadata>,
    /// For each namespace and UID, how many of the objects have it or are controlled by it.
    counts: HashMap<(String, String), usize>,
}

impl Unreadable {
    pub(crate) fn insert(&mut self, metadata: PartialMetadata) {
        self.remove(&metadata.key);
        affected_uids(&metadata).for_each(|uid| *self.counts.entry(uid).or_default() += 1);
        self.objects.insert(metadata.key.clone(), metadata);
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        let Some(metadata) = self.objects.remove(key) else { return };
        for uid in affected_uids(&metadata) {
            if let Some(count) = self.counts.remove(&uid).filter(|count| *count > 1) {
                self.counts.insert(uid, count - 1);
            }
        }
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.objects.contains_key(key)
    }

    pub(crate) fn affects(&self, namespace: &str, uid: &str) -> bool {
        !self.counts.is_empty() && self.counts.contains_key(&(namespace.to_owned(), uid.to_owned()))
    }
}

/// The object's UID and its controller's, each with the namespace: an owner reference reaches no further.
fn affected_uids(object: &PartialMetadata) -> impl Iterator<Item = (String, String)> {
    let uids = std::iter::once(&object.uid).chain(&object.controller_uid);
    uids.map(|uid| (object.key.namespace.clone(), uid.clone()))
}
