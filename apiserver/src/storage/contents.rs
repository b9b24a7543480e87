//! What a cache holds behind its lock.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use api::Resource;
use proto::kv::KeyValue;

use super::cache::Event;
use super::history::History;
use super::node_index::NodeIndex;
use super::notify::Notifier;
use super::object::Object;
use super::remaining::RemainingCounts;
use super::select::{Scope, Selection};

/// Objects by key: `namespace/name`, or `name`.
pub(super) type Objects = BTreeMap<Box<str>, Arc<Object>>;

/// Records that cannot be decrypted or decoded, by key.
pub(super) type Unreadable = BTreeMap<Box<str>, KeyValue>;

/// The earlier state of each object that changed since a revision; `None` if it did not exist yet.
pub(super) type Undo<'a> = BTreeMap<Box<str>, Option<&'a Arc<Object>>>;

type Entry<'a> = (&'a str, &'a Arc<Object>);

#[derive(Default)]
pub(super) struct Contents {
    pub(super) objects: Objects,
    pub(super) unreadable: Unreadable,
    /// The index by node; `None` for kinds without `spec.nodeName`.
    pub(super) nodes: Option<NodeIndex>,
    pub(super) history: History,
    pub(super) remaining: RemainingCounts,
    /// The objects were read from the store as of this revision.
    pub(super) loaded: i64,
    /// The revision of the last change.
    pub(super) revision: i64,
    /// Buffers events while the cache is being filled.
    pub(super) waiting: Option<Vec<KeyValue>>,
}

impl Contents {
    pub(super) fn range<'a>(
        &'a self,
        scope: &Scope,
        after: Option<&str>,
    ) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let begin = match after {
            Some(after) if after >= scope.prefix.as_str() => Bound::Excluded(after),
            _ => Bound::Included(scope.prefix.as_str()),
        };
        // `0` follows `/`. With both bounds, counting the rest of a list reads no key.
        let end = scope.prefix.strip_suffix('/').map(|namespace| format!("{namespace}0"));
        let is_beyond = end.as_deref().zip(after).is_some_and(|(end, after)| after >= end);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let range = if is_beyond { Default::default() } else { self.objects.range::<str, _>((begin, end)) };
        range.map(|(key, object)| (&**key, object))
    }

    pub(super) fn on_node<'a>(
        &'a self,
        node: &'a str,
        scope: &'a Scope,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = Entry<'a>> {
        let keys = self.nodes.iter().flat_map(move |nodes| nodes.keys(node));
        keys.filter(move |key| scope.has(key, after)).filter_map(|key| Some((key, self.objects.get(key)?)))
    }

    /// The objects that may match, in key order. Uses the name or the node index if the selection allows.
    pub(super) fn candidates<'a>(
        &'a self,
        selection: &'a Selection,
        after: Option<&'a str>,
    ) -> Box<dyn Iterator<Item = Entry<'a>> + 'a> {
        let scope = &selection.scope;
        if let Some(key) = selection.key() {
            let found = self.objects.get_key_value(&*key).filter(|(key, _)| scope.has(key, after));
            return Box::new(found.map(|(key, object)| (&**key, object)).into_iter());
        }
        match selection.node() {
            Some(node) => Box::new(self.on_node(node, scope, after)),
            None => Box::new(self.range(scope, after)),
        }
    }

    /// The first `limit` candidates at `revision`, which undoing `past` leads to, and [`super::Page::remaining`].
    pub(super) fn page(
        &self,
        selection: &Selection,
        after: Option<&str>,
        limit: usize,
        mut past: Undo<'_>,
        revision: i64,
    ) -> (Vec<Arc<Object>>, usize) {
        past.retain(|key, _| selection.scope.has(key, after));
        let mut present = self.candidates(selection, after).peekable();
        let (mut changed, mut objects) = (past.iter().peekable(), Vec::new());
        while objects.len() < limit {
            let next = present.peek().map(|(key, _)| *key);
            if let Some((key, old)) = changed.next_if(|(key, _)| next.is_none_or(|next| &***key <= next)) {
                present.next_if(|(next, _)| *next == &**key);
                objects.extend(old.cloned());
            } else if let Some((_, object)) = present.next() {
                objects.push(object.clone());
            } else {
                break;
            }
        }
        let count = |max: usize| {
            changed.fold(present.take(max).count(), |count, (key, old)| {
                let is_counted =
                    self.objects.get(key).is_some_and(|object| selection.is_candidate(key, object));
                count + usize::from(old.is_some()) - usize::from(is_counted)
            })
        };
        if selection.is_filter() {
            // Enough to tell whether any remain: undoing a change removes at most one.
            return (objects, count(past.len() + 1));
        }
        let known = after.and_then(|after| self.remaining.take(revision, &selection.scope, after));
        let remaining = match known {
            Some(known) if objects.len() == limit && known > limit => known - limit,
            _ => count(usize::MAX),
        };
        if let Some(last) = objects.last().filter(|_| remaining > 0) {
            self.remaining.insert(revision, &selection.scope, last.key(), remaining);
        }
        (objects, remaining)
    }

    /// The changes to undo for a list at `revision`; `None` if its history has expired.
    pub(super) fn past(&self, revision: i64) -> Option<Undo<'_>> {
        let since = self.history.after(revision)?.rev();
        Some(since.map(|event| (event.object.key(), event.old.as_ref())).collect())
    }

    /// Drops the event history, so that watchers expire and relist.
    pub(super) fn expire_watchers(&mut self, notifiers: &mut Vec<Arc<Notifier>>) {
        self.remaining = RemainingCounts::default();
        self.history.reset(self.revision, notifiers);
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Arc<Object>> {
        let old = self.objects.remove(key)?;
        self.nodes.iter_mut().for_each(|nodes| nodes.change(key, Some(&old), None));
        Some(old)
    }

    pub(super) fn record(&mut self, event: Event, resource: &Resource, notifiers: &mut Vec<Arc<Notifier>>) {
        self.history.push(event, resource, self.objects.len(), notifiers);
    }
}
