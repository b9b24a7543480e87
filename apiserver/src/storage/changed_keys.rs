//! Tells a controller which objects of a cache have changed, as an informer's event handler and workqueue do upstream.

use std::collections::BTreeSet;

use tokio::sync::watch;

use super::cache::Cache;

/// A cursor into a cache's events that yields their keys: `namespace/name`, or `name`.
pub(crate) struct ChangedKeys<'a> {
    cache: &'a Cache,
    next_event: watch::Receiver<u64>,
    /// The number of the first event that was not taken; `None` before the first call.
    cursor: Option<u64>,
}

impl<'a> ChangedKeys<'a> {
    pub(crate) fn new(cache: &'a Cache) -> Self {
        Self { cache, next_event: cache.subscribe(), cursor: None }
    }

    /// The keys of the objects that were written or deleted since the last call.
    ///
    /// At first, and if events have expired, these are all keys of the cache and all that the controller has `known`.
    pub(crate) fn take<'k>(&mut self, known: impl IntoIterator<Item = &'k Box<str>>) -> BTreeSet<Box<str>> {
        let next_event = *self.next_event.borrow_and_update();
        if let Some((events, next)) = self.cursor.and_then(|next| self.cache.events(None, next, usize::MAX)) {
            self.cursor = Some(next);
            return events.iter().map(|event| event.object.key()).collect();
        }

        self.cursor = Some(next_event);
        self.cache.list("").iter().map(|object| object.key()).chain(known.into_iter().cloned()).collect()
    }

    /// Waits for a change after the last [`Self::take`].
    pub(crate) async fn changed(&mut self) {
        self.next_event.changed().await.expect("the cache outlives its borrow");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::kv::KeyValue;

    use super::*;

    fn record(name: &str, revision: i64, version: i64) -> KeyValue {
        let value = format!(r#"{{"kind":"Node","apiVersion":"v1","metadata":{{"name":"{name}"}}}}"#);
        let key = format!("/nodes/{name}").into();
        KeyValue { key, mod_revision: revision, version, value: value.into(), ..KeyValue::default() }
    }

    #[test]
    fn only_changed_keys_are_taken_unless_events_were_missed() {
        let nodes = api::resource::find("", "v1", "nodes").unwrap();
        let cache = Cache::new(nodes.clone(), "/nodes/".to_owned(), Arc::default());
        cache.fill(Default::default(), 1);
        cache.change_all([record("a", 2, 1), record("b", 3, 1), record("c", 4, 1)]);
        let mut changes = ChangedKeys::new(&cache);
        let known = [Box::from("b")];
        let mut take = || Vec::from_iter(changes.take(&known)).join(" ");

        assert_eq!(take(), "a b c");
        assert_eq!(take(), "");

        cache.change_all([record("a", 5, 2), record("c", 6, 0), record("a", 7, 3)]);
        assert_eq!(take(), "a c");

        // A refill, in which `b` is gone without an event.
        let mut restored = Default::default();
        cache.decode_into(&record("d", 8, 1), &mut restored);
        cache.fill(restored, 8);
        assert_eq!(take(), "b d");
        assert_eq!(take(), "");
    }
}
