//! The state that the controller's tasks share, and the reflectors that keep it current.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::projection::PartialMetadata;
use client::{Client, Key, ListOptions, ReflectorEvent, Target};
use parking_lot::Mutex;
use process::Drain;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::cluster::{Cluster, GatewayApiKind, Invalidated, Kind};
use super::journal::Journal;
use super::objects::changed_key;
use super::objects::gateway::GROUP;
use super::options::Role;
use super::plan::{BuildCache, CONTROLLER, Changes, Classes, Plan, Report, Scope, challenges};
use super::publish::exposure::NAME;

/// How long a Gateway API kind or a ConfigMap may fail to be listed before the table is built without them.
const OPTIONAL_LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most ConfigMaps and Secrets that are noted for a leader that never comes.
const MAX_UNPUBLISHED: usize = 4096;

#[derive(Default)]
pub(super) struct Shared {
    /// The value of `--exclusive-hosts`.
    pub is_exclusive: bool,
    pub cache_directory: Option<PathBuf>,
    pub state: Mutex<State>,
    /// Signals that the table must be rebuilt.
    pub stale: Notify,
    /// Signals that the published state may have to change.
    pub changed: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct State {
    pub cluster: Cluster,
    pub cache: BuildCache,
    pub plan: Plan,
    /// Whether the plan's table is served. It is not before the first, and while lists or copies are awaited.
    pub is_served: bool,
    /// The ports of the served table, also while a newer one awaits copies. `None` while lists are awaited.
    pub served_ports: Option<Vec<u16>>,
    pub unpublished: Unpublished,
    /// Whether every kind had been listed when the report was made.
    pub is_complete: bool,
    watches: BTreeMap<Kind, Watch>,
}

/// What the leader has yet to compare with its desired state. By default, that is everything.
#[derive(Default)]
pub(super) struct Unpublished {
    /// [`Scope::All`] also stands for all copies and records.
    pub objects: Scope,
    pub copies: BTreeSet<Key>,
    pub host_records: BTreeSet<Key>,
}

impl Unpublished {
    /// Returns what is noted, and leaves nothing.
    pub(super) fn take(&mut self) -> Self {
        let objects = self.objects.take();
        Self {
            objects,
            copies: std::mem::take(&mut self.copies),
            host_records: std::mem::take(&mut self.host_records),
        }
    }

    /// Notes what a new table has changed.
    pub(super) fn add_changes(&mut self, role: Role, changes: &Changes) {
        if changes.is_whole {
            *self = Self::default();
        }
        changes.objects.iter().for_each(|id| self.objects.insert(id.clone()));
        if role == Role::Controller && matches!(self.objects, Scope::Only(_)) {
            self.copies.extend(changes.copies());
        }
        self.bound();
    }

    /// Notes an event, which may also be of a status or a record that somebody else has written.
    fn add_event(&mut self, kind: Kind, event: &ReflectorEvent, invalidated: &Invalidated) {
        match (kind, changed_key(event)) {
            (_, None) => *self = Self::default(),
            // The replicas' addresses and ports are in every status.
            (Kind::Node, _) if *invalidated == Invalidated::Replicas => *self = Self::default(),
            (Kind::Service | Kind::EndpointSlice, Some(key)) if key.namespace == NAME => {
                *self = Self::default()
            }
            (Kind::Ingress, Some(key)) => self.objects.insert((key, None)),
            (Kind::GatewayApi(kind), Some(key)) => self.objects.insert((key, Some(kind))),
            (Kind::SecretCopy, Some(key)) => _ = self.copies.insert(key),
            (Kind::HostRecord, Some(key)) => _ = self.host_records.insert(key),
            _ => {}
        }
        self.bound();
    }

    fn bound(&mut self) {
        if self.copies.len() + self.host_records.len() > MAX_UNPUBLISHED {
            *self = Self::default();
        }
    }
}

struct Watch {
    target: Target,
    drain: Drain,
    /// When the watch started, until its first list arrives.
    pending: Option<Instant>,
    journal: Option<Journal>,
    /// Whether the journal stands in for the first list.
    is_restored: bool,
}

impl State {
    /// The report of the served table.
    pub(super) fn report(&self) -> Option<&Report> {
        self.is_served.then_some(&self.plan.report)
    }

