//! A local copy of a collection that a reflector keeps current and that notifies handlers of changes, as client-go's
//! `SharedIndexInformer` and its lister. Changes apply at once, with no `DeltaFIFO`, and [`Cache::observe`] records a
//! controller's own writes, which replaces `ControllerExpectations`.

mod contents;
mod index;
mod objects;
mod unreadable;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use parking_lot::RwLock;
use process::Drain;
use tokio::sync::{Notify, watch};

pub use self::contents::Change;
use self::contents::Contents;
use self::index::IndexBy;
use self::objects::{Erased, Item, downcast};
use self::unreadable::Unreadable;
use crate::cached::without_managed_fields;
use crate::decode::{decode, decode_with, report_undecodable};
use crate::projection::PartialMetadata;
use crate::reflector::{Delta, list_and_watch_with_fallback};
use crate::{Api, Cached, Client, Error, Key, ListOptions, Object, Raw, RawKind, Target, View};

/// How long a missed deletion waits to be reported. After a restore every new object looks like one until the
/// watch has listed again, and reporting those at once would have controllers create in a loop.
const MISSED_DELAY: Duration = Duration::from_secs(30);

type Handler<K> = Box<dyn Fn(&Change<K>) + Send + Sync>;
type Handlers<'a> = dyn Fn(&Change<dyn Erased>) + Send + Sync + 'a;

/// The list that is under way; readers see it once it is complete.
#[derive(Default)]
struct PendingList {
    objects: Vec<Item>,
    unreadable: Vec<PartialMetadata>,
}

/// Calls each handler with a change. A handler's panic or stall affects neither the other handlers nor other objects.
fn notify<K: Cached>(handlers: &[Handler<K>], change: &Change<dyn Erased>) {
    let typed = Change { old: change.old.as_ref().map(downcast), new: change.new.as_ref().map(downcast) };
    let identity = change.object().identity();
    let object = (std::any::type_name::<K>(), identity.namespace, identity.name, identity.uid);
    for (index, handler) in handlers.iter().enumerate() {
        let handle: &dyn Fn() = &|| handler(&typed);
        let _ = process::contain_object(&("event handler", index, object), handle);
    }
}

/// A cache's state. The informer sees it as `Shared<dyn Decode>`, and so is compiled once for all kinds.
struct Shared<D: ?Sized> {
    contents: RwLock<Contents>,
    /// Whether the first list is complete and handlers have been notified of it.
    synced: watch::Sender<bool>,
    /// Wakes the informer when the contents have missed deletions to report.
    missed: Notify,
    decoder: D,
}

trait Decode: Send + Sync {
    /// Decodes an object, and reports it if that fails.
    fn decode(&self, json: &Raw) -> Option<Item>;
}

/// Makes a cached value from an object's JSON.
type FromJson<K> = fn(&Raw) -> Result<K, Error>;

struct Decoder<K> {
    /// Replaces [`Cached::from_json`].
    from_json: OnceLock<FromJson<K>>,
    /// Set if objects are cached without their managed fields.
    drop_managed_fields: OnceLock<fn(&mut K)>,
    trim: OnceLock<fn(&mut K)>,
}

impl<K: Cached> Decoder<K> {
    fn transform(&self, mut object: K) -> Item {
        self.drop_managed_fields.get().inspect(|trim| trim(&mut object));
        self.trim.get().inspect(|trim| trim(&mut object));
        Arc::new(object)
    }
}

impl<K: Cached> Decode for Decoder<K> {
    fn decode(&self, json: &Raw) -> Option<Item> {
        let cut = self.drop_managed_fields.get().map(|_| without_managed_fields(json));
        let from_json: FromJson<K> = self.from_json.get().copied().unwrap_or(K::from_json);
        let read: &dyn Fn(&Raw) -> _ = &|json| Ok(self.transform(from_json(json)?));
        let decoded = decode_with(cut.as_ref().unwrap_or(json), read);
        decoded.inspect_err(|error| report_undecodable(&K::collection().resource, json, error)).ok()
    }
}

