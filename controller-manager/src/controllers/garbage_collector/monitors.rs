//! Feeds the graph from the shared informers, and from a metadata watch for every other kind, custom ones included.
//! Upstream: `GraphBuilder` (`syncMonitors`).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{
    Client, Delta, Informer, Key, ListOptions, Raw, RawKind, Target, View, WorkQueue, list_and_watch_paged,
};
use parking_lot::Mutex;
use process::Drain;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{info, warn};

use super::connections::Connections;
use super::graph::{Collection, Graph, Item};
use crate::caches::Visitor;
use crate::discovery::{self, ApiResource};
use crate::object_counts::{self, ObjectCounts};
use crate::object_meta::CachedObject;
use crate::{batch, live};

/// How often discovery is read for new resources.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(30);
/// The time that discovery gets to show a changed CRD. Changes within it share one read.
const DISCOVERY_DELAY: Duration = Duration::from_secs(2);
/// How long to wait for a kind's first list. A failing aggregated API or conversion webhook must not block
/// collection of all other kinds.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// The watch of one resource.
struct Monitor {
    is_synced: bool,
    since: Instant,
    /// Stops the watch; `None` for a shared informer.
    stop: Option<Drain>,
}

#[derive(Default)]
struct State {
    graph: Graph,
    monitors: HashMap<Target, Monitor>,
    resources: Vec<ApiResource>,
    /// Nothing is queued until the shared caches are in the graph: every pod that came before its owner would be.
    is_started: bool,
}

/// The graph, its monitors and the work queue. Cheap to clone.
#[derive(Clone)]
pub(super) struct Monitors {
    state: Arc<Mutex<State>>,
    crd_changed: Arc<Notify>,
    counts: Arc<ObjectCounts>,
    /// The objects to reconcile, by [`Item::queue_key`].
    pub(super) queue: WorkQueue<Key>,
}