    /// Fills the kinds that are not listed yet from their journals. Returns whether there was any.
    pub(super) fn restore(&mut self) -> bool {
        let mut restored = Vec::new();
        for (kind, watch) in
            self.watches.iter_mut().filter(|(_, watch)| watch.pending.is_some() && !watch.is_restored)
        {
            if let Some(Ok(objects)) = watch.journal.as_ref().map(Journal::read) {
                tracing::info!(?kind, "no list from the API server yet; using the cached objects");
                watch.is_restored = true;
                restored.push((*kind, ReflectorEvent::Replaced(objects, String::new())));
            }
        }

        for (kind, list) in &restored {
            self.apply(*kind, list);
        }
        !restored.is_empty()
    }

    /// Applies an event of a watch or a journal to the cluster, and to what is derived from it between two builds.
    /// Returns whether it calls for a build, and what it has invalidated.
    pub(super) fn apply(&mut self, kind: Kind, event: &ReflectorEvent) -> (bool, Invalidated) {
        let Self { cluster, cache, watches, plan, is_served, served_ports, unpublished, .. } = self;
        let choice = (kind == Kind::NodeList).then(|| cluster.node_choice().cloned());
        let invalidated = cluster.apply(kind, event);

        if choice.is_some_and(|old| old.as_ref() != cluster.node_choice())
            && let Some(nodes) = watches.remove(&Kind::Node)
        {
            // Nothing is published until the Nodes are listed again.
            nodes.drain.begin();
            *is_served = false;
            *served_ports = None;
        }

        match &invalidated {
            Invalidated::Table if kind == Kind::EndpointSlice => cache.upstreams.refresh_all(cluster),
            Invalidated::Endpoints(services) => {
                services.iter().for_each(|service| cache.upstreams.refresh(cluster, service));
            }
            Invalidated::Object(service) if kind == Kind::Service => cache.upstreams.forget_ports(service),
            _ => {}
        }

        unpublished.add_event(kind, event, &invalidated);
        (plan.invalidate(cluster, kind, &invalidated), invalidated)
    }

    /// Whether some objects are from before the restart.
    pub(super) fn is_restored(&self) -> bool {
        self.watches.values().any(|watch| watch.is_restored)
    }
}

impl Shared {
    /// Starts and stops watches as the cluster needs them. Returns whether the caches are complete.
    pub(super) fn watch(self: &Arc<Self>, state: &mut State, client: &Client, drain: &Drain) -> bool {
        let State { cluster, watches, is_complete, .. } = state;
        let obsolete: Vec<_> = watches
            .extract_if(.., |kind, watch| cluster.target(*kind).as_ref() != Some(&watch.target))
            .collect();
        for (kind, watch) in obsolete {
            watch.drain.begin();
            // Another version of the kind has the same objects.
            if cluster.target(kind).is_none() {
                cluster.apply(kind, &ReflectorEvent::Replaced(Vec::new(), String::new()));
            }
        }
        for kind in needed_kinds(cluster, self.is_exclusive) {
            let Some(target) = cluster.target(kind).filter(|_| !watches.contains_key(&kind)) else {
                continue;
            };
            let journal = self.cache_directory.as_ref().map(|directory| Journal::new(directory, kind));
            let watch = Watch {
                target: target.clone(),
                drain: drain.child(),
                pending: Some(Instant::now()),
                journal,
                is_restored: false,
            };
            let (shared, client, options) = (self.clone(), client.clone(), list_options(cluster, kind));
            watch.drain.spawn_until_drain("watch", async move {
                client::list_and_watch(&client, &target, &options, |event| shared.apply(kind, &event)).await;
            });
            watches.insert(kind, watch);
        }
        *is_complete = watches.values().all(|watch| watch.pending.is_none());
        watches.iter().all(|(kind, watch)| {
            watch.is_restored
                || watch.pending.is_none_or(|since| {
                    matches!(kind, Kind::GatewayApi(_) | Kind::HostRecord | Kind::Challenges | Kind::NodeList)
                        && since.elapsed() > OPTIONAL_LIST_TIMEOUT
                })
        })
    }

