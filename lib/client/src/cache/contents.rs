//! A cache's state: objects, indexes, and our own writes that the watch has not delivered yet. It combines
//! client-go's `ThreadSafeStore` and `MutationCache`; [`crate::Cache`] puts a lock around it.

use std::collections::{BTreeMap, HashMap, HashSet, btree_map};
use std::sync::Arc;

use super::index::{AnyIndexer, IndexBy, Indexer};
use super::objects::{Erased, Item, ONE_TYPE, Objects, packed};
use super::unreadable::Unreadable;
use crate::projection::PartialMetadata;
use crate::{Identity, Key};

/// What happened to one object. Both sides are there for an update; after a re-list an update may
/// stand for several. Both have the same UID: a recreated object is a deletion, then an addition.
#[derive(Clone, Debug)]
pub struct Change<K: ?Sized> {
    /// The state before; `None` for a new object.
    pub old: Option<Arc<K>>,
    /// The state now; `None` for a deleted object.
    pub new: Option<Arc<K>>,
}

impl<K: ?Sized> Change<K> {
    /// The newest known state.
    pub fn object(&self) -> &Arc<K> {
        self.new.as_ref().or(self.old.as_ref()).expect("a change has at least one side")
    }
}

/// An object for which our own write is ahead of the watch.
struct PendingWrite {
    /// The state that handlers were last notified of.
    notified: Option<Item>,
    /// The last known state if our write removed the object.
    removed_state: Option<Item>,
    /// The write came before the newest list request. If the list lacks it, a restore has undone it.
    precedes_list: bool,
}

#[derive(Default)]
pub(crate) struct Contents {
    store: Objects,
    indexes: Vec<Box<dyn AnyIndexer>>,
    pending: HashMap<Key, PendingWrite>,
    /// The resourceVersion that the watch has reached.
    version: u64,
    /// The resourceVersion of the newest list. The watch delivers no event at or before it.
    list_version: u64,
    /// Our writes whose response came after a list that already lacked the object.
    missed: BTreeMap<Key, Item>,
    pub(crate) unreadable: Unreadable,
}

impl Contents {
    pub(crate) fn objects(&self) -> &Objects {
        &self.store
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&Item> {
        self.store.get(&packed(key))
    }

    pub(crate) fn in_namespace(&self, namespace: &str) -> btree_map::Range<'_, Box<str>, Item> {
        let [start, end] = ["\0", "\x01"].map(|separator| [namespace, separator].concat().into_boxed_str());
        self.store.range(start..end)
    }

    /// Adds an index and returns its position.
    pub(crate) fn add_index<K: crate::Cached>(&mut self, by: IndexBy<K>) -> usize {
        let mut index = Indexer::new(by);
        self.store.values().for_each(|object| index.apply(None, Some(object)));
        self.indexes.push(Box::new(index));
        self.indexes.len() - 1
    }

    pub(crate) fn indexer<K: crate::Cached>(&self, index: usize) -> &Indexer<K> {
        (&*self.indexes[index] as &dyn std::any::Any).downcast_ref().expect(ONE_TYPE)
    }

    fn put(&mut self, key: &Key, object: Item) -> Option<Item> {
        let before = self.store.insert(packed(key), object.clone());
        self.indexes.iter_mut().for_each(|index| index.apply(before.as_ref(), Some(&object)));
        before
    }

    fn take(&mut self, key: &Key) -> Option<Item> {
        let before = self.store.remove(&packed(key))?;
        self.indexes.iter_mut().for_each(|index| index.apply(Some(&before), None));
        Some(before)
    }

    /// Records the response to our own write. The watch may be past it, and the object gone by now.
    pub(crate) fn record_write(&mut self, object: Item) {
        let key = object.identity().key();
        let known = self.get(&key).map_or(0, |known| known.identity().revision);
        if object.identity().revision <= self.version.max(known) {
            if known == 0 && object.identity().revision <= self.list_version {
                self.missed.insert(key, object);
            }
            return;
        }
        let notified = self.put(&key, object);
        self.mark_pending(key, notified, None);
    }

    pub(crate) fn has_missed(&self) -> bool {
        !self.missed.is_empty()
    }

