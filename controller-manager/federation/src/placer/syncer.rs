//! The copies in one member during one session: their cache, what was last applied, and the pending tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Error, ListOptions, WorkQueue};
use parking_lot::Mutex;
use process::{Backoff, Drain};
use tokio::time::Instant;
use tracing::warn;

use super::copy::MemberCopy;
use super::decision::{DesiredCopy, Progress};
use crate::kinds::{CLAIM, Id, KINDS, Kind, ON_DEMAND};
use crate::member::{Access, Session};
use crate::resources::State;
use crate::store::{Scope, Store, StoreEvent};
use crate::template::Content;

/// kube-apiserver allows 100 streams per connection.
const WATCHES_PER_CONNECTION: usize = 80;
/// The delay between attempts to list a kind that the member does not grant or serve.
const LIST_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// How often a granted collection is checked. A watch outlives its grant, and then retries without an event.
const GRANT_CHECK_PERIOD: Duration = Duration::from_secs(30);

/// The objects of one kind in one namespace.
pub(super) type Collection = (String, &'static Kind);
pub(super) type Notifier = Arc<dyn Fn(StoreEvent) + Send + Sync>;

pub(super) struct Syncer {
    pub(super) name: String,
    pub(super) session: Arc<Session>,
    pub(super) copies: Store<MemberCopy>,
    pub(super) queue: WorkQueue<Id>,
    records: Mutex<BTreeMap<Id, Record>>,
    watches: Mutex<Watches>,
    notify: Notifier,
}

/// The watches of the kinds that can be read only namespace by namespace.
#[derive(Default)]
struct Watches {
    running: BTreeMap<Collection, Drain>,
    /// Why the member rejects the list of a collection.
    denials: BTreeMap<Collection, String>,
    /// The newest connection, and for how many watches it was used.
    connection: Option<(Client, usize)>,
}

#[derive(Clone, Default)]
pub(super) struct Record {
    pub(super) task: Option<Task>,
    /// The last apply that succeeded.
    pub(super) applied: Option<Applied>,
    /// The hash of the desired copy whose apply has failed since, and the error.
    pub(super) failure: Option<(u64, Progress)>,
}

#[derive(Clone)]
pub(super) enum Task {
    Apply {
        desired: DesiredCopy,
        template_uid: String,
        /// `None` without a copy. A change makes it another task, which is tried at once.
        is_copy_idle: Option<bool>,
    },
    /// Delete the copy. `inputs_hash` is `None` if the template is gone.
    Remove { inputs_hash: Option<u64> },
}

#[derive(Clone)]
pub(super) struct Applied {
    pub(super) desired: u64,
    pub(super) content: Arc<Content>,
    pub(super) at: Instant,
    /// The resourceVersion in the apply's response.
    pub(super) revision: u64,
    pub(super) fingerprint: u64,
}

impl PartialEq for Task {
    fn eq(&self, other: &Self) -> bool {
        let key = |task: &Self| match task {
            Self::Apply { desired, is_copy_idle, .. } => Ok((desired.hash(), *is_copy_idle)),
            Self::Remove { inputs_hash } => Err(*inputs_hash),
        };
        key(self) == key(other)
    }
}

impl Record {
    /// Whether the copy is as applying `desired` left it. The revision decides for a server that serializes an
    /// object differently in a response and in a watch.
    pub(super) fn is_applied(&self, desired: &DesiredCopy, copy: Option<&MemberCopy>) -> bool {
        self.applied.as_ref().zip(copy).is_some_and(|(applied, copy)| {
            applied.desired == desired.hash()
                && (applied.fingerprint == copy.fingerprint || applied.revision == copy.revision)
        })
    }
}

impl Syncer {
    pub(super) fn start(name: &str, session: Arc<Session>, notify: Notifier) -> Arc<Self> {
        let (name, copies, queue) = (name.to_owned(), Store::new(), Id::queue());
        let syncer = Arc::new(Self {
            name,
            session,
            copies,
            queue,
            records: Mutex::default(),
            watches: Mutex::default(),
            notify,
        });
        for kind in KINDS.iter().filter(|kind| !kind.is_confidential()) {
            syncer.watch(&syncer.session.client, kind, None, &syncer.session.drain);
        }
        syncer
    }

    /// Watches the confidential kinds and the `wanted` collections in the namespaces that are open now, and no others.
    pub(super) fn watch_namespaces(self: &Arc<Self>, mut wanted: BTreeSet<Collection>) {
        let (open, watches) = (self.session.open_namespaces(), &mut *self.watches.lock());
        wanted.retain(|(name, _)| open.contains(name));
        for kind in KINDS.iter().filter(|kind| kind.is_confidential()) {
            wanted.extend(open.iter().map(|name| (name.clone(), *kind)));
        }
        for (collection, drain) in watches.running.extract_if(.., |collection, _| !wanted.remove(collection))
        {
            drain.begin();
            self.copies.forget(collection.1, &collection.0);
            watches.denials.remove(&collection);
        }
        for (name, kind) in wanted {
            let used = watches.connection.take().filter(|(_, uses)| *uses < WATCHES_PER_CONNECTION);
            let (client, uses) = used.unwrap_or_else(|| {
                let own = self.session.connect().inspect_err(|error| warn!(%error, "cannot open another connection to a federation member; reusing the main one"));
                (own.unwrap_or_else(|_| self.session.client.clone()), 0)
            });
            let drain = self.session.drain.child();
            self.watch(&client, kind, Some(&name), &drain);
            watches.connection = Some((client, uses + 1));
            watches.running.insert((name, kind), drain);
        }
    }

    fn watch(self: &Arc<Self>, client: &Client, kind: &'static Kind, namespace: Option<&str>, drain: &Drain) {
        let namespaces = namespace.map(|name| BTreeSet::from([name.to_owned()]));
        let (syncer, client) = (self.clone(), client.clone());
        let on_demand = namespace.filter(|_| kind.is_on_demand()).map(|name| (name.to_owned(), kind));
        drain.spawn_until_drain("federation-copies", async move {
            let watch = || {
                let scope = Scope { kind, namespaces: namespaces.clone(), labels: syncer.session.selector() };
                syncer.copies.watch(&client, scope, &*syncer.notify)
            };
            let Some(collection) = on_demand else { return watch().await };
            loop {
                syncer.until_listable(&client, &collection).await;
                tokio::select! {
                    biased;
                    () = syncer.until_denied(&client, &collection) => {}
                    () = watch() => {}
                }
                syncer.copies.forget(kind, &collection.0);
                syncer.session.rebind(&collection.0);
                (syncer.notify)(StoreEvent::Reset);
            }
        });
    }

    async fn try_list(&self, client: &Client, (namespace, kind): &Collection) -> Result<(), Error> {
        let options = ListOptions { labels: self.session.selector(), limit: 1, ..ListOptions::default() };
        client.list(&kind.collection().in_namespace(namespace), &options).await.map(drop)
    }

    /// Waits until the member no longer grants or serves a collection.
    async fn until_denied(&self, client: &Client, collection: &Collection) {
        loop {
            tokio::time::sleep(GRANT_CHECK_PERIOD).await;
            let listed = self.try_list(client, collection).await;
            if listed.is_err_and(|error| error.code() == Some(403) || error.is_not_found_or_unserved()) {
                return;
            }
        }
    }

    /// Waits until the member lets the hub list a collection, and records why not meanwhile.
    async fn until_listable(&self, client: &Client, collection: &Collection) {
        let kind = collection.1;
        let resource = [kind.resource, kind.group].join(".");
        for failures in 1.. {
            let denial = match self.try_list(client, collection).await {
                Ok(()) => break,
                // The hub's RoleBinding in a new namespace takes a moment to come into force.
                Err(error) if error.code() == Some(403) && failures > 1 => Some(format!(
                    "the member does not grant this kind: run `wladm federation join {} --grant {}`",
                    self.name,
                    resource.trim_end_matches('.')
                )),
                Err(error) if error.is_not_found_or_unserved() => Some(format!(
                    "the member does not serve {} {}: install its CRD there",
                    kind.api_version(),
                    kind.name
                )),
                Err(_) => None,
            };
            if let Some(why) = denial
                && self.watches.lock().denials.insert(collection.clone(), why.clone()) != Some(why)
            {
                (self.notify)(StoreEvent::Reset);
            }
            tokio::time::sleep(LIST_BACKOFF.delay(failures)).await;
        }
        self.watches.lock().denials.remove(collection);
    }

    /// Why the member does not let the hub list a kind in a namespace, if so.
    pub(super) fn denial(&self, kind: &'static Kind, namespace: &str) -> Option<String> {
        self.watches.lock().denials.get(&(namespace.to_owned(), kind)).cloned()
    }

    /// Whether the first list of a kind in a namespace is still to come.
    fn awaits(&self, kind: &'static Kind, namespace: &str) -> bool {
        let (watches, collection) = (self.watches.lock(), (namespace.to_owned(), kind));
        let is_watched =
            watches.running.contains_key(&collection) && !watches.denials.contains_key(&collection);
        (is_watched || !kind.is_on_demand()) && !self.copies.is_synced(kind, namespace)
    }

    pub(super) fn record(&self, id: &Id) -> Record {
        self.records.lock().get(id).cloned().unwrap_or_default()
    }

    /// Sets a copy's task, and enqueues it if the task changed. The queue retries a failed task.
    pub(super) fn assign(&self, id: &Id, task: Option<Task>) {
        let mut records = self.records.lock();
        if records.get(id).and_then(|record| record.task.as_ref()) != task.as_ref() {
            records.entry(id.clone()).or_default().task = task;
            self.queue.add(id.clone());
        }
    }

    /// Records why a copy is not applied, so that templates which depend on it can report that.
    pub(super) fn hold(&self, id: &Id, why: &Progress) {
        self.records.lock().entry(id.clone()).or_default().failure = Some((0, why.clone()));
    }

    /// Updates a record with the result of a task, and requeues the template.
    pub(super) fn update_record(&self, id: &Id, change: impl FnOnce(&mut Record)) {
        self.records.lock().get_mut(id).map(change);
        (self.notify)(StoreEvent::Changed(id.clone()));
    }

    pub(super) fn forget(&self, id: &Id) {
        self.records.lock().remove(id);
    }

    /// Why an object that depends on `dependency` cannot be applied yet, if so.
    pub(super) fn blocker(&self, dependency: &Id) -> Option<Progress> {
        let (record, is_there) = (self.record(dependency), self.copies.get(dependency).is_some());
        let name = format!("{} {}", dependency.kind().name, dependency.name);
        match record.failure {
            // With an older version there, holding up a failover would do more harm.
            Some((_, (state, why))) => {
                (!is_there).then(|| (state, Some(format!("{name}: {}", why.unwrap_or_default()))))
            }
            None if is_there && record.applied.is_some() && record.task.is_none() => None,
            None => Some((State::Pending, Some(format!("waits for {name}")))),
        }
    }

    /// Whether a namespace may have copies that the hub would remove.
    pub(super) fn may_have(&self, namespace: &str) -> bool {
        self.session.access(namespace) != Access::Missing
            && (KINDS.iter().any(|kind| !self.copies.is_synced(kind, namespace))
                || self.copies.find(namespace, |id, _| (id.kind() != CLAIM).then_some(())).is_some())
    }

    /// Whether a copy refers to `dependency`, or pods that do may be left from an earlier version.
    pub(super) fn may_use(&self, dependency: &Id) -> bool {
        let names_it = |id: &Id| {
            self.record(id)
                .applied
                .is_none_or(|applied| applied.content.dependencies.binary_search(dependency).is_ok())
        };
        let uses = |id: &Id, copy: &MemberCopy| {
            (id.kind().has_dependencies() && (copy.is_rolling || names_it(id))).then_some(())
        };
        KINDS
            .iter()
            .chain(ON_DEMAND)
            .any(|kind| kind.has_dependencies() && self.awaits(kind, &dependency.namespace))
            || self
                .copies
                .find(&dependency.namespace, |id, copy| uses(id, copy).filter(|()| id != dependency))
                .is_some()
    }
}