    /// Applies an event of a watch, and wakes the tasks that it concerns.
    pub(super) fn apply(&self, kind: Kind, event: &ReflectorEvent) {
        let mut guard = self.state.lock();
        if kind == Kind::Node && is_about_other_node(event, &guard.cluster) {
            return;
        }

        let Some(watch) = guard.watches.get_mut(&kind) else { return };
        (watch.pending, watch.is_restored) = (None, false);
        // Nodes are many, and no route depends on them.
        let empty = ReflectorEvent::Replaced(Vec::new(), String::new());
        watch
            .journal
            .iter_mut()
            .for_each(|journal| journal.record(if kind == Kind::Node { &empty } else { event }));

        let (is_stale, invalidated) = guard.apply(kind, event);
        if is_stale {
            self.stale.notify_one();
        }
        if let Invalidated::Endpoints(services) = invalidated
            && services.iter().all(|service| service.namespace != NAME)
        {
            return;
        }
        self.changed.send_replace(());
    }
}

/// The kinds to watch. While only another controller has routes, no Secret, Service or slice is read.
fn needed_kinds(cluster: &Cluster, is_exclusive: bool) -> Vec<Kind> {
    let mut kinds = vec![Kind::IngressClass, Kind::Ingress, Kind::GatewayApi(GatewayApiKind::GatewayClass)];
    kinds.extend(GatewayApiKind::ALL.map(Kind::Crd));
    kinds.extend((cluster.role != Role::All).then_some(Kind::SecretCopy));
    let classes = Classes::of(cluster);
    let has_gateways =
        cluster.gateway_classes.iter().any(|(_, object)| &*object.body.spec.controller_name == CONTROLLER)
            || super::publish::gateway_services::all(cluster).next().is_some();
    if has_gateways {
        kinds.extend(GatewayApiKind::ALL.map(Kind::GatewayApi));
    }
    if cluster.role == Role::Proxy {
        // These kinds get a status, and no traffic.
        let unserved = [GatewayApiKind::UdpRoute, GatewayApiKind::ListenerSet];
        kinds.retain(|kind| !matches!(kind, Kind::GatewayApi(of) | Kind::Crd(of) if unserved.contains(of)));
    }
    if has_gateways || cluster.ingresses.iter().any(|(_, object)| classes.select(&object.body).is_some()) {
        kinds.extend([Kind::Service, Kind::EndpointSlice, Kind::Node, Kind::NodeList, Kind::Challenges]);
        kinds.push(Kind::Namespace);
        kinds.extend((cluster.role != Role::Proxy).then_some(Kind::Secret));
        kinds.extend(is_exclusive.then_some(Kind::HostRecord));
    }
    kinds
}

/// Whether the event is a change of a Node that is not chosen. No selector can express several names.
fn is_about_other_node(event: &ReflectorEvent, cluster: &Cluster) -> bool {
    let ReflectorEvent::Changed(change) = event else { return false };
    PartialMetadata::parse(&change.object).is_some_and(|node| cluster.excludes(&node.key.name))
}

pub(super) fn list_options(cluster: &Cluster, kind: Kind) -> ListOptions {
    let (labels, fields) = match kind {
        Kind::Secret => ("", "type=kubernetes.io/tls".to_owned()),
        Kind::SecretCopy => (super::objects::copies::LABEL, String::new()),
        Kind::Node => (
            cluster.node_choice().map_or("node-role.kubernetes.io/control-plane", |choice| &choice.selector),
            String::new(),
        ),
        Kind::NodeList => ("", "metadata.name=nodes".to_owned()),
        Kind::HostRecord => (super::publish::hosts::LABEL, String::new()),
        Kind::Challenges => ("", format!("metadata.name={}", challenges::CONFIG_MAP)),
        Kind::Crd(api_kind) => ("", format!("metadata.name={}.{GROUP}", api_kind.resource())),
        _ => ("", String::new()),
    };
    ListOptions { labels: labels.to_owned(), fields, ..ListOptions::default() }
}
