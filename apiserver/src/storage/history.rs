//! The recent events of a cache, numbered so that a watcher needs only a cursor (upstream's `watchCache` buffer).

use std::collections::{VecDeque, vec_deque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Resource;

use super::cache::Event;
use super::notify::Notifier;
use super::topics::{Topic, Topics};

/// This many events and bytes are kept however old they are, so that quiet kinds never make their watchers list again.
const EVENTS_KEPT: usize = 100;
const EVENT_BYTES_KEPT: usize = 512 << 10;
/// Younger events are kept beyond that, for watchers that reconnect.
const EVENT_AGE: Duration = Duration::from_secs(75);
/// Hard limits on the number and the bytes of kept events.
const MAX_EVENTS: usize = 200_000;
const MAX_EVENT_BYTES: usize = 64 << 20;
/// A large cache may have this much text for each object instead: a client that misses events must list them all, and
/// the pages of that list need the history too.
const EVENT_BYTES_PER_OBJECT: usize = 1 << 10;

/// Events in revision order. The oldest revision may be incomplete.
#[derive(Default)]
pub(super) struct History {
    events: VecDeque<Event>,
    topics: Topics,
    /// The total size of the events' objects.
    bytes: usize,
    /// The number of the first event kept.
    first: u64,
    /// Every event after this revision is kept.
    from: i64,
    /// No backfill from an earlier revision can succeed.
    floor: i64,
    bookmarks: BookmarkRound,
}

/// Watchers get a bookmark whenever half of the history's capacity was written. Else, while writes are fast, an idle
/// one's resourceVersion would expire before its next periodic bookmark.
#[derive(Default)]
struct BookmarkRound {
    number: u64,
    /// The events since the round began, and their size.
    events: usize,
    bytes: usize,
}

/// The events that a history lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    /// They come after this revision, up to and including `until`.
    pub(super) after: i64,
    pub(super) until: i64,
    /// The number of objects in the cache.
    pub(super) objects: usize,
    /// The number of the event that follows them.
    first: u64,
}

/// Whether that many events and bytes are too much history for a cache of that many objects.
pub(super) fn is_too_large(events: usize, bytes: usize, objects: usize) -> bool {
    events > MAX_EVENTS || bytes > MAX_EVENT_BYTES.max(objects * EVENT_BYTES_PER_OBJECT)
}