impl Monitors {
    pub(super) fn new(counts: Arc<ObjectCounts>) -> Self {
        Self { state: Arc::default(), crd_changed: Arc::default(), counts, queue: WorkQueue::new() }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Graph) -> T) -> T {
        read(&self.state.lock().graph)
    }

    fn write(&self, write: impl FnOnce(&mut Graph) -> Vec<String>) {
        let State { graph, is_started, .. } = &mut *self.state.lock();
        for uid in write(graph).into_iter().filter(|_| *is_started) {
            // An owner in foreground deletion is enqueued for each deleted dependent, and its sync reads them all.
            let size = graph.count_dependents(&uid);
            if let Some(item) = graph.get(&uid) {
                batch::add(&self.queue, item.queue_key(), size);
            }
        }
    }

    /// Forgets an object that proved to be gone.
    pub(super) fn forget(&self, uid: &str) {
        self.write(|graph| graph.remove(uid));
    }

    /// Whether every resource has been listed or has timed out, so that the graph can be taken as complete.
    pub(super) fn are_synced(&self) -> bool {
        let state = self.state.lock();
        let is_done = |monitor: &Monitor| monitor.is_synced || monitor.since.elapsed() > LIST_TIMEOUT;
        !state.resources.is_empty() && state.monitors.values().all(is_done)
    }

    /// The served resources whose first list has succeeded.
    pub(super) fn listed(&self) -> Vec<ApiResource> {
        let state = self.state.lock();
        let is_listed = |one: &&ApiResource| state.monitors.get(&one.target).is_some_and(|it| it.is_synced);
        state.resources.iter().filter(is_listed).cloned().collect()
    }

    /// The resource that an owner reference names.
    pub(super) fn resource(&self, group: &str, kind: &str) -> Option<ApiResource> {
        let state = self.state.lock();
        state.resources.iter().find(|one| one.target.group == group && one.kind == kind).cloned()
    }

    /// Watches every deletable resource, and periodically discovers new ones.
    pub(super) async fn watch_all(self, client: Client, mut connections: Connections, drain: Drain) {
        self.state.lock().is_started = true;
        self.write(|graph| graph.unsettled());
        loop {
            match discovery::resources(&client).await {
                Ok(resources) => self.sync_monitors(resources, &mut connections, &drain),
                Err(error) => {
                    warn!(%error, "API discovery failed; new resources are not garbage collected until it succeeds")
                }
            }

            // A CRD that came and went between two reads would leave its objects' dependents behind.
            if tokio::time::timeout(DISCOVERY_PERIOD, self.crd_changed.notified()).await.is_ok() {
                tokio::time::sleep(DISCOVERY_DELAY).await;
            }
        }
    }

    fn sync_monitors(&self, mut resources: Vec<ApiResource>, connections: &mut Connections, drain: &Drain) {
        resources.retain(object_counts::is_monitored);
        let mut state = self.state.lock();
        for resource in &resources {
            if !state.monitors.contains_key(&resource.target) {
                let stop = drain.child();
                self.watch(resource, connections.acquire(), &stop);
                let monitor = Monitor { is_synced: false, since: Instant::now(), stop: Some(stop) };
                state.monitors.insert(resource.target.clone(), monitor);
            }
        }

        let served: HashSet<_> = resources.iter().map(|resource| &resource.target).collect();
        let State { monitors, graph, .. } = &mut *state;
        let mut dependents = Vec::new();
        monitors.retain(|target, monitor| {
            let Some(stop) = monitor.stop.as_ref().filter(|_| !served.contains(target)) else { return true };
            info!(
                resource = target.resource,
                group = target.group,
                "resource is no longer served; stopping its garbage collector watch"
            );
            stop.begin();
            dependents.extend(graph.replace(target, Vec::new()));
            false
        });
        state.resources = resources;
        drop(state);
        // If the resource returns, as in another version, its first list reports no deletions.
        self.write(|_| dependents);
    }

    fn watch(&self, resource: &ApiResource, client: Arc<Client>, stop: &Drain) {
        let monitors = self.clone();
        let target = resource.target.clone();
        let collection = Arc::new(Collection { target: target.clone(), kind: resource.kind.clone() });
        stop.spawn_until_drain("garbage-monitor", async move {
            // One whose owners cannot be read is kept without them, so that it is still known to exist or to be gone.
            let parse = |json: &Raw| {
                let meta = live::metadata(json).or_else(|error| {
                    client::report_undecodable(&collection.target.resource, json, &error);
                    live::identity(json)
                });
                meta.map(|meta| Item::new(&collection, &meta)).ok()
            };
            let (mut listed, mut is_first) = (Vec::new(), true);
            let on_event = |delta| match delta {
                Delta::ListBegins => listed.clear(),
                Delta::Listed(json) => listed.extend(parse(&json)),
                Delta::ListEnds(_) => {
                    let items = std::mem::take(&mut listed);
                    // Replacing reads the whole graph, in which a first list has nothing to remove.
                    if std::mem::take(&mut is_first) {
                        monitors.write(|graph| items.into_iter().flat_map(|item| graph.put(item)).collect());
                    } else {
                        monitors.write(|graph| graph.replace(&target, items));
                    }
                    if let Some(monitor) = monitors.state.lock().monitors.get_mut(&target) {
                        monitor.is_synced = true;
                    }
                    monitors.counts.notify(&target, None);
                }
                Delta::Changed(event) => {
                    let Some(item) = parse(&event.object) else { return };
                    let is_deleted = event.kind == RawKind::Deleted;
                    // The watch of a deleted CRD's objects is left time to deliver their deletions.
                    if target.resource == "customresourcedefinitions" && !is_deleted && !item.is_terminating {
                        monitors.crd_changed.notify_one();
                    }
                    if event.kind != RawKind::Modified {
                        monitors.counts.notify(&target, Some(&item.namespace));
                    }
                    monitors.write(
                        |graph| if is_deleted { graph.record_deletion(item) } else { graph.put(item) },
                    );
                }
            };
            list_and_watch_paged(&client, &target, &ListOptions::default(), View::Metadata, on_event).await;
        });
    }
}

impl Visitor for Monitors {
    fn visit<K: CachedObject>(&self, informer: &mut Informer<K>) {
        let monitors = self.clone();
        let collection = Arc::new(Collection { target: K::collection(), kind: K::kind_name().to_owned() });
        // The caches are filled before any controller starts.
        let monitor = Monitor { is_synced: true, since: Instant::now(), stop: None };
        self.state.lock().monitors.insert(K::collection(), monitor);
        informer.add_event_handler(move |change| {
            let item = Item::cached(&collection, &**change.object());
            if change.old.is_none() || change.new.is_none() {
                monitors.counts.notify(&collection.target, Some(&item.namespace));
            }

            monitors
                .write(|graph| if change.new.is_none() { graph.remove(&item.uid) } else { graph.put(item) });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_kind_that_cannot_be_listed_does_not_block_collection() {
        let monitors = Monitors::new(Arc::default());
        let broken = Monitor { is_synced: false, since: Instant::now(), stop: None };
        let target = Target { resource: "brokens".to_owned(), ..Target::default() };
        let resource = ApiResource {
            target: target.clone(),
            kind: "Broken".to_owned(),
            namespaced: true,
            verbs: vec![],
        };
        monitors.state.lock().resources.push(resource);
        monitors.state.lock().monitors.insert(target, broken);
        assert!(!monitors.are_synced());
        tokio::time::advance(LIST_TIMEOUT * 2).await;
        assert!(monitors.are_synced());
    }
}
