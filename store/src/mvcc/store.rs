//! The MVCC store and its elementary changes.

use std::collections::VecDeque;
use std::sync::Arc;

use proto::kv::Event;

use super::index::Index;
use super::lease::{Lease, Leases};
use super::{Error, KeyRange, Record};
use crate::planted::{Bug, planted};

/// Keys, revisions and leases.
///
/// `keys` serves "what is in this range at that revision", and `log` "what changed since". Both hold the same records.
/// `log` starts at the compacted revision, or earlier until [`Store::sweep`] has caught up.
#[derive(Debug)]
pub(crate) struct Store {
    pub(super) keys: Index,
    pub(super) log: VecDeque<Arc<Record>>,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    pub(super) leases: Leases,
    pub(super) size: usize,
}

impl Default for Store {
    /// An empty store is at revision 1 and has never been compacted, as in etcd.
    fn default() -> Self {
        Self {
            keys: Index::default(),
            log: VecDeque::new(),
            revision: 1,
            compacted: -1,
            leases: Leases::default(),
            size: 0,
        }
    }
}

impl Store {
    /// Revision of the last change.
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Oldest revision that can be read, or -1.
    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Bytes of memory held by keys and values, about.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// The part of [`Store::size`] that no compaction frees. Visits every key.
    pub(crate) fn live_size(&self) -> usize {
        self.keys.all(self.revision).map(|record| record.size()).sum()
    }

    /// The revision to compact to, so that about `bytes` of replaced and deleted values remain.
    pub(crate) fn revision_retaining(&self, bytes: usize) -> i64 {
        let mut retained = 0;
        let oldest = self.log.iter().rev().find(|record| {
            retained += self.previous(record).map_or(0, |previous| previous.size());
            retained += if record.is_tombstone() { record.size() } else { 0 };
            retained > bytes
        });
        oldest.map_or(self.compacted, |record| record.revision)
    }

    /// Keys in the index, among them deleted ones that are not swept yet.
    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Keys that exist at the newest revision.
    pub(crate) fn live_key_count(&self) -> usize {
        self.keys.all(self.revision).count()
    }

    /// The lease, if it exists.
    pub(crate) fn lease(&self, id: i64) -> Option<&Lease> {
        self.leases.get(id)
    }

    /// All leases, by ID.
    pub(crate) fn leases(&self) -> impl Iterator<Item = (i64, &Lease)> {
        self.leases.iter()
    }

    /// Adds a lease.
    pub(crate) fn grant(&mut self, id: i64, ttl: i64) -> Result<(), Error> {
        self.leases.grant(id, ttl)
    }

    /// Ends a lease and deletes its keys in one revision.
    pub(crate) fn revoke(&mut self, id: i64) -> Result<(), Error> {
        let lease = self.leases.remove(id)?;
        let mut write = Write::begin(self);
        for key in lease.keys {
            write.delete_one(&key);
        }
        write.end();
        Ok(())
    }

    /// Makes everything before `revision` unreadable. Memory comes back with [`Store::sweep`].
    pub(crate) fn compact(&mut self, revision: i64) -> Result<(), Error> {
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        self.compacted = revision;
        Ok(())
    }

    /// Moves to a later revision without a change, and compacts all before it.
    pub(crate) fn skip_to(&mut self, revision: i64) {
        assert!(revision > self.revision, "revisions only grow");
        (self.revision, self.compacted) = (revision, revision);
    }

    /// Frees what compaction made unreadable, at most `limit` changes at a time so that the calling thread can
    /// let others in between. False when nothing is left to do. No reader notices whether it ran.
    pub(crate) fn sweep(&mut self, limit: usize) -> bool {
        for _ in 0..limit {
            let Some(front) = self.log.pop_front_if(|front| front.revision < self.compacted) else {
                return self.sweep_newest();
            };
            self.trim(&front);
        }
        true
    }

    /// Changes at the compacted revision itself stay in the log for watchers, but hide older ones.
    fn sweep_newest(&mut self) -> bool {
        let compacted = self.compacted;
        let newest: Vec<_> =
            self.log.iter().take_while(|record| record.revision == compacted).cloned().collect();
        newest.iter().for_each(|record| self.trim(record));
        false
    }

    fn trim(&mut self, change: &Record) {
        let size = &mut self.size;
        self.keys.trim(change.key(), self.compacted, |record| *size -= record.size());
        if self.log.len() * 4 < self.log.capacity() {
            self.log.shrink_to(self.log.len() * 2);
        }
    }