/// A slightly stale, read-only copy of one collection, as client-go's lister. Cheap to clone.
pub struct Cache<K>(Arc<Shared<Decoder<K>>>);

impl<K> Clone for Cache<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> std::fmt::Debug for Cache<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").field("synced", &*self.0.synced.borrow()).finish_non_exhaustive()
    }
}

impl<K: Cached> Cache<K> {
    fn new() -> Self {
        Self(Arc::new(Shared {
            contents: RwLock::default(),
            synced: watch::Sender::new(false),
            missed: Notify::new(),
            decoder: Decoder {
                from_json: OnceLock::new(),
                drop_managed_fields: OnceLock::new(),
                trim: OnceLock::new(),
            },
        }))
    }

    /// A cache with fixed contents, for tests of code that reads one.
    pub fn of(objects: impl IntoIterator<Item = K>) -> Self {
        let cache = Self::new();
        cache.0.contents.write().replace(objects.into_iter().map(|it| Arc::new(it) as Item).collect(), 1);
        cache.0.synced.send_replace(true);
        cache
    }

    /// Looks up one object.
    pub fn get(&self, key: &Key) -> Option<Arc<K>> {
        self.0.contents.read().get(key).map(downcast)
    }

    /// Whether the object exists in a state that cannot be decoded. The cache then keeps the last state that could,
    /// if any, under its old resourceVersion: what runs goes on, and a write based on it is a conflict.
    pub fn is_unreadable(&self, key: &Key) -> bool {
        self.0.contents.read().unreadable.contains(key)
    }

    /// Whether an unreadable object has this UID, or is controlled by the owner that has it.
    pub fn has_unreadable_of(&self, namespace: &str, uid: &str) -> bool {
        self.0.contents.read().unreadable.affects(namespace, uid)
    }

    /// All objects in the order of their keys.
    pub fn list(&self) -> Vec<Arc<K>> {
        self.0.contents.read().objects().values().map(downcast).collect()
    }

    /// The objects of one namespace in the order of their names.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<K>> {
        self.0.contents.read().in_namespace(namespace).map(|(_, object)| downcast(object)).collect()
    }

    /// Adds an index of all present and future objects by the value that `by` returns; `None` leaves an object out.
    pub fn index(&self, by: fn(&K) -> Option<&str>) -> Index<K> {
        Index { position: self.0.contents.write().add_index(IndexBy::One(by)), cache: self.clone() }
    }

    /// Adds an index in which an object may have any number of values.
    pub fn index_many(&self, by: fn(&K) -> Vec<String>) -> Index<K> {
        Index { position: self.0.contents.write().add_index(IndexBy::Many(by)), cache: self.clone() }
    }

    /// Waits until handlers have been notified of the first complete list, as client-go's `WaitForCacheSync`.
    pub async fn synced(&self) {
        let mut synced = self.0.synced.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = synced.wait_for(|synced| *synced).await;
    }

    /// Stores the response to our own write, unless the watch is already past it, so that the next reconcile sees it
    /// (client-go's `MutationCache`). Handlers are notified later, by the watch event.
    pub fn observe(&self, written: &K)
    where
        K: Clone,
    {
        self.observe_owned(written.clone());
    }

    /// Stores the response to our own write like [`Cache::observe`], without cloning it.
    pub fn observe_owned(&self, written: K) {
        let written = self.0.decoder.transform(written);
        let mut contents = self.0.contents.write();
        contents.record_write(written);
        if contents.has_missed() {
            self.0.missed.notify_one();
        }
    }

    /// Removes an object that our own write deleted. Handlers are notified later, by the watch event.
    pub fn observe_removal(&self, key: &Key, uid: &str) {
        self.0.contents.write().record_removal(key, uid);
    }
}

impl Shared<dyn Decode> {
    /// A controller waits for an event about each object it creates, even one that was deleted at once.
    async fn report_missed(&self, handlers: &Handlers<'_>) {
        loop {
            self.missed.notified().await;
            tokio::time::sleep(MISSED_DELAY).await;
            let changes = self.contents.write().take_missed();
            changes.iter().for_each(handlers);
        }
    }