impl History {
    /// The number of the next event.
    pub(super) fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    /// The events after `revision`; `None` if some are not kept.
    pub(super) fn after(&self, revision: i64) -> Option<vec_deque::Iter<'_, Event>> {
        let skip = self.events.partition_point(|event| event.object.revision <= revision);
        (revision >= self.from).then(|| self.events.range(skip..))
    }

    /// Up to `limit` events of a topic from number `next` on, and the number to continue with; `None` if they have
    /// expired.
    pub(super) fn read(&self, topic: Option<Topic>, next: u64, limit: usize) -> Option<(Vec<Event>, u64)> {
        if next < self.first && !topic.is_some_and(|topic| self.topics.is_complete(topic, next)) {
            return None;
        }
        let numbers: &mut dyn Iterator<Item = u64> = match topic {
            Some(topic) if next < self.end() => &mut self.topics.numbers(topic, next),
            _ => &mut (next..self.end()),
        };
        let events = numbers.take(limit).map(|number| self.events[(number - self.first) as usize].clone());
        Some((events.collect(), numbers.next().unwrap_or(self.end())))
    }

    /// Adds a watcher to a topic, and returns what wakes it.
    pub(super) fn join(&mut self, topic: Topic) -> Arc<Notifier> {
        self.topics.join(topic, self.first)
    }

    pub(super) fn leave(&mut self, topic: Topic) {
        self.topics.leave(topic);
    }

    /// Starts again at `revision`, so that all watchers expire.
    pub(super) fn reset(&mut self, revision: i64, notifiers: &mut Vec<Arc<Notifier>>) {
        // Backfilled events take the skipped numbers, which must not be those of an expired cursor.
        self.first = self.end() + MAX_EVENTS as u64 + 1;
        (self.events, self.bytes, self.from, self.floor) = (VecDeque::new(), 0, revision, 0);
        self.topics.clear(self.first, notifiers);
    }

    /// Appends an event, and drops the oldest as needed. `objects` is the size of the cache.
    pub(super) fn push(
        &mut self,
        event: Event,
        resource: &Resource,
        objects: usize,
        notifiers: &mut Vec<Arc<Notifier>>,
    ) {
        self.topics.insert(&event, resource, self.end(), |notifier| notifiers.push(notifier.clone()));
        self.bytes += event.object.size();
        self.bookmarks.events += 1;
        self.bookmarks.bytes += event.object.size();
        if is_too_large(2 * self.bookmarks.events, 2 * self.bookmarks.bytes, objects) {
            self.request_bookmarks(notifiers);
        }
        let now = event.at;
        self.events.push_back(event);
        self.trim(resource, objects, now);
    }

    /// Drops the events that are too many or too old.
    pub(super) fn trim(&mut self, resource: &Resource, objects: usize, now: Instant) {
        while let Some(oldest) = self.events.front() {
            if is_too_large(self.events.len(), self.bytes, objects) {
                self.floor = oldest.object.revision;
            } else if self.events.len() <= EVENTS_KEPT && self.bytes <= EVENT_BYTES_KEPT
                || now - oldest.at < EVENT_AGE
            {
                break;
            }
            self.pop(resource);
        }
        let needed = self.events.len().max(EVENTS_KEPT);
        if self.events.capacity() > 4 * needed {
            self.events.shrink_to(2 * needed);
        }
    }

    /// Changes whenever all watchers are due a bookmark.
    pub(super) fn bookmark_round(&self) -> u64 {
        self.bookmarks.number
    }

    pub(super) fn request_bookmarks(&mut self, notifiers: &mut Vec<Arc<Notifier>>) {
        self.bookmarks = BookmarkRound { number: self.bookmarks.number + 1, ..BookmarkRound::default() };
        notifiers.extend(self.topics.notifiers());
    }

    /// Whether events after `revision` are missing that the store may still have.
    pub(super) fn can_backfill(&self, revision: i64) -> bool {
        (self.floor..self.from).contains(&revision)
    }

    /// The gap between `revision` and the kept events, which stop aging so that it does not widen while it is read.
    pub(super) fn begin_backfill(&mut self, revision: i64, objects: usize) -> Option<Gap> {
        if !self.can_backfill(revision) {
            return None;
        }
        if let Some(oldest) = self.events.front_mut() {
            oldest.at = Instant::now();
        }
        Some(Gap { after: revision, until: self.from, objects, first: self.first })
    }

    /// Rules out further backfills of a gap from before `revision`.
    pub(super) fn limit_backfill(&mut self, gap: Gap, revision: i64) {
        if gap.first == self.first {
            self.floor = self.floor.max(revision);
        }
    }

    /// Prepends as many as fit of a gap's events, which are complete after revision `from`.
    pub(super) fn prepend(&mut self, gap: Gap, events: VecDeque<Event>, mut from: i64, resource: &Resource) {
        if gap.first != self.first {
            return;
        }
        let kept = self.events.partition_point(|event| event.object.revision <= gap.until);
        for event in events.into_iter().rev().skip(kept) {
            if is_too_large(self.events.len() + 1, self.bytes + event.object.size(), gap.objects) {
                from = event.object.revision;
                break;
            }
            self.first -= 1;
            self.bytes += event.object.size();
            self.topics.insert(&event, resource, self.first, |_| {});
            self.events.push_front(event);
        }
        self.from = from;
        if from > gap.after {
            self.floor = from;
        }
    }

    fn pop(&mut self, resource: &Resource) {
        let Some(oldest) = self.events.pop_front() else { return };
        self.topics.remove(&oldest, resource, self.first);
        self.from = oldest.object.revision;
        self.bytes -= oldest.object.size();
        self.first += 1;
    }
}

