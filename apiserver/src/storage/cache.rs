//! The watch cache of one resource: its objects and recent events (upstream's `cacher` and `watchCache`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Resource;
use parking_lot::{RwLock, RwLockWriteGuard};
use proto::kv::KeyValue;
use tokio::sync::{Mutex, Notify, watch};
use tracing::error;

use super::contents::{Contents, Objects, Undo, Unreadable};
use super::elision::{self, Recent};
use super::encryption::DynamicEncryption;
use super::history::Gap;
use super::node_index::{NodeIndex, is_indexed_by_node};
use super::notify::Notifier;
use super::object::Object;
use super::select::{Scope, Selection};
use super::topics::Topic;
use super::{corrupt, store};
use crate::error::Error;

/// Whether an event is a write or a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    Put,
    Delete,
}

/// One change of one object.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) kind: EventKind,
    /// The new state, or the last one with the revision of the deletion.
    pub(crate) object: Arc<Object>,
    /// The state before; `None` if the object is new.
    pub(crate) old: Option<Arc<Object>>,
    pub(super) at: Instant,
}

/// Some objects in the order of their keys, as of one revision.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) objects: Vec<Arc<Object>>,
    pub(crate) revision: i64,
    /// How many more there are after these. With selectors it is a lower bound, and zero only at the end.
    pub(crate) remaining: usize,
}

/// The objects of one resource, kept by [`super::Caches`].
pub(crate) struct Cache {
    /// The storage version.
    pub(crate) resource: Arc<Resource>,
    /// The resource's key prefix in the store.
    pub(super) prefix: String,
    encryption: Arc<DynamicEncryption>,
    contents: RwLock<Contents>,
    pub(super) recent: parking_lot::Mutex<Recent>,
    /// The number of the next event.
    next_event: watch::Sender<u64>,
    /// Wakes the watchers that have no topic.
    pub(super) notifier: Arc<Notifier>,
    pub(super) ready: watch::Sender<bool>,
    /// Held during a backfill, so that watchers that resume together share it.
    pub(super) backfilling: Arc<Mutex<()>>,
    pub(super) backfilled: Notify,
    /// The caches' revision at the first request for the resource.
    pub(super) started_at: i64,
    /// Signals a change of the resource's CRD; true if it was deleted.
    pub(crate) redefined: watch::Sender<bool>,
}

impl Cache {
    pub(super) fn new(resource: Arc<Resource>, prefix: String, encryption: Arc<DynamicEncryption>) -> Self {
        let contents = Contents { waiting: Some(Vec::new()), ..Contents::default() };
        Self {
            resource,
            prefix,
            encryption,
            contents: RwLock::new(contents),
            recent: Default::default(),
            next_event: watch::Sender::new(0),
            notifier: Arc::default(),
            ready: watch::Sender::new(false),
            backfilling: Arc::default(),
            backfilled: Notify::new(),
            started_at: 0,
            redefined: watch::Sender::default(),
        }
    }