    /// Takes the deletions of objects that we wrote and that neither list nor watch will deliver.
    pub(crate) fn take_missed(&mut self) -> Vec<Change<dyn Erased>> {
        let mut missed = std::mem::take(&mut self.missed);
        missed.retain(|key, _| self.get(key).is_none());
        missed.into_values().map(|old| Change { old: Some(old), new: None }).collect()
    }

    fn mark_pending(&mut self, key: Key, before: Option<Item>, removed_state: Option<Item>) {
        let notified = self.pending.remove(&key).map_or(before, |pending| pending.notified);
        self.pending.insert(key, PendingWrite { notified, removed_state, precedes_list: false });
    }

    /// A consistent list is about to be requested.
    pub(crate) fn begin_list(&mut self) {
        self.pending.values_mut().for_each(|pending| pending.precedes_list = true);
    }

    /// Records that our own write deleted this object.
    pub(crate) fn record_removal(&mut self, key: &Key, uid: &str) {
        if self.get(key).is_some_and(|known| known.identity().uid == uid) {
            let notified = self.take(key);
            self.mark_pending(key.clone(), notified.clone(), notified);
        }
    }

    /// Applies an ADDED or MODIFIED event.
    pub(crate) fn apply_change(&mut self, object: Item) -> Change<dyn Erased> {
        self.version = object.identity().revision;
        let key = object.identity().key();
        self.unreadable.remove(&key);
        let new = Some(object.clone());
        let Some(pending) = self.pending.get_mut(&key) else {
            return Change { old: self.put(&key, object), new };
        };
        let old = std::mem::replace(&mut pending.notified, new.clone());
        let is_gone = pending.removed_state.as_ref().is_some_and(|removed_state| {
            removed_state.identity().uid == object.identity().uid
                || removed_state.identity().revision > object.identity().revision
        });
        if !is_gone
            && self.get(&key).is_none_or(|known| known.identity().revision <= object.identity().revision)
        {
            self.pending.remove(&key);
            self.put(&key, object);
        }
        Change { old, new }
    }

    /// Applies a DELETED event.
    pub(crate) fn apply_deletion(&mut self, object: Item) -> Change<dyn Erased> {
        let notified = self.remove_deleted(object.identity());
        Change { old: notified.or(Some(object)), new: None }
    }

    /// Applies a DELETED event whose object cannot be decoded. `None` if no state of it ever could.
    pub(crate) fn apply_unreadable_deletion(
        &mut self,
        metadata: &PartialMetadata,
    ) -> Option<Change<dyn Erased>> {
        let known =
            self.last_readable(metadata).or_else(|| self.pending.get(&metadata.key)?.removed_state.clone());
        let PartialMetadata { key: Key { namespace, name }, uid, .. } = metadata;
        let old = self
            .remove_deleted(Identity { namespace, name, uid, revision: metadata.revision() })
            .or(known.filter(|known| known.identity().uid == metadata.uid))?;
        Some(Change { old: Some(old), new: None })
    }

    /// The cached state of an object whose newest state cannot be decoded.
    pub(crate) fn last_readable(&self, metadata: &PartialMetadata) -> Option<Item> {
        self.get(&metadata.key).filter(|known| known.identity().uid == metadata.uid).cloned()
    }

    /// Removes a deleted object. Returns the state that handlers last saw, if our own write was ahead of it.
    fn remove_deleted(&mut self, object: Identity<'_>) -> Option<Item> {
        self.version = object.revision;
        let key = object.key();
        self.unreadable.remove(&key);
        let (notified, removed_state) = self
            .pending
            .remove(&key)
            .map_or((None, None), |pending| (pending.notified, pending.removed_state));
        let newest = self.get(&key).or(removed_state.as_ref());
        if newest.is_some_and(|known| {
            known.identity().uid != object.uid && known.identity().revision > object.revision
        }) {
            self.mark_pending(key, None, removed_state);
        } else {
            self.take(&key);
        }
        notified
    }

