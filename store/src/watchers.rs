//! Waking those who watch. Changes are not queued for them: each reads them from the state when it can,
//! from where it stopped. A slow watcher therefore costs little memory, and loses nothing until compaction
//! overtakes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::mvcc::{Interests, KeyRange, Record};

/// All watchers of a member.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    interests: Mutex<Interests<Arc<Watcher>>>,
    count: AtomicUsize,
    /// Changes up to this revision have been announced.
    announced: AtomicI64,
}

/// One watched range of one client stream.
#[derive(Debug)]
pub(crate) struct Watcher {
    /// Unique on its stream.
    pub(crate) id: i64,
    /// Shared by all who watch the same.
    pub(crate) range: Arc<KeyRange>,
    /// Oldest revision it has not been told of, or zero.
    news: AtomicI64,
    mailbox: Arc<Mailbox>,
}

/// Where a stream hears which of its watchers have news.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    watchers: Mutex<Vec<Arc<Watcher>>>,
    notify: Notify,
}

impl Watchers {
    /// Watches a range from now on.
    pub(crate) fn add(&self, id: i64, range: KeyRange, mailbox: &Arc<Mailbox>) -> Arc<Watcher> {
        let mut interests = self.interests.lock();
        let range = interests.same(&range).map_or_else(|| Arc::new(range), |other| other.range.clone());
        let watcher = Arc::new(Watcher { id, range, news: AtomicI64::new(0), mailbox: mailbox.clone() });
        interests.insert(&watcher.range, watcher.clone());
        self.count.fetch_add(1, Ordering::Relaxed);
        watcher
    }

    /// Ends a watch.
    pub(crate) fn remove(&self, watcher: &Arc<Watcher>) {
        self.interests.lock().remove(&watcher.range, |other| Arc::ptr_eq(other, watcher));
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    /// How many there are.
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Tells those concerned about changes, which must be in the state by now, up to its revision.
    pub(crate) fn announce(&self, changes: &[Arc<Record>], revision: i64) {
        if !changes.is_empty() {
            let interests = self.interests.lock();
            for record in changes {
                interests.of(record.key(), |watcher| watcher.announce(record.revision));
            }
        }
        self.announced.store(revision, Ordering::Release);
    }

    /// The revision up to which all changes have been announced.
    pub(crate) fn announced(&self) -> i64 {
        self.announced.load(Ordering::Acquire)
    }

    /// Tells everyone that anything may have changed from one revision to another.
    pub(crate) fn announce_all(&self, from: i64, revision: i64) {
        self.interests.lock().all(|watcher| watcher.announce(from));
        self.announced.store(revision, Ordering::Release);
    }
}

impl Watcher {
    /// There is news from this revision on.
    pub(crate) fn announce(self: &Arc<Self>, revision: i64) {
        // The oldest counts: a stream that has not read all yet says so while the loop tells of newer changes.
        let older = |known: i64| (known == 0 || revision < known).then_some(revision);
        if older(self.news.load(Ordering::Acquire)).is_none() {
            return;
        }
        // Both under one lock: whoever finds news set counts on the watcher being in the mailbox.
        let mut watchers = self.mailbox.watchers.lock();
        if self.news.fetch_update(Ordering::AcqRel, Ordering::Relaxed, older) == Ok(0) {
            watchers.push(self.clone());
            let is_first = watchers.len() == 1;
            drop(watchers);
            if is_first {
                self.mailbox.notify.notify_one();
            }
        }
    }

    /// The revision the news begins with. Ask before reading the state: what comes later is announced anew.
    pub(crate) fn take_news(&self) -> i64 {
        self.news.swap(0, Ordering::AcqRel)
    }
}

impl Mailbox {
    /// Waits for news. Safe to drop and call again.
    pub(crate) async fn wait(&self) {
        while !self.has_news() {
            self.notify.notified().await;
        }
    }

    /// Whether any watcher has news.
    pub(crate) fn has_news(&self) -> bool {
        !self.watchers.lock().is_empty()
    }

    /// Whether any has news from this revision or an earlier one.
    pub(crate) fn has_news_upto(&self, revision: i64) -> bool {
        self.watchers.lock().iter().any(|watcher| watcher.news.load(Ordering::Acquire) <= revision)
    }

    /// Takes the watchers that have news.
    pub(crate) fn take(&self) -> Vec<Arc<Watcher>> {
        std::mem::take(&mut *self.watchers.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_begins_with_the_oldest_change() {
        let range = KeyRange::new("a".into(), "".into());
        let watcher = Watchers::default().add(1, range, &Arc::default());
        watcher.announce(9);
        watcher.announce(4);
        assert_eq!(watcher.take_news(), 4);
    }
}
