//! A secondary index of a watch cache (client-go's `Indexer`).
//!
//! Each lookup first applies the cache's events since the last one. An index is therefore exactly as fresh as its cache,
//! and costs nothing while nobody uses it.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, LazyLock};

use parking_lot::RwLock;

use super::cache::{Cache, EventKind};
use super::caches::Caches;
use super::delegator::SHORT_WAIT;
use super::object::Object;
use super::select::Selection;
use crate::error::Error;

/// The hash of an indexed value. Values may collide, so a caller checks the objects that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term(u64);

impl Term {
    pub(crate) fn of(value: impl Hash) -> Self {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Self(HASHER.hash_one(value))
    }
}

/// Finds objects by their terms. Always pass it the same cache.
pub(crate) struct Index {
    terms: fn(&Object) -> Vec<Term>,
    state: RwLock<State>,
}

#[derive(Default)]
struct State {
    /// The number of the cache's next event; `None` before the first lookup.
    next: Option<u64>,
    /// By term and cache key.
    objects: BTreeMap<(Term, Box<str>), Arc<Object>>,
}

/// What one event does to an index.
struct Change {
    object: Arc<Object>,
    removed: Vec<Term>,
    added: Vec<Term>,
}

impl Index {
    /// `terms` must depend on nothing but the object.
    pub(crate) fn new(terms: fn(&Object) -> Vec<Term>) -> Self {
        Self { terms, state: RwLock::default() }
    }

    /// The first `limit` objects that have any of the terms, in the order of their keys.
    pub(crate) fn find(&self, cache: &Cache, terms: &[Term], limit: usize) -> Vec<Arc<Object>> {
        self.catch_up(cache);

        let state = self.state.read();
        let mut found = Vec::new();
        for &term in terms {
            let following = state.objects.range((term, Box::<str>::default())..);
            let own = following.take_while(|((own, _), _)| *own == term);
            found.extend(own.take(limit).map(|((_, key), object)| (key, object)));
        }

        found.sort_by_key(|(key, _)| *key);
        found.dedup_by_key(|(key, _)| *key);
        found.into_iter().take(limit).map(|(_, object)| object.clone()).collect()
    }

    /// [`Index::find`] as a consistent read. While the cache lags, it lists the store.
    pub(crate) async fn find_live(
        &self,
        caches: &Caches,
        cache: &Cache,
        terms: &[Term],
        limit: usize,
    ) -> Result<Vec<Arc<Object>>, Error> {
        let cacher = caches.cacher(&cache.resource);
        let Some(at) = cacher.wait_or_delegate(None, SHORT_WAIT).await? else {
            cache.check_readable("", "")?;
            return Ok(self.find(cache, terms, limit));
        };

        let all = Box::pin(cacher.list(cache, &Selection::of(&cache.resource, ""), Some(at))).await?;
        let has_term = |object: &Arc<Object>| (self.terms)(object).iter().any(|term| terms.contains(term));
        Ok(all.into_iter().filter(has_term).take(limit).collect())
    }

    /// Objects are parsed before the lock is taken, so that a large one blocks no other thread.
    fn catch_up(&self, cache: &Cache) {
        let known = self.state.read().next;
        let events = known.and_then(|next| cache.events(None, next, usize::MAX));
        let is_rebuild = events.is_none();
        let (changes, next) = match events {
            Some((events, _)) if events.is_empty() => return,
            Some((events, next)) => {
                let changes = events.into_iter().map(|event| Change {
                    removed: event.old.as_deref().map(self.terms).unwrap_or_default(),
                    added: if event.kind == EventKind::Put {
                        (self.terms)(&event.object)
                    } else {
                        Vec::new()
                    },
                    object: event.object,
                });
                (Vec::from_iter(changes), next)
            }
            None => {
                let (objects, next, _) = cache.state(&Selection::of(&cache.resource, ""), 0);
                let changes = objects.into_iter().map(|object| Change {
                    removed: Vec::new(),
                    added: (self.terms)(&object),
                    object,
                });
                (Vec::from_iter(changes), next)
            }
        };

        // Another lookup may have applied the first of these changes meanwhile. Repeating them in order is harmless.
        let mut state = self.state.write();
        if state.next >= Some(next) {
            return;
        }
        if is_rebuild {
            state.objects.clear();
        }
        changes.into_iter().for_each(|change| state.apply(change));
        state.next = Some(next);
    }
}

impl State {
    fn apply(&mut self, Change { object, removed, added }: Change) {
        let key = object.key();
        for term in removed {
            self.objects.remove(&(term, key.clone()));
        }
        for term in added {
            self.objects.insert((term, key.clone()), object.clone());
        }
    }
}