    /// Replaces the contents with a list at `version`. Returns the changes since handlers were last notified.
    pub(crate) fn replace(&mut self, fresh: Vec<Item>, version: u64) -> Vec<Change<dyn Erased>> {
        // After a restore, equal revisions do not mean equal states.
        let is_restored = version < std::mem::replace(&mut self.version, version);
        let mut before = std::mem::take(&mut self.store);
        let mut pending = std::mem::take(&mut self.pending);
        let (mut written, mut changes) = (Vec::new(), Vec::new());
        let listed: HashSet<_> = fresh.iter().map(|object| object.identity().uid).collect();
        self.list_version = version;
        for (key, pending) in &mut pending {
            let may_be_newer = !pending.precedes_list && !is_restored;
            let is_newer = |own: &Item| may_be_newer && own.identity().revision > version;
            let own = before.remove(&packed(key));
            // Readers have seen our write, so handlers get its deletion although they never got the write.
            let last = own.as_ref().or(pending.removed_state.as_ref());
            if let Some(last) = last.filter(|last| !is_newer(last) && !listed.contains(last.identity().uid)) {
                let notified = pending
                    .notified
                    .take()
                    .filter(|notified| notified.identity().revision != last.identity().revision);
                let states = notified.into_iter().chain([last.clone()]);
                changes.extend(states.map(|old| Change { old: Some(old), new: None }));
            }
            written.extend(own.filter(is_newer));
            pending.removed_state.take_if(|_| !may_be_newer);
            if let Some(notified) = pending.notified.take() {
                before.insert(packed(key), notified);
            }
        }
        self.indexes.iter_mut().for_each(|index| index.clear());
        for new in fresh {
            let key = new.identity().key();
            let mut old = before.remove(&packed(&key));
            if let Some(predecessor) = old.take_if(|old| old.identity().uid != new.identity().uid) {
                changes.push(Change { old: Some(predecessor), new: None });
            }
            if is_restored
                || old.as_ref().is_none_or(|old| old.identity().revision != new.identity().revision)
            {
                changes.push(Change { old, new: Some(new.clone()) });
            }
            self.put(&key, new);
        }
        changes.extend(before.into_values().map(|old| Change { old: Some(old), new: None }));
        for (key, pending) in pending {
            if let Some(removed_state) = pending.removed_state {
                self.record_removal(&key, removed_state.identity().uid);
            }
        }
        for object in written {
            self.record_write(object);
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    fn pod(name: &str, revision: u64, node: &str) -> Arc<Pod> {
        let meta =
            json!({"name": name, "namespace": "a", "uid": name, "resourceVersion": revision.to_string()});
        Arc::new(api::decode::from_value(&json!({"metadata": meta, "spec": {"nodeName": node}})).unwrap())
    }

    fn node(pod: &Pod) -> Option<&str> {
        pod.spec.as_ref()?.node_name.as_deref()
    }

    fn revisions(change: &Change<dyn Erased>) -> (Option<u64>, Option<u64>) {
        (
            change.old.as_ref().map(|old| old.identity().revision),
            change.new.as_ref().map(|new| new.identity().revision),
        )
    }

    #[test]
    fn an_older_event_is_reported_without_undoing_our_write() {
        let mut contents = Contents::default();
        contents.apply_change(pod("p", 1, "n1"));
        contents.record_write(pod("p", 5, "n5"));
        assert_eq!(revisions(&contents.apply_change(pod("p", 3, "n3"))), (Some(1), Some(3)));
        assert_eq!(contents.get(&Key::new("a", "p")).unwrap().identity().revision, 5);
        assert_eq!(revisions(&contents.apply_change(pod("p", 5, "n5"))), (Some(3), Some(5)));
        assert_eq!(revisions(&contents.apply_change(pod("p", 6, "n5"))), (Some(5), Some(6)));
    }

    #[test]
    fn what_we_removed_stays_gone_until_the_watch_agrees() {
        let mut contents = Contents::default();
        contents.apply_change(pod("p", 1, "n1"));
        contents.record_removal(&Key::new("a", "p"), "p");
        contents.apply_change(pod("p", 2, "n1"));
        assert!(contents.objects().is_empty());
        contents.replace(vec![pod("p", 2, "n1")], 2);
        assert!(contents.objects().is_empty());
        assert_eq!(revisions(&contents.apply_deletion(pod("p", 3, "n1"))), (Some(2), None));
        contents.apply_change(pod("p", 4, "n1"));
        assert_eq!(contents.objects().len(), 1);
    }

    #[test]
    fn a_list_from_before_our_write_does_not_hide_it() {
        let mut contents = Contents::default();
        contents.record_write(pod("new", 8, ""));
        assert!(
            contents
                .replace(vec![pod("old", 3, "")], 7)
                .iter()
                .all(|change| change.object().identity().name == "old")
        );
        assert_eq!(contents.objects().len(), 2);
        assert_eq!(revisions(&contents.apply_change(pod("new", 8, ""))), (None, Some(8)));
    }

    #[test]
    fn an_index_reflects_every_change() {
        let mut contents = Contents::default();
        contents.apply_change(pod("p", 1, "n1"));
        let index = contents.add_index(IndexBy::One(node));
        contents.record_write(pod("q", 2, "n1"));
        assert_eq!(contents.indexer::<Pod>(index).get("n1").len(), 2);
        contents.apply_change(pod("p", 3, "n2"));
        contents.apply_deletion(pod("q", 4, "n1"));
        assert!(contents.indexer::<Pod>(index).get("n1").is_empty());
        contents.replace(vec![pod("r", 9, "n2")], 9);
        assert_eq!(contents.indexer::<Pod>(index).get("n2")[0].identity().name, "r");
    }

    fn recreated(name: &str, revision: u64) -> Arc<Pod> {
        let mut pod = pod(name, revision, "");
        Arc::make_mut(&mut pod).metadata.uid = Some("another".to_owned());
        pod
    }

    #[test]
    fn a_relist_reports_a_recreated_object_as_deleted_and_added() {
        let mut contents = Contents::default();
        contents.apply_change(pod("p", 1, ""));
        let changes = contents.replace(vec![recreated("p", 3)], 3);
        assert_eq!(changes.iter().map(revisions).collect::<Vec<_>>(), [(Some(1), None), (None, Some(3))]);
    }

    #[test]
    fn a_relist_reports_the_end_of_what_only_our_write_had_shown() {
        let mut contents = Contents::default();
        contents.record_write(pod("p", 2, ""));
        let changes = contents.replace(vec![recreated("p", 4)], 4);
        assert_eq!(changes.iter().map(revisions).collect::<Vec<_>>(), [(Some(2), None), (None, Some(4))]);
    }

    #[test]
    fn a_response_that_a_relist_overtook_is_reported_as_deleted() {
        let mut contents = Contents::default();
        contents.replace(vec![pod("kept", 1, "")], 3);
        contents.record_write(pod("kept", 1, ""));
        contents.record_write(pod("gone", 2, ""));
        assert_eq!(contents.take_missed().iter().map(revisions).collect::<Vec<_>>(), [(Some(2), None)]);
        assert!(!contents.has_missed());
    }

    #[test]
    fn late_events_revive_neither_of_two_namesakes_that_we_removed() {
        let (mut contents, key) = (Contents::default(), Key::new("a", "p"));
        contents.apply_change(pod("p", 1, ""));
        contents.record_removal(&key, "p");
        contents.record_write(recreated("p", 4));
        contents.record_removal(&key, "another");
        contents.apply_change(pod("p", 2, ""));
        assert!(contents.objects().is_empty());
        contents.apply_deletion(pod("p", 3, ""));
        contents.apply_change(recreated("p", 4));
        assert!(contents.objects().is_empty());
        contents.apply_deletion(recreated("p", 5));
        assert!(contents.pending.is_empty());
    }

    #[test]
    fn our_writes_that_a_restore_undid_are_forgotten() {
        // The restored store is behind the watch, or between the watch and our writes.
        for restored in [5, 15] {
            let mut contents = Contents::default();
            contents.replace(vec![pod("removed", 1, "")], 10);
            contents.record_write(pod("created", 20, ""));
            contents.record_removal(&Key::new("a", "removed"), "removed");
            contents.begin_list();
            contents.replace(vec![pod("removed", 1, "")], restored);
            contents.record_write(pod("later", restored + 1, ""));
            let names: Vec<_> = contents.objects().values().map(|pod| pod.identity().name).collect();
            assert_eq!(names, ["later", "removed"]);
        }
    }
}
