//! The `remainingItemCount` of paginated lists in progress, so that only the first page counts the collection.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::select::Scope;

/// With more lists of one resource in progress, the oldest counts again.
const MAX_LISTS: usize = 32;

/// How many objects follow the pages that were served last.
#[derive(Default)]
pub(super) struct RemainingCounts(Mutex<VecDeque<PageEnd>>);

struct PageEnd {
    revision: i64,
    prefix: String,
    key: Box<str>,
    remaining: usize,
}

impl RemainingCounts {
    /// Removes and returns the number of objects in `scope` after `key` at `revision`.
    pub(super) fn take(&self, revision: i64, scope: &Scope, key: &str) -> Option<usize> {
        let mut ends = self.0.lock();
        let is_it =
            |end: &PageEnd| end.revision == revision && end.prefix == scope.prefix && *end.key == *key;
        let index = ends.iter().position(is_it)?;
        ends.remove(index).map(|end| end.remaining)
    }

    pub(super) fn insert(&self, revision: i64, scope: &Scope, key: Box<str>, remaining: usize) {
        let mut ends = self.0.lock();
        ends.truncate(MAX_LISTS - 1);
        ends.push_front(PageEnd { revision, prefix: scope.prefix.clone(), key, remaining });
    }
}
