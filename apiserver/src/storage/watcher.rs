//! A watcher of a cache (upstream's `cacheWatcher`).
//!
//! It has no buffer, only a cursor into the cache's events. It expires if it is so slow that its next event is dropped.

use std::sync::Arc;

use super::cache::{Cache, Event};
use super::notify::Listener;
use super::object::Object;
use super::select::Selection;
use super::topics::Topic;
use crate::offload;

/// Events taken at once, so that a watcher far behind holds little memory.
const BATCH: usize = 500;

/// A cursor into the event history of a resource.
pub(crate) struct Watcher {
    cache: Arc<Cache>,
    selection: Selection,
    /// The watched topic; `None` watches all events.
    topic: Option<Topic>,
    next: u64,
    /// Events up to this revision are skipped.
    since: i64,
    /// Everything up to this revision was seen.
    revision: i64,
    /// The last round of bookmarks that was reported.
    bookmark_round: u64,
    notifier: Listener,
}

impl Watcher {
    /// Watches from after `revision`; `None` if that is too long ago.
    pub(crate) fn from_revision(cache: Arc<Cache>, selection: Selection, revision: i64) -> Option<Self> {
        let mut watcher = Self::join(cache, selection);
        watcher.next = watcher.cache.position(revision)?;
        (watcher.since, watcher.revision) = (revision, revision);
        Some(watcher)
    }

    /// The present objects that may be selected, and a watcher that goes on from there. `known` is the revision the
    /// caches have reached.
    pub(crate) async fn from_now(
        cache: Arc<Cache>,
        selection: Selection,
        known: i64,
    ) -> (Vec<Arc<Object>>, Self) {
        let mut watcher = Self::join(cache, selection);
        let selection = &watcher.selection;
        let (objects, next, revision) = watcher.cache.state(selection, known);
        let objects = if selection.needs_conversion { objects } else { selection.filter(objects).await };
        (watcher.next, watcher.since, watcher.revision) = (next, revision, revision);
        (objects, watcher)
    }

    fn join(cache: Arc<Cache>, selection: Selection) -> Self {
        let topic = selection.topic(&cache.resource);
        let notifier = Listener::new(topic.map_or_else(|| cache.notifier.clone(), |topic| cache.join(topic)));
        let bookmark_round = cache.bookmark_round();
        Self { cache, selection, topic, next: 0, since: 0, revision: 0, bookmark_round, notifier }
    }

    /// The watcher's selection.
    pub(crate) fn selection(&self) -> &Selection {
        &self.selection
    }

    /// The revision of the last event seen, selected or not.
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Advances an idle watcher's revision to `applied`, for a bookmark.
    pub(crate) fn advance(&mut self, applied: i64) {
        // A list may already have had the revision of a cache that is ahead of the others.
        let applied = applied.max(self.cache.revision());
        if let Some((events, next)) = self.cache.events(self.topic, self.next, 1)
            && events.is_empty()
        {
            self.next = next;
            self.revision = self.revision.max(applied);
        }
    }