    /// One whole object; `namespace` is empty for cluster-scoped ones. `None` also for a Secret whose data is elided.
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        elision::whole(&self.get_elided(namespace, name)?)
    }

    /// One object as the cache holds it, for [`super::Cacher::load_elided`].
    pub(crate) fn get_elided(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        let contents = self.contents.read();
        if namespace.is_empty() {
            return contents.objects.get(name).cloned();
        }
        contents.objects.get([namespace, "/", name].concat().as_str()).cloned()
    }

    /// How many objects there are.
    pub(super) fn len(&self) -> usize {
        self.contents.read().objects.len()
    }

    /// All objects, or those of one namespace. The data of Secrets may be elided.
    pub(crate) fn list(&self, namespace: &str) -> Vec<Arc<Object>> {
        let scope = Scope::namespace(namespace);
        let contents = self.contents.read();
        contents.range(&scope, None).map(|(_, object)| object.clone()).collect()
    }

    /// The pods of a node, or those of them in one namespace.
    pub(crate) fn on_node(&self, node: &str, namespace: &str) -> Vec<Arc<Object>> {
        let (scope, contents) = (Scope::namespace(namespace), self.contents.read());
        contents.on_node(node, &scope, None).map(|(_, object)| object.clone()).collect()
    }

    /// A receiver that is woken by every change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.next_event.subscribe()
    }

    /// Up to `limit` objects that may be selected, after the key `after`, as they are now or were at revision `at`. `None` if
    /// the cache does not have that revision. `known` is the revision the cache is sure to have reached.
    pub(crate) fn page(
        &self,
        selection: &Selection,
        after: Option<&str>,
        limit: usize,
        at: Option<i64>,
        known: i64,
    ) -> Option<Page> {
        let contents = self.contents.read();
        if at.is_some_and(|at| at > known.max(contents.revision)) {
            return None;
        }
        let past = match at.filter(|at| *at < contents.revision) {
            Some(at) => contents.past(at)?,
            None => Undo::new(),
        };
        let revision = at.unwrap_or(known.max(contents.revision));
        let (objects, remaining) = contents.page(selection, after, limit, past, revision);
        Some(Page { objects, revision, remaining })
    }

    /// The number of the first event after `revision`; `None` if it is no longer kept.
    pub(super) fn position(&self, revision: i64) -> Option<u64> {
        let contents = self.contents.read();
        Some(contents.history.end() - contents.history.after(revision)?.len() as u64)
    }

    /// All objects that may be selected, the number of the next event and the revision.
    pub(super) fn state(&self, selection: &Selection, known: i64) -> (Vec<Arc<Object>>, u64, i64) {
        let contents = self.contents.read();
        let objects = contents.candidates(selection, None).map(|(_, object)| object.clone()).collect();
        (objects, contents.history.end(), known.max(contents.revision))
    }

    /// The revision of the last change, or of the fill.
    pub(super) fn revision(&self) -> i64 {
        self.contents.read().revision
    }

    /// Adds a watcher to a topic, and returns what wakes it. [`Cache::leave`] must follow.
    pub(super) fn join(&self, topic: Topic) -> Arc<Notifier> {
        self.contents.write().history.join(topic)
    }

    /// Undoes [`Cache::join`].
    pub(super) fn leave(&self, topic: Topic) {
        self.contents.write().history.leave(topic);
    }

    /// Up to `limit` events of a topic from number `next` on, and the number to continue with; `None` if they have
    /// expired, as all have from a restore on.
    pub(super) fn events(&self, topic: Option<Topic>, next: u64, limit: usize) -> Option<(Vec<Event>, u64)> {
        let contents = self.contents.read();
        contents.history.read(topic, next, limit).filter(|_| contents.waiting.is_none())
    }

    /// Changes whenever all watchers are due a bookmark.
    pub(super) fn bookmark_round(&self) -> u64 {
        self.contents.read().history.bookmark_round()
    }

    pub(super) fn request_bookmarks(&self) {
        let mut notifiers = vec![self.notifier.clone()];
        self.contents.write().history.request_bookmarks(&mut notifiers);
        notifiers.iter().for_each(Notifier::notify);
    }

    /// Drops old events, which the last burst of writes would else leave behind.
    pub(super) fn trim_history(&self, now: Instant) {
        let Contents { history, objects, .. } = &mut *self.contents.write();
        history.trim(&self.resource, objects.len(), now);
    }

    pub(super) fn can_backfill(&self, revision: i64) -> bool {
        self.contents.read().history.can_backfill(revision)
    }

    pub(super) fn begin_backfill(&self, revision: i64) -> Option<Gap> {
        let Contents { history, objects, .. } = &mut *self.contents.write();
        history.begin_backfill(revision, objects.len())
    }

    pub(super) fn limit_backfill(&self, gap: Gap, revision: i64) {
        self.contents.write().history.limit_backfill(gap, revision);
    }

    pub(super) fn prepend(&self, gap: Gap, events: VecDeque<Event>, from: i64) {
        self.contents.write().history.prepend(gap, events, from, &self.resource);
    }

    /// Replaces the objects with a list at `revision`, then applies the buffered events. A refill drops the history, so
    /// its watchers expire.
    pub(super) fn fill(&self, (objects, unreadable): (Objects, Unreadable), revision: i64) {
        let nodes = is_indexed_by_node(&self.resource).then(|| NodeIndex::of(&objects));
        let mut contents = self.contents.write();
        if contents.loaded > revision {
            return;
        }
        (contents.objects, contents.unreadable, contents.nodes) = (objects, unreadable, nodes);
        (contents.loaded, contents.revision) = (revision, revision);
        let mut notifiers = Vec::new();
        contents.expire_watchers(&mut notifiers);
        for record in contents.waiting.take().unwrap_or_default() {
            self.apply(&mut contents, record, &mut notifiers);
        }
        self.notify_watchers(contents, &notifiers);
        self.ready.send_replace(true);
    }

    /// The store was restored: new requests wait for the next [`Cache::fill`], which may have any revision.
    pub(super) fn invalidate(&self) {
        self.ready.send_replace(false);
        let mut contents = self.contents.write();
        (contents.loaded, contents.waiting) = (0, Some(Vec::new()));
    }

    /// The changes of one revision; a record without version is a deletion. They share one lock, since a list
    /// in between would carry the revision without the rest, and a watch from there would never get it.
    pub(super) fn change_all(&self, records: impl IntoIterator<Item = KeyValue>) {
        let (mut contents, mut notifiers) = (self.contents.write(), Vec::new());
        if let Some(waiting) = &mut contents.waiting {
            return waiting.extend(records);
        }
        for record in records {
            self.apply(&mut contents, record, &mut notifiers);
        }
        self.notify_watchers(contents, &notifiers);
    }

    /// Releases the lock, then wakes the watchers.
    fn notify_watchers(&self, contents: RwLockWriteGuard<'_, Contents>, notifiers: &[Arc<Notifier>]) {
        let next = contents.history.end();
        drop(contents);
        self.next_event.send_replace(next);
        notifiers.iter().chain([&self.notifier]).for_each(|notifier| notifier.notify());
    }

    fn apply(&self, contents: &mut Contents, record: KeyValue, notifiers: &mut Vec<Arc<Notifier>>) {
        if record.mod_revision <= contents.loaded {
            return;
        }
        contents.revision = record.mod_revision;
        let at = Instant::now();
        let Some(key) = self.suffix(&record) else { return };
        if contents.unreadable.remove(key).is_some() {
            // Lists as of the time in between would lack it.
            contents.expire_watchers(notifiers);
        }
        if record.version == 0 {
            let Some(old) = contents.remove(key) else { return };
            let object = Arc::new(old.at(record.mod_revision));
            contents.record(
                Event { kind: EventKind::Delete, object, old: Some(old), at },
                &self.resource,
                notifiers,
            );
        } else if let Some(object) = self.read(key, &record) {
            let old = contents.objects.insert(key.into(), object.clone());
            contents.nodes.iter_mut().for_each(|nodes| nodes.change(key, old.as_deref(), Some(&object)));
            contents.record(Event { kind: EventKind::Put, object, old, at }, &self.resource, notifiers);
        } else {
            contents.remove(key);
            contents.unreadable.insert(key.into(), detached(&record));
            contents.expire_watchers(notifiers);
        }
    }

    /// Decodes a record into the objects for [`Cache::fill`], or adds it to the unreadable ones.
    pub(super) fn decode_into(&self, record: &KeyValue, (objects, unreadable): &mut (Objects, Unreadable)) {
        let Some(key) = self.suffix(record) else { return };
        match self.read(key, record) {
            Some(object) => drop(objects.insert(key.into(), object)),
            None => drop(unreadable.insert(key.into(), detached(record))),
        }
    }

    /// Whether a record that was unreadable can now be read.
    pub(super) fn can_decrypt_more(&self) -> bool {
        self.contents.read().unreadable.iter().any(|(key, record)| self.open(key, record).is_ok())
    }

    /// Fails if an unreadable record has that namespace and name, of which an empty one matches any. Such an object
    /// must not appear to be absent.
    pub(crate) fn check_readable(&self, namespace: &str, name: &str) -> Result<(), Error> {
        let is_meant = |key: &str| {
            let own = key.split_once('/').unwrap_or(("", key));
            ["", own.0].contains(&namespace) && ["", own.1].contains(&name)
        };
        let contents = self.contents.read();
        let mut meant = contents.unreadable.iter().filter(|(key, _)| is_meant(key)).peekable();
        let Some(&(first, record)) = meant.peek() else { return Ok(()) };

        let plain = |key: &str| {
            Error::internal(format!("the stored object {}{key} cannot be decrypted or decoded", self.prefix))
        };
        let why = |key: &str, record: &KeyValue| self.open(key, record).err().unwrap_or_else(|| plain(key));
        if !name.is_empty() {
            return Err(why(first, record));
        }
        let listed = meant.take(corrupt::MAX_LISTED);
        let listed: Vec<_> =
            listed.map(|(key, record)| (format!("{}{key}", self.prefix), why(key, record))).collect();
        Err(corrupt::in_list(&self.resource, &listed))
    }

    /// The cache key of a record; `None` if it is of another resource.
    pub(super) fn suffix<'a>(&self, record: &'a KeyValue) -> Option<&'a str> {
        std::str::from_utf8(&record.key).ok()?.strip_prefix(&self.prefix)
    }

    /// The object of a record, as the cache holds it; `None` if it cannot be read.
    fn read(&self, key: &str, record: &KeyValue) -> Option<Arc<Object>> {
        self.open(key, record)
            .inspect_err(|why| error!(prefix = self.prefix, key, error = %why, "cannot decrypt or decode a stored object"))
            .ok()
            .map(|object| self.elide(Arc::new(object)))
    }

    /// Fetches the KMS seed that [`Cache::open`] needs for a record, if any.
    pub(super) async fn fetch_key(&self, record: &KeyValue, timeout: Duration) {
        self.encryption.current().fetch_key(&self.resource, &record.value, timeout).await;
    }

    /// Decrypts and decodes a record. Also finds its node, which a fill or backfill would else do in one go.
    pub(super) fn open(&self, key: &str, record: &KeyValue) -> Result<Object, Error> {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let object = store::open(&self.encryption, &self.resource, namespace, name, record)?;
        if is_indexed_by_node(&self.resource) {
            object.node();
        }
        Ok(object)
    }
}

/// A copy that does not keep the whole response alive that the record came in.
fn detached(record: &KeyValue) -> KeyValue {
    KeyValue { key: record.key.to_vec().into(), value: record.value.to_vec().into(), ..KeyValue::default() }
}