    /// The key as a reader at the revision sees it.
    pub(super) fn get(&self, key: &[u8], revision: i64) -> Option<&Arc<Record>> {
        self.keys.get(key, revision)
    }

    /// Records of the range at the revision, in the order of keys.
    pub(super) fn select<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: i64,
    ) -> impl Iterator<Item = &'a Arc<Record>> + 'a {
        let found = (!range.is_empty()).then(|| self.keys.range(range.bounds(), revision));
        found.into_iter().flatten()
    }

    /// Adds a change to both indexes. Its revision is not less than that of any other.
    pub(super) fn insert(&mut self, record: Arc<Record>) {
        self.size += record.size();
        self.log.push_back(record.clone());
        self.keys.push(record);
    }

    /// Changes in the range from revision `from` on, whole revisions only and no more of them once
    /// `limit` bytes are reached; and the revision up to which that is all there was.
    pub(crate) fn changes(
        &self,
        range: &KeyRange,
        from: i64,
        limit: usize,
        wanted: &EventFilter,
    ) -> Result<(Vec<Event>, i64), Error> {
        if from < self.compacted && !planted(Bug::WatchSkipsCompacted) {
            return Err(Error::Compacted);
        }
        let start = self.log.partition_point(|record| record.revision < from);
        let (mut events, mut size, mut last) = (Vec::new(), 0, 0);
        for record in self.log.range(start..) {
            if size >= limit && record.revision != last {
                return Ok((events, record.revision - 1));
            }
            last = record.revision;
            let skip = if record.is_tombstone() { !wanted.deletes } else { !wanted.puts };
            if skip || !range.contains(record.key()) {
                // Counted, or the replay of a quiet range would hold the lock for the whole history.
                size += 1;
                continue;
            }
            let previous = if wanted.previous { self.previous(record) } else { None };
            size += record.data.len() + previous.map_or(0, |previous| previous.value().len()) + 64;
            events.push(record.to_event(previous.map(|previous| &**previous)));
        }
        Ok((events, self.revision))
    }

    /// All changes after a revision.
    pub(crate) fn records_after(&self, revision: i64) -> Vec<Arc<Record>> {
        let start = self.log.partition_point(|record| record.revision <= revision);
        self.log.range(start..).cloned().collect()
    }

    /// The key before this change, unless it has been compacted.
    fn previous(&self, record: &Record) -> Option<&Arc<Record>> {
        let before = record.revision - 1;
        if before < self.compacted || (record.version == 1 && !record.is_tombstone()) {
            return None;
        }
        self.get(record.key(), before)
    }
}

/// Which events a watcher receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventFilter {
    pub(crate) puts: bool,
    pub(crate) deletes: bool,
    /// Whether events carry `prev_kv`.
    pub(crate) previous: bool,
}

/// Changes that share one revision. Reads through it see its own changes.
pub(super) struct Write<'a> {
    pub(super) store: &'a mut Store,
    changes: u32,
}

impl<'a> Write<'a> {
    pub(super) fn begin(store: &'a mut Store) -> Self {
        Self { store, changes: 0 }
    }

    /// The revision its reads are made at.
    pub(super) fn revision(&self) -> i64 {
        self.store.revision + i64::from(self.changes > 0)
    }

    /// Makes the changes the store's newest revision, if there are any, and returns that.
    pub(super) fn end(self) -> i64 {
        self.store.revision = self.revision();
        self.store.revision
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8], lease: i64) {
        let revision = self.store.revision + 1;
        let alive = self.store.keys.newest(key).filter(|record| !record.is_tombstone());
        let (created, version, old_lease) =
            alive.map_or((revision, 1, 0), |record| (record.created, record.version + 1, record.lease));
        self.store.leases.attach(key, old_lease, lease);
        self.insert(Record { created, revision, version, lease, ..Record::of(key, value) });
    }

    /// Deletes the range, and returns the number of keys deleted.
    pub(super) fn delete(&mut self, range: &KeyRange) -> i64 {
        let records: Vec<_> = self.store.select(range, self.revision()).cloned().collect();
        records.iter().for_each(|record| self.delete_one(record.key()));
        records.len() as i64
    }

    fn delete_one(&mut self, key: &[u8]) {
        let Some(record) = self.store.get(key, self.revision()) else { return };
        let lease = record.lease;
        self.store.leases.attach(key, lease, 0);
        self.insert(Record { revision: self.store.revision + 1, ..Record::of(key, &[]) });
    }

    fn insert(&mut self, record: Record) {
        self.store.insert(Arc::new(Record { sub: self.changes, ..record }));
        self.changes += 1;
    }
}