    /// Decodes an object. The error holds its metadata, if at least that is readable.
    fn parse(&self, json: &Raw) -> Result<Item, Option<Box<PartialMetadata>>> {
        self.decoder.decode(json).ok_or_else(|| PartialMetadata::parse(json).map(Box::new))
    }

    fn apply(&self, delta: Delta, listed: &mut PendingList, handlers: &Handlers<'_>) {
        let changes = match delta {
            Delta::ListBegins => {
                *listed = PendingList::default();
                return self.contents.write().begin_list();
            }
            Delta::Listed(json) => {
                return match self.parse(&json) {
                    Ok(object) => listed.objects.push(object),
                    Err(metadata) => listed.unreadable.extend(metadata.map(|boxed| *boxed)),
                };
            }
            Delta::ListEnds(version) => {
                let PendingList { mut objects, unreadable } = std::mem::take(listed);
                let mut contents = self.contents.write();
                contents.unreadable = Unreadable::default();
                for metadata in unreadable {
                    objects.extend(contents.last_readable(&metadata));
                    contents.unreadable.insert(metadata);
                }
                contents.replace(objects, version.parse().unwrap_or(1))
            }
            Delta::Changed(event) => {
                let parsed = self.parse(&event.object);
                let mut contents = self.contents.write();
                match (parsed, event.kind == RawKind::Deleted) {
                    (Ok(object), true) => vec![contents.apply_deletion(object)],
                    (Ok(object), false) => vec![contents.apply_change(object)],
                    (Err(Some(metadata)), true) => {
                        Vec::from_iter(contents.apply_unreadable_deletion(&metadata))
                    }
                    (Err(Some(metadata)), false) => return contents.unreadable.insert(*metadata),
                    (Err(None), _) => return,
                }
            }
        };
        changes.iter().for_each(handlers);
        self.synced.send_if_modified(|synced| !std::mem::replace(synced, true));
    }
}

/// The objects of a cache by one of their properties. Cheap to clone.
pub struct Index<K> {
    cache: Cache<K>,
    position: usize,
}

impl<K> Clone for Index<K> {
    fn clone(&self) -> Self {
        Self { cache: self.cache.clone(), position: self.position }
    }
}

impl<K> std::fmt::Debug for Index<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Index").field("cache", &self.cache).finish_non_exhaustive()
    }
}

impl<K: Cached> Index<K> {
    /// The objects with this value, in the order of their keys.
    pub fn get(&self, value: &str) -> Vec<Arc<K>> {
        self.cache.0.contents.read().indexer::<K>(self.position).get(value)
    }

    /// How many objects have this value.
    pub fn count(&self, value: &str) -> usize {
        self.cache.0.contents.read().indexer::<K>(self.position).count(value)
    }

    /// The values that at least one object has, sorted.
    pub fn values(&self) -> Vec<String> {
        self.cache.0.contents.read().indexer::<K>(self.position).values()
    }
}

impl<K: Object> Api<K> {
    /// Deletes the object and shows that in the cache at once, so that the next decision knows.
    pub async fn delete_cached(&self, cache: &Cache<K>, object: &K) -> Result<(), Error> {
        let (key, uid) = (object.key(), object.uid());
        let preconditions = Preconditions { uid: Some(uid.to_owned()), ..Default::default() };
        let options = DeleteOptions { preconditions: Some(preconditions), ..Default::default() };
        let response = self.delete_raw(&key, options).await?;
        // The response is the object if it is still terminating, else a `Status`.
        match response
            .and_then(|json| decode::<K>(&json).ok())
            .filter(|current| current.uid() == uid && current.is_terminating())
        {
            Some(terminating) => cache.observe(&terminating),
            None => cache.observe_removal(&key, uid),
        }
        Ok(())
    }
}

/// The builder of a [`Cache`], as client-go's informer: add handlers, then call [`Informer::start`].
pub struct Informer<K> {
    source: Source,
    handlers: Vec<Handler<K>>,
    cache: Cache<K>,
}