impl Cache {
    /// Whether the resource has no readable object.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::{Duration, Instant};

    use api::json::JsonExt;
    use proto::kv::KeyValue;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::{Value, json};

    use super::*;

    impl Cache {
        /// A filled cache of a built-in resource.
        pub(crate) fn with_objects(group: &str, plural: &str, objects: &[Value]) -> Self {
            let resource = api::resource::find(group, "v1", plural).unwrap();
            let cache = Self::new(resource.clone(), "/".to_owned(), Arc::default());
            cache.fill(Default::default(), 1);
            objects.iter().for_each(|object| cache.write(object.clone(), 1));
            cache
        }

        /// Version 0 is a deletion.
        fn write(&self, mut object: Value, version: i64) {
            object["kind"] = self.resource.kind.as_str().into();
            object["apiVersion"] = self.resource.api_version().into();
            let key = Object::from_value(&object, 1).unwrap().key();
            self.change_all([KeyValue {
                key: format!("/{key}").into(),
                value: crate::storage::object::encode(&object).into(),
                mod_revision: self.revision() + 1,
                version,
                ..KeyValue::default()
            }]);
        }
    }

    thread_local! {
        static PARSES: Cell<usize> = const { Cell::new(0) };
    }

    fn finalizers(object: &Object) -> Vec<Term> {
        PARSES.set(PARSES.get() + 1);
        object.value()["metadata"]["finalizers"].items().iter().map(|name| Term::of(name.str())).collect()
    }

    fn config_map(number: usize, finalizers: &[&str]) -> Value {
        let namespace = format!("n{}", number % 3);
        json!({"metadata": {"namespace": namespace, "name": format!("c{number}"), "finalizers": finalizers}})
    }

    fn versions(objects: &[Arc<Object>]) -> Vec<(Box<str>, i64)> {
        objects.iter().map(|object| (object.key(), object.revision)).collect()
    }

    fn assert_equals_scan(index: &Index, cache: &Cache, terms: &[Term], limit: usize) {
        let mut expected = cache.list("");
        expected.retain(|object| finalizers(object).iter().any(|term| terms.contains(term)));
        expected.truncate(limit);
        assert_eq!(versions(&index.find(cache, terms, limit)), versions(&expected));
    }

    fn some_finalizers(random: &mut StdRng) -> Vec<&'static str> {
        (0..random.random_range(0..4)).map(|_| ["a", "b", "c", "d"][random.random_range(0..4)]).collect()
    }

    #[test]
    fn a_lookup_equals_a_scan_after_writes_lost_history_and_restores() {
        for seed in 0..20 {
            println!("seed {seed}");
            let mut random = StdRng::seed_from_u64(seed);
            let cache = Cache::with_objects("", "configmaps", &[]);
            let index = Index::new(finalizers);

            for _ in 0..30 {
                let writes = if random.random_ratio(1, 10) { 150 } else { random.random_range(0..5) };
                for _ in 0..writes {
                    let object = config_map(random.random_range(0..12), &some_finalizers(&mut random));
                    cache.write(object, random.random_range(0..3));
                }
                cache.trim_history(Instant::now() + Duration::from_secs(3_600));
                if random.random_ratio(1, 15) {
                    cache.invalidate();
                    cache.fill(Default::default(), 1);
                }

                let terms = Vec::from_iter(some_finalizers(&mut random).into_iter().map(Term::of));
                assert_equals_scan(&index, &cache, &terms, random.random_range(1..14));
            }
        }
    }

    #[test]
    fn concurrent_lookups_see_every_earlier_write() {
        let cache = Cache::with_objects("", "configmaps", &[]);
        let index = Index::new(finalizers);
        let terms = [Term::of("a")];

        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut random = StdRng::seed_from_u64(1);
                for _ in 0..500 {
                    let object = config_map(random.random_range(0..4), &some_finalizers(&mut random));
                    cache.write(object, random.random_range(0..3));
                    assert_equals_scan(&index, &cache, &terms, usize::MAX);
                }
            });
            while !writer.is_finished() {
                index.find(&cache, &terms, usize::MAX);
            }
        });
    }

    #[test]
    fn a_lookup_parses_only_what_has_changed() {
        let objects = Vec::from_iter((0..500).map(|number| config_map(number, &["a"])));
        let cache = Cache::with_objects("", "configmaps", &objects);
        let index = Index::new(finalizers);
        assert!(index.find(&cache, &[Term::of("b")], usize::MAX).is_empty());

        PARSES.set(0);
        cache.write(config_map(7, &["b"]), 2);
        for _ in 0..3 {
            assert_eq!(index.find(&cache, &[Term::of("b")], usize::MAX).len(), 1);
        }
        assert_eq!(PARSES.get(), 2);
    }
}