#[cfg(test)]
mod tests {
    use api::selector::Fields;
    use serde_json::json;

    use super::super::cache::EventKind;
    use super::super::{Object, Scope};
    use super::*;

    fn nodes() -> &'static Resource {
        api::resource::find("", "v1", "nodes").unwrap()
    }

    fn event(name: &str, revision: i64) -> Event {
        let node = json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": name}});
        let object = Arc::new(Object::from_value(&node, revision).unwrap());
        Event { kind: EventKind::Put, object, old: None, at: Instant::now() }
    }

    fn history(revision: i64) -> History {
        let mut history = History::default();
        history.reset(revision, &mut Vec::new());
        history
    }

    fn names(history: &History, fields: &str, next: u64) -> Option<String> {
        let topic = Topic::of(nodes(), &Scope::default(), &Fields::parse(fields).unwrap());
        Some(history.read(topic, next, 99)?.0.iter().map(|event| &*event.object.name).collect())
    }

    #[test]
    fn a_burst_ages_out_without_further_writes() {
        for (name, kept) in [("a".to_owned(), EVENTS_KEPT), ("a".repeat(EVENT_BYTES_KEPT / 20), 19)] {
            let (mut history, began) = (history(1), Instant::now());
            (2..1_002).for_each(|revision| history.push(event(&name, revision), nodes(), 0, &mut Vec::new()));
            history.trim(nodes(), 0, began + EVENT_AGE / 2);
            assert_eq!(history.events.len(), 1_000);
            history.trim(nodes(), 0, Instant::now() + EVENT_AGE);
            assert_eq!(history.events.len(), kept);
            assert!(history.events.capacity() < 1_000 && history.can_backfill(2));
        }
    }

    #[test]
    fn a_backfill_completes_a_partly_dropped_revision_and_is_indexed() {
        let mut history = history(5);
        let cursor = history.end();
        for event in [event("b", 6), event("c", 6), event("a", 7)] {
            history.push(event, nodes(), 0, &mut Vec::new());
        }
        history.pop(nodes());
        assert!(history.after(5).is_none() && names(&history, "", cursor).is_none());
        let gap = history.begin_backfill(2, 0).unwrap();
        history.prepend(gap, [event("a", 3), event("b", 6), event("c", 6)].into(), 2, nodes());
        assert_eq!(history.after(2).unwrap().len(), 4);
        assert_eq!(names(&history, "", cursor).unwrap(), "bca");
        assert_eq!(names(&history, "metadata.name=a", cursor - 1).unwrap(), "aa");
    }

    #[test]
    fn a_backfill_neither_spans_a_reset_nor_revives_its_watchers() {
        let mut history = history(5);
        let (cursor, outdated) = (history.end(), history.begin_backfill(2, 0).unwrap());
        history.reset(5, &mut Vec::new());
        history.prepend(outdated, [event("a", 3)].into(), 2, nodes());
        assert!(history.after(2).is_none());
        let gap = history.begin_backfill(2, 0).unwrap();
        history.prepend(gap, [event("a", 3), event("b", 4)].into(), 2, nodes());
        assert_eq!(names(&history, "", cursor), None);
    }

    #[test]
    fn a_backfill_stops_at_the_size_limit_and_is_not_repeated() {
        let mut history = history(5);
        history.bytes = MAX_EVENT_BYTES - event("b", 4).object.size();
        let gap = history.begin_backfill(2, 0).unwrap();
        history.prepend(gap, [event("a", 3), event("b", 4)].into(), 2, nodes());
        assert_eq!(history.after(3).unwrap().len(), 1);
        assert!(history.after(2).is_none() && !history.can_backfill(2));
    }
}