impl<K> std::fmt::Debug for Informer<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Informer").field("target", &self.source.target).finish_non_exhaustive()
    }
}

impl<K: Object> Informer<K> {
    /// Caches objects without `metadata.managedFields`, which can take more memory than the rest. An update
    /// without that field leaves the server's as it is.
    pub fn without_managed_fields(self) -> Self {
        self.cache
            .0
            .decoder
            .drop_managed_fields
            .get_or_init(|| |object| object.metadata_mut().managed_fields = None);
        self
    }
}

impl<K: Cached> Informer<K> {
    /// Creates an informer for all objects of kind `K`.
    pub fn new(client: &Client) -> Self {
        let (target, options) = (K::collection(), ListOptions::default());
        let source = Source { client: client.clone(), target, preferred: None, options };
        Self { source, handlers: Vec::new(), cache: Cache::new() }
    }

    /// Caches objects as `trim` leaves them; the first call counts. Such an object must be changed by patches,
    /// since an update would erase what was trimmed.
    pub fn trimmed(self, trim: fn(&mut K)) -> Self {
        self.cache.0.decoder.trim.get_or_init(|| trim);
        self
    }

    /// Decodes objects with `from_json` instead of [`Cached::from_json`]; the first call counts.
    pub fn decoded_by(self, from_json: fn(&Raw) -> Result<K, Error>) -> Self {
        self.cache.0.decoder.from_json.get_or_init(|| from_json);
        self
    }

    /// Reads `target`, whose objects decode as `K` too, unless its list fails.
    pub fn preferring(mut self, target: Target) -> Self {
        self.source.preferred = Some(target);
        self
    }

    /// Restricts the informer by a field selector, such as `spec.nodeName=n1`.
    pub fn fields(mut self, selector: &str) -> Self {
        selector.clone_into(&mut self.source.options.fields);
        self
    }

    /// Restricts the informer by a label selector.
    pub fn labels(mut self, selector: &str) -> Self {
        selector.clone_into(&mut self.source.options.labels);
        self
    }

    /// Restricts the informer to one namespace.
    pub fn in_namespace(mut self, namespace: &str) -> Self {
        namespace.clone_into(&mut self.source.target.namespace);
        self
    }

    /// Calls `handler` for each change, after the cache has it. It must be quick: add a key to a
    /// [`crate::WorkQueue`] and return.
    pub fn on_change(mut self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) -> Self {
        self.add_event_handler(handler);
        self
    }

    /// Registers a handler like [`Informer::on_change`], on an informer that several controllers share.
    pub fn add_event_handler(&mut self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.handlers.push(Box::new(handler));
    }

    /// The cache that this informer will fill, for use in handlers.
    pub fn cache(&self) -> Cache<K> {
        self.cache.clone()
    }

    /// Lists and watches the collection until the drain begins.
    ///
    /// In a warm standby, handlers are not called until the election, since nothing would empty their work queues.
    /// They then get an addition for each cached object, as after a first list.
    pub fn start(self, drain: &Drain) -> Cache<K> {
        let Self { source, handlers, cache } = self;
        source.start(cache.0.clone(), Box::new(move |change| notify(&handlers, change)), drain);
        cache
    }
}

/// What an informer lists and watches.
struct Source {
    client: Client,
    target: Target,
    preferred: Option<Target>,
    options: ListOptions,
}

