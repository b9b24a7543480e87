//! What a cache holds behind its lock.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use api::Resource;
use proto::kv::KeyValue;

use super::cache::Event;
use super::nodes::Nodes;
use super::notify::Notifier;
use super::object::Object;
use super::select::{Scope, Selection};
use super::topics::Topics;

/// This many events are kept however old they are, so that quiet kinds never make their watchers list again.
const EVENTS_KEPT: usize = 1_000;
/// Younger events are kept beyond that, for watchers that reconnect.
const EVENT_AGE: Duration = Duration::from_secs(75);
/// But never more events than these, nor more text.
const EVENTS_MAX: usize = 100_000;
const EVENT_BYTES_MAX: usize = 64 << 20;

/// By their keys, as `namespace/name`.
pub(super) type Objects = BTreeMap<Box<str>, Arc<Object>>;

/// Records that no key opens, or that are no objects, by the same keys.
pub(super) type Unreadable = BTreeMap<Box<str>, KeyValue>;

#[derive(Default)]
pub(super) struct Contents {
    pub(super) objects: Objects,
    pub(super) unreadable: Unreadable,
    /// `None` if they are not on nodes.
    pub(super) nodes: Option<Nodes>,
    pub(super) events: VecDeque<Event>,
    pub(super) topics: Topics,
    /// Length of the events' texts.
    pub(super) event_bytes: usize,
    /// The number of the first event kept.
    pub(super) first_event: u64,
    /// Every event after this revision is kept.
    pub(super) history_from: i64,
    /// The objects were read from the store as of this revision.
    pub(super) loaded: i64,
    /// The last change seen.
    pub(super) revision: i64,
    /// While the objects are being read, events wait here.
    pub(super) waiting: Option<Vec<KeyValue>>,
}

impl Contents {
    pub(super) fn range(
        &self,
        scope: &Scope,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&Box<str>, &Arc<Object>)> {
        let begin = match after {
            Some(after) if after >= scope.prefix.as_str() => Bound::Excluded(after),
            _ => Bound::Included(scope.prefix.as_str()),
        };
        let prefix = scope.prefix.clone();
        self.objects
            .range::<str, _>((begin, Bound::Unbounded))
            .take_while(move |(key, _)| key.starts_with(&prefix))
    }

    pub(super) fn candidates<'a>(
        &'a self,
        selection: &'a Selection,
        after: Option<&'a str>,
    ) -> Box<dyn Iterator<Item = &'a Arc<Object>> + 'a> {
        let scope = &selection.scope;
        if let (Some(nodes), Some(node)) = (&self.nodes, selection.node()) {
            let is_wanted =
                move |key: &&str| key.starts_with(&scope.prefix) && after.is_none_or(|after| *key > after);
            return Box::new(nodes.keys(node).filter(is_wanted).filter_map(|key| self.objects.get(key)));
        }
        Box::new(self.range(scope, after).map(|(_, object)| object))
    }

    /// What changed since `revision`, as it was then; `None` if that is forgotten.
    pub(super) fn past(&self, revision: i64) -> Option<BTreeMap<Box<str>, Option<Arc<Object>>>> {
        if revision < self.history_from {
            return None;
        }
        let since = self.events.iter().rev().take_while(|event| event.object.revision > revision);
        Some(since.map(|event| (event.object.key(), event.old.clone())).collect())
    }

    /// The number of the next event.
    pub(super) fn end(&self) -> u64 {
        self.first_event + self.events.len() as u64
    }

    /// Forgets all that happened until now: watchers must begin anew.
    pub(super) fn cut(&mut self, notifiers: &mut Vec<Arc<Notifier>>) {
        (self.first_event, self.history_from) = (self.end() + 1, self.revision);
        (self.events, self.event_bytes) = (VecDeque::new(), 0);
        self.topics.forget(self.first_event, notifiers);
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Arc<Object>> {
        let old = self.objects.remove(key)?;
        self.nodes.iter_mut().for_each(|nodes| nodes.change(key, Some(&old), None));
        Some(old)
    }

    pub(super) fn note(&mut self, event: Event, resource: &Resource, notifiers: &mut Vec<Arc<Notifier>>) {
        self.topics.note(&event, resource, self.end(), notifiers);
        self.event_bytes += event.object.size();
        self.events.push_back(event);
        while self.events.len() > EVENTS_KEPT || self.event_bytes > EVENT_BYTES_MAX {
            let Some(first) = self.events.front() else { return };
            let is_over = self.events.len() > EVENTS_MAX || self.event_bytes > EVENT_BYTES_MAX;
            if !is_over && first.at.elapsed() < EVENT_AGE {
                return;
            }
            self.history_from = first.object.revision;
            self.event_bytes -= first.object.size();
            self.first_event += 1;
            self.events.pop_front();
        }
    }
}