    /// Waits for events that may match. Empty if a bookmark is due, and `None` if the watcher has expired. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Vec<Event>> {
        loop {
            // Subscribes before reading, so that no event is missed.
            let notified = self.notifier.notified();
            let (mut events, next) = self.cache.events(self.topic, self.next, BATCH)?;
            if !events.is_empty() && self.selection.is_filter() {
                let cost = self
                    .selection
                    .cost(events.iter().flat_map(|event| event.old.iter().chain([&event.object])));
                offload::charge(cost).await;
            }
            let is_last = std::mem::replace(&mut self.next, next) == next;
            if let Some(last) = events.last() {
                self.revision = self.revision.max(last.object.revision);
            }
            events.retain(|event| event.object.revision > self.since && self.selection.may_match(event));
            if !events.is_empty() {
                return Some(events);
            }
            if is_last {
                let round = self.cache.bookmark_round();
                if std::mem::replace(&mut self.bookmark_round, round) != round {
                    return Some(Vec::new());
                }
                notified.await;
            }
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        if let Some(topic) = self.topic {
            self.cache.leave(topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use api::selector::Fields;
    use futures_util::FutureExt;
    use proto::kv::KeyValue;
    use rand::prelude::{IndexedRandom, SeedableRng, StdRng};
    use serde_json::json;
    use tokio::time::timeout;

    use super::*;

    impl Cache {
        pub(in crate::storage) fn change(&self, record: KeyValue) {
            self.change_all([record]);
        }
    }

    fn pods() -> Arc<Cache> {
        let resource = api::resource::find("", "v1", "pods").unwrap().clone();
        let cache = Cache::new(resource, "/pods/".to_owned(), Arc::default());
        cache.fill(Default::default(), 1);
        Arc::new(cache)
    }

    /// `None` deletes the pod.
    fn record(key: &str, revision: i64, node: Option<&str>) -> KeyValue {
        let name = key.split_once('/').unwrap().1;
        let pod = node.map(|node| {
            json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": name}, "spec": {"nodeName": node}})
        });
        KeyValue {
            key: format!("/pods/{key}").into(),
            mod_revision: revision,
            version: i64::from(pod.is_some()),
            value: pod.map(|pod| pod.to_string()).unwrap_or_default().into(),
            ..KeyValue::default()
        }
    }

    fn selection(namespace: &str, fields: &str) -> Selection {
        let pods = api::resource::find("", "v1", "pods").unwrap();
        Selection { fields: Fields::parse(fields).unwrap(), ..Selection::of(pods, namespace) }
    }

    /// The revisions of what a watcher sees at once, without waiting.
    async fn seen(watcher: &mut Watcher) -> Option<Vec<i64>> {
        let mut seen = Vec::new();
        while let Ok(events) = timeout(Duration::ZERO, watcher.next()).await {
            seen.extend(events?.iter().map(|event| event.object.revision));
        }
        Some(seen)
    }

    #[tokio::test]
    async fn watchers_see_what_concerns_them_and_sleep_through_the_rest() {
        let cache = pods();
        cache.change(record("a/x", 2, Some("n1")));
        let watch = |fields, from| {
            let namespace = if fields == "namespace" { "a" } else { "" };
            let fields = if fields == "namespace" { "" } else { fields };
            Watcher::from_revision(cache.clone(), selection(namespace, fields), from).unwrap()
        };
        let mut watchers = ["", "namespace", "spec.nodeName=n1", "spec.nodeName=", "metadata.name=y"]
            .map(|fields| watch(fields, 1));
        cache.change(record("a/y", 3, Some("")));
        cache.change(record("b/y", 4, Some("n1")));
        let mut found = Vec::new();
        for watcher in &mut watchers {
            found.push(seen(watcher).await.unwrap());
        }
        assert_eq!(found, [vec![2, 3, 4], vec![2, 3], vec![2, 4], vec![3], vec![3, 4]]);

        // Binding moves a pod from the unscheduled topic to its node's; its deletion only concerns the latter.
        cache.change(record("a/y", 5, Some("n1")));
        cache.change(record("a/y", 6, None));
        let [_, _, node, unbound, named] = &mut watchers;
        assert_eq!((seen(node).await.unwrap(), seen(unbound).await.unwrap()), (vec![5, 6], vec![5]));

        // An idle watcher does not expire with the history; one that missed an event does.
        let large = "n2".repeat(1 << 20);
        for revision in 7..41 {
            cache.change(record("c/z", revision, Some(&large)));
        }
        assert!(cache.position(6).is_none());
        assert_eq!(seen(named).await, None);
        unbound.advance(40);
        assert_eq!(unbound.revision(), 40);
        cache.change(record("a/y", 100, Some("n1")));
        assert_eq!(seen(node).await.unwrap(), [100]);

        // A lagging watcher gets all events in order.
        let mut late = watch("spec.nodeName=n1", 40);
        (101..3_000).for_each(|revision| cache.change(record("b/z", revision, Some("n1"))));
        assert_eq!(seen(&mut late).await.unwrap(), (100..3_000).collect::<Vec<_>>());
        assert_eq!(seen(node).await.unwrap(), (101..3_000).collect::<Vec<_>>());

        cache.fill(Default::default(), 4_000);
        assert_eq!((seen(node).await, seen(unbound).await), (None, None));
    }

    #[tokio::test]
    async fn an_idle_watcher_gets_bookmarks_before_its_revision_expires() {
        let (cache, large) = (pods(), "n2".repeat(1 << 20));
        let mut idle = Watcher::from_revision(cache.clone(), selection("", "spec.nodeName=n1"), 1).unwrap();
        let mut bookmarks = 0;
        for revision in 2..40 {
            let mut next = Box::pin(idle.next());
            assert!(next.as_mut().now_or_never().is_none());
            cache.change(record("c/z", revision, Some(&large)));
            if next.now_or_never().flatten().is_some_and(|events| events.is_empty()) {
                idle.advance(revision);
                bookmarks += 1;
            }
            assert!(cache.position(idle.revision()).is_some(), "at {revision}");
        }
        assert_eq!((bookmarks, cache.position(1)), (2, None));
    }

    #[tokio::test]
    async fn the_keys_of_one_revision_appear_together() {
        let cache = pods();
        let mut watcher = Watcher::from_revision(cache.clone(), selection("", ""), 1).unwrap();
        let (before, records) =
            (*cache.subscribe().borrow(), ["a/x", "a/y"].map(|key| record(key, 2, Some("n1"))));
        cache.change_all(records.into_iter().inspect(|_| assert_eq!(*cache.subscribe().borrow(), before)));
        assert_eq!(seen(&mut watcher).await.unwrap(), [2, 2]);
    }

    #[test]
    fn pages_of_an_earlier_revision_show_what_there_was() {
        let (cache, mut random) = (pods(), StdRng::seed_from_u64(17));
        let (mut state, mut history) = (BTreeMap::new(), Vec::new());
        for revision in 2..60 {
            let namespace = ["a", "a-b", "a0"].choose(&mut random).unwrap();
            let key = format!("{namespace}/{}", ["x", "y", "z"].choose(&mut random).unwrap());
            let node = *[Some("n1"), Some("n2"), None].choose(&mut random).unwrap();
            cache.change(record(&key, revision, node));
            state.insert(key, (node, revision));
            history.push((revision, state.clone()));
        }
        type Wanted = fn(&str, &str) -> bool;
        let selections: [(_, _, Wanted); 7] = [
            ("", "", |_, _| true),
            ("a", "", |key, _| key.starts_with("a/")),
            ("", "spec.nodeName=n1", |_, node| node == "n1"),
            ("a", "spec.nodeName!=n1", |key, node| key.starts_with("a/") && node != "n1"),
            ("", "metadata.name=y", |key, _| key.ends_with('y')),
            ("a0", "metadata.name=y", |key, _| key == "a0/y"),
            ("", "metadata.name=y,spec.nodeName=n2", |key, node| key.ends_with('y') && node == "n2"),
        ];
        for ((at, state), (namespace, fields, is_wanted)) in
            history.iter().flat_map(|then| selections.map(|one| (then, one)))
        {
            let (selection, mut objects) = (selection(namespace, fields), Vec::<Arc<Object>>::new());
            let all = cache.page(&selection, None, usize::MAX, Some(*at), 0).unwrap().objects.len();
            while objects.len() < all {
                let after = objects.last().map(|object| object.key());
                let page = cache.page(&selection, after.as_deref(), 2, Some(*at), 0).unwrap();
                assert_eq!(page.objects.len(), (all - objects.len()).min(2));
                objects.extend(page.objects);
                let rest = all - objects.len();
                let least = if selection.is_filter() { rest.min(1) } else { rest };
                assert!((least..=rest).contains(&page.remaining), "{fields} at {at}");
            }
            let found: Vec<_> =
                objects.iter().filter(|one| selection.matches(one)).map(|one| one.revision).collect();
            let wanted =
                state.iter().filter(|(key, (node, _))| node.is_some_and(|node| is_wanted(key, node)));
            assert_eq!(
                found,
                wanted.map(|(_, (_, revision))| *revision).collect::<Vec<_>>(),
                "{fields} at {at}"
            );
        }
        assert!(cache.page(&selection("a", ""), Some("b"), 2, None, 0).unwrap().objects.is_empty());
    }

    #[test]
    fn pods_of_a_node_are_found_whatever_becomes_of_them() {
        let cache = pods();
        let on = |node: &str, namespace, after, limit| {
            let selection = selection(namespace, &format!("spec.nodeName={node}"));
            let page = cache.page(&selection, after, limit, None, 0).unwrap();
            let names: Vec<_> =
                page.objects.iter().map(|object| format!("{}/{}", object.namespace, object.name)).collect();
            (names.join(" "), page.remaining)
        };
        for (revision, (key, node)) in
            (2..).zip([("a/x", "n1"), ("b/x", ""), ("b/y", "n1"), ("c/x", "n2"), ("c/y", "n1")])
        {
            cache.change(record(key, revision, Some(node)));
        }
        assert_eq!(on("n1", "", None, 9), ("a/x b/y c/y".to_owned(), 0));
        assert_eq!(on("n1", "", Some("a/x"), 1), ("b/y".to_owned(), 1));
        assert_eq!(on("n1", "b", None, 9), ("b/y".to_owned(), 0));
        cache.change(record("b/x", 7, Some("n1")));
        cache.change(record("c/y", 8, None));
        assert_eq!([on("n1", "", None, 9).0, on("", "", None, 9).0], ["a/x b/x b/y", ""]);
    }
}