impl Source {
    fn start(self, cache: Arc<Shared<dyn Decode>>, handlers: Box<Handlers<'static>>, drain: &Drain) {
        let standby = self.client.standby().map(|standby| (standby.elected.clone(), standby.hold()));
        drain.spawn_until_drain("informer", async move {
            let is_active = AtomicBool::new(standby.is_none());
            let active =
                || -> &Handlers<'_> { if is_active.load(Ordering::Relaxed) { &*handlers } else { &|_| () } };
            let activating = async {
                let Some((elected, _hold)) = standby else { return };
                elected.cancelled().await;
                is_active.store(true, Ordering::Relaxed);
                let objects = Vec::from_iter(cache.contents.read().objects().values().cloned());
                objects.into_iter().for_each(|object| handlers(&Change { old: None, new: Some(object) }));
            };
            let mut listed = PendingList::default();
            let on_event = |delta| cache.apply(delta, &mut listed, active());
            let preferred = self.preferred.map(|target| target.in_namespace(&self.target.namespace));
            let reflecting = list_and_watch_with_fallback(
                &self.client,
                preferred.as_ref(),
                &self.target,
                &self.options,
                View::Whole,
                on_event,
            );
            tokio::join!(reflecting, activating, cache.report_missed(&*handlers));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RawEvent, ReflectorEvent};
    use futures_util::FutureExt;
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;
    use std::sync::Mutex;

    fn map(name: &str, revision: u64) -> Raw {
        json!({"metadata": {"name": name, "namespace": "a", "resourceVersion": revision.to_string()}})
            .to_string()
            .into()
    }

    impl Cache<ConfigMap> {
        fn step(&self, step: ReflectorEvent, handlers: &[Handler<ConfigMap>]) {
            let deltas: Vec<_> = match step {
                ReflectorEvent::Replaced(items, version) => {
                    items.into_iter().map(Delta::Listed).chain([Delta::ListEnds(version)]).collect()
                }
                ReflectorEvent::Changed(event) => vec![Delta::Changed(event)],
            };
            let mut listed = PendingList::default();
            let shared: &Shared<dyn Decode> = &*self.0;
            for delta in deltas {
                shared.apply(delta, &mut listed, &|change| notify(handlers, change));
            }
        }
    }

    fn notified() -> (Arc<Mutex<Vec<String>>>, Vec<Handler<ConfigMap>>) {
        let notified = Arc::new(Mutex::new(Vec::new()));
        let sink = notified.clone();
        let handler: Handler<ConfigMap> = Box::new(move |change| {
            let sign = match (&change.old, &change.new) {
                (None, _) => '+',
                (_, None) => '-',
                _ => '~',
            };
            sink.lock().unwrap().push(format!("{sign}{}", change.object().name()));
        });
        (notified, vec![handler])
    }

    #[test]
    fn a_relist_reports_only_differences() {
        let (cache, (notified, handlers)) = (Cache::<ConfigMap>::new(), notified());
        cache.step(
            ReflectorEvent::Replaced(vec![map("kept", 1), map("gone", 2), map("changed", 3)], "3".into()),
            &handlers,
        );
        notified.lock().unwrap().clear();
        cache.step(
            ReflectorEvent::Replaced(vec![map("kept", 1), map("changed", 5), map("new", 6)], "6".into()),
            &handlers,
        );
        assert_eq!(*notified.lock().unwrap(), ["~changed", "+new", "-gone"]);
        assert_eq!(cache.list().len(), 3);
    }

    #[test]
    fn a_namespace_is_apart_from_those_that_it_is_a_prefix_of() {
        let cache = Cache::<ConfigMap>::of([("a-b", "c"), ("a", "z"), ("", "a")].map(|(namespace, name)| {
            api::decode::from_value(&json!({"metadata": {"namespace": namespace, "name": name}})).unwrap()
        }));
        assert!(cache.list().iter().map(|map| map.name()).eq(["a", "z", "c"]));
        assert_eq!(["", "a", "a-"].map(|namespace| cache.in_namespace(namespace).len()), [1, 1, 0]);
    }

    #[test]
    fn managed_fields_are_dropped_only_on_request() {
        let new = || Informer::<ConfigMap>::new(&crate::tests::Mock::default().client());
        let owned =
            json!({"metadata": {"name": "a", "resourceVersion": "1", "managedFields": [{"manager": "m"}]}});
        for (informer, are_kept) in [(new(), true), (new().without_managed_fields(), false)] {
            informer.cache.step(ReflectorEvent::Replaced(vec![owned.to_string().into()], "1".into()), &[]);
            assert_eq!(informer.cache.list()[0].metadata.managed_fields.is_some(), are_kept);
        }
    }

    #[test]
    fn is_synced_after_handlers_have_seen_the_first_list() {
        let cache = Cache::<ConfigMap>::new();
        let (seen, watched) = (Arc::new(Mutex::new(Vec::new())), cache.clone());
        let sink = seen.clone();
        let handler: Handler<ConfigMap> =
            Box::new(move |_| sink.lock().unwrap().push(watched.synced().now_or_never().is_some()));
        cache.step(ReflectorEvent::Replaced(vec![map("a", 1)], "1".into()), &[handler]);
        assert_eq!(*seen.lock().unwrap(), [false]);
        assert!(cache.synced().now_or_never().is_some());
    }

    #[test]
    fn our_own_write_shows_at_once_but_never_revives_what_is_gone() {
        let (cache, (_, handlers)) = (Cache::<ConfigMap>::new(), notified());
        cache.step(ReflectorEvent::Replaced(vec![], "4".into()), &handlers);
        let written = decode::<ConfigMap>(&map("mine", 5)).unwrap();
        cache.observe(&written);
        assert!(cache.get(&Key::new("a", "mine")).is_some());
        cache.step(
            ReflectorEvent::Changed(RawEvent { kind: RawKind::Deleted, object: map("mine", 6) }),
            &handlers,
        );
        cache.observe(&written);
        assert!(cache.get(&Key::new("a", "mine")).is_none());
    }

    fn undecodable(name: &str, revision: u64) -> Raw {
        let mut object: serde_json::Value = decode(&map(name, revision)).unwrap();
        object["data"] = json!(7);
        object["metadata"]["ownerReferences"] = json!([{"uid": "owner", "controller": true}]);
        object.to_string().into()
    }

    #[test]
    fn an_undecodable_object_is_marked_and_kept_until_its_deletion() {
        let (cache, (notified, handlers)) = (Cache::<ConfigMap>::new(), notified());
        let event = |kind, object| cache.step(ReflectorEvent::Changed(RawEvent { kind, object }), &handlers);
        let is_marked = |name: &str| cache.is_unreadable(&Key::new("a", name));
        cache.step(ReflectorEvent::Replaced(vec![map("one", 1), map("two", 2)], "2".into()), &handlers);
        event(RawKind::Modified, undecodable("one", 3));
        assert!(is_marked("one") && !is_marked("two"));
        assert!(cache.has_unreadable_of("a", "owner") && !cache.has_unreadable_of("b", "owner"));

        let listed = vec![undecodable("one", 3), undecodable("three", 5), undecodable("two", 4)];
        cache.step(ReflectorEvent::Replaced(listed, "5".into()), &handlers);
        assert_eq!(Vec::from_iter(cache.list().iter().map(|map| map.revision())), [1, 2]);
        assert!(is_marked("one") && is_marked("two") && is_marked("three"));

        event(RawKind::Deleted, undecodable("one", 6));
        event(RawKind::Modified, map("two", 7));
        event(RawKind::Deleted, undecodable("three", 8));
        assert_eq!(*notified.lock().unwrap(), ["+one", "+two", "-one", "~two"]);
        assert_eq!(cache.list().len(), 1);
        assert!(!is_marked("one") && !is_marked("two") && !cache.has_unreadable_of("a", "owner"));
    }

    #[test]
    fn a_panic_in_a_handler_or_an_index_affects_one_object() {
        let (cache, (notified, mut handlers)) = (Cache::<ConfigMap>::new(), notified());
        handlers.insert(0, Box::new(|change| assert_ne!(change.object().name(), "bad")));
        let index = cache.index(|map| {
            assert_ne!(map.name(), "bad");
            Some("all")
        });
        cache.step(ReflectorEvent::Replaced(vec![map("bad", 1), map("good", 2)], "2".into()), &handlers);
        assert_eq!(*notified.lock().unwrap(), ["+bad", "+good"]);
        assert_eq!((cache.list().len(), index.count("all")), (2, 1));
    }
}
