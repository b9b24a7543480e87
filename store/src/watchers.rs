//! Notifies watchers of changes, like etcd's `watchableStore`. Events are not queued: each watcher reads them from the
//! MVCC store, from where it stopped. A slow watcher therefore costs little memory, and loses nothing until compaction
//! overtakes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::mvcc::{KeyRange, RangeIndex, Record};

/// All watchers of a member.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    by_range: Mutex<RangeIndex<Arc<Watcher>>>,
    count: AtomicUsize,
    /// Watchers have been notified of all changes up to this revision.
    notified: AtomicI64,
}

/// One watched range of one client stream.
#[derive(Debug)]
pub(crate) struct Watcher {
    /// Unique on its stream.
    pub(crate) id: i64,
    /// Shared by all who watch the same.
    pub(crate) range: Arc<KeyRange>,
    /// The oldest revision with an event that is not sent yet, or zero.
    pending_from: AtomicI64,
    ready_queue: Arc<ReadyQueue>,
}

/// The watchers of one stream that have pending events.
#[derive(Debug, Default)]
pub(crate) struct ReadyQueue {
    watchers: Mutex<Vec<Arc<Watcher>>>,
    notify: Notify,
}

impl Watchers {
    /// Watches a range from now on.
    pub(crate) fn add(&self, id: i64, range: KeyRange, ready_queue: &Arc<ReadyQueue>) -> Arc<Watcher> {
        let mut by_range = self.by_range.lock();
        let range = by_range.same(&range).map_or_else(|| Arc::new(range), |other| other.range.clone());
        let watcher = Arc::new(Watcher {
            id,
            range,
            pending_from: AtomicI64::new(0),
            ready_queue: ready_queue.clone(),
        });
        by_range.insert(&watcher.range, watcher.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        watcher
    }

    /// Ends a watch.
    pub(crate) fn remove(&self, watcher: &Arc<Watcher>) {
        self.by_range.lock().remove(&watcher.range, |other| Arc::ptr_eq(other, watcher));
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    /// Counts the watchers.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Notifies the watchers of `changes`, which must be applied by now, up to `revision`.
    pub(crate) fn notify(&self, changes: &[Arc<Record>], revision: i64) {
        if !changes.is_empty() {
            let by_range = self.by_range.lock();
            for record in changes {
                by_range.of(record.key(), |watcher| watcher.notify(record.revision));
            }
        }
        self.notified.store(revision, Ordering::Release);
    }

    /// The revision up to which watchers have been notified.
    pub(crate) fn notified(&self) -> i64 {
        self.notified.load(Ordering::Acquire)
    }

    /// Notifies all watchers that anything may have changed between two revisions.
    pub(crate) fn notify_all(&self, from: i64, revision: i64) {
        self.by_range.lock().all(|watcher| watcher.notify(from));
        self.notified.store(revision, Ordering::Release);
    }
}

impl Watcher {
    /// Marks events as pending from this revision on.
    pub(crate) fn notify(self: &Arc<Self>, revision: i64) {
        // The oldest revision wins: a stream that is behind queues itself again while the loop notifies of newer
        // changes.
        let older = |known: i64| (known == 0 || revision < known).then_some(revision);
        if older(self.pending_from.load(Ordering::Acquire)).is_none() {
            return;
        }
        // Both under one lock: whoever finds a pending revision relies on the watcher being in the ready queue.
        let mut watchers = self.ready_queue.watchers.lock();
        if self.pending_from.try_update(Ordering::AcqRel, Ordering::Relaxed, older) == Ok(0) {
            watchers.push(self.clone());
            let is_first = watchers.len() == 1;
            drop(watchers);
            if is_first {
                self.ready_queue.notify.notify_one();
            }
        }
    }

    /// Takes the oldest pending revision. Call it before reading the state: later changes notify again.
    pub(crate) fn take_pending(&self) -> i64 {
        self.pending_from.swap(0, Ordering::AcqRel)
    }
}

impl ReadyQueue {
    /// Waits until a watcher has pending events. Cancel-safe.
    pub(crate) async fn wait(&self) {
        while !self.has_pending() {
            self.notify.notified().await;
        }
    }

    /// Whether any watcher has pending events.
    pub(crate) fn has_pending(&self) -> bool {
        !self.watchers.lock().is_empty()
    }

    /// Whether any watcher has pending events at or before this revision.
    pub(crate) fn has_pending_upto(&self, revision: i64) -> bool {
        self.watchers.lock().iter().any(|watcher| watcher.pending_from.load(Ordering::Acquire) <= revision)
    }

    /// Takes the watchers that have pending events.
    pub(crate) fn take(&self) -> Vec<Arc<Watcher>> {
        std::mem::take(&mut *self.watchers.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_events_begin_with_the_oldest_change() {
        let range = KeyRange::new("a".into(), "".into());
        let watcher = Watchers::default().add(1, range, &Arc::default());
        watcher.notify(9);
        watcher.notify(4);
        assert_eq!(watcher.take_pending(), 4);
    }
}
