//! Keeps the table and the report current, and builds again only the objects that a change can affect.
//!
//! Objects affect each other through the hosts that they share. A partial build covers the changed objects' groups and
//! all that those depend on, so the usual rules decide each of its hosts as a whole build would. Its hosts then replace
//! the table's. A change that may affect any host is followed by a whole build.

mod selection;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use client::Key;

use self::selection::Selection;
use super::dependencies::{self, Dependency, Dependents, FLAGS, Group, Trace};
use super::exclusive::MAX_RECORDED_HOSTS;
use super::gateway::Users;
use super::{BuildCache, ObjectId, Ports, Report, Scope};
use crate::routes::cluster::{Cluster, GatewayApiKind, Invalidated, Kind};
use crate::routes::objects::copies;
use crate::routes::objects::referenced::Referent;
use crate::routes::options::Role;
use crate::table::{Source, Table};

/// Only a whole build prunes the [`BuildCache`]. One is due after as many changes as there are objects, and this many.
const MIN_CHANGES_BEFORE_PRUNING: usize = 256;

#[derive(Default)]
pub(crate) struct Plan {
    pub table: Table,
    /// Its warnings are sorted by object.
    pub report: Report,
    /// Each object's dependencies, sorted.
    objects: HashMap<Arc<ObjectId>, Box<[Dependency]>>,
    dependents: Dependents,
    /// By the key of its copy, each Secret and referent that is read. Empty with `--role=all`.
    originals: HashMap<Key, Dependency>,
    /// The objects whose inputs have changed since the last build.
    stale: Scope,
    /// How many objects may change before the next whole build.
    changes_until_pruning: usize,
    /// Whether some namespace has reached a limit. The age of all its objects then decides which of them are served.
    is_at_limit: bool,
}

/// What the builds since the last served table may have changed.
#[derive(Default)]
pub(crate) struct Changes {
    /// Whether all objects were built. `objects` and `removed` are then incomplete.
    pub is_whole: bool,
    pub objects: BTreeSet<ObjectId>,
    /// Those of `objects` that have no rule in the table.
    pub removed: HashSet<Arc<Source>>,
    /// The TLS Secrets and the referents that the objects read, or did before.
    pub secrets: BTreeSet<Key>,
    pub referents: BTreeSet<Referent>,
}

impl Changes {
    /// The keys of the copies of the Secrets and referents.
    pub(crate) fn copies(&self) -> impl Iterator<Item = Key> {
        let referents = self.referents.iter().filter_map(copies::of_referent);
        self.secrets.iter().map(copies::of_certificate).chain(referents)
    }
}

impl Plan {
    /// Notes a change of the cluster. Returns whether it calls for a build.
    pub(crate) fn invalidate(&mut self, cluster: &Cluster, kind: Kind, invalidated: &Invalidated) -> bool {
        match invalidated {
            Invalidated::Nothing | Invalidated::Endpoints(_) | Invalidated::Replicas => false,
            Invalidated::Table => {
                self.stale = Scope::All;
                true
            }
            Invalidated::Hosts(hosts) => {
                self.invalidate_dependents(hosts.iter().map(|host| Dependency::Member(Group::of_host(host))))
            }
            Invalidated::Object(key) => self.invalidate_object(cluster, kind, key),
        }
    }

    /// Notes that a referent has new content.
    pub(crate) fn invalidate_referent(&mut self, referent: &Referent) -> bool {
        self.invalidate_dependents([Dependency::Referent(referent.clone(), None)])
    }

    /// Brings the table and the report up to date, and adds to `changes`. `is_exclusive` is `--exclusive-hosts`.
    pub(crate) fn update(
        &mut self,
        cluster: &Cluster,
        ports: &Ports,
        is_exclusive: bool,
        cache: &mut BuildCache,
        changes: &mut Changes,
    ) {
        if let Scope::Only(stale) = self.stale.take()
            && !self.is_at_limit
            && let Some(selection) = self.select(cluster, ports, stale)
            && self.build_part(cluster, ports, is_exclusive, cache, selection, changes).is_some()
        {
            return;
        }

        cache.prune();
        let (table, mut report, mut trace) =
            super::build_scope(cluster, ports, is_exclusive, cache, &Scope::All, Users::new());
        let mut ids = BTreeSet::from_iter(cluster.routing_objects(None));
        let classes = cluster.gateway_classes.iter();
        ids.extend(classes.map(|(key, _)| (key.clone(), Some(GatewayApiKind::GatewayClass))));
        ids.extend(self.objects.keys().map(|id| (**id).clone()).chain([FLAGS]));
        self.record(cluster, ports, &ids, &mut trace, changes);

        report.warnings.sort_by(|one, other| one.object().cmp(&other.object()));
        self.is_at_limit =
            cache.is_at_limit() || report.holdings.values().any(|hosts| hosts.len() >= MAX_RECORDED_HOSTS);
        self.changes_until_pruning = self.objects.len() + MIN_CHANGES_BEFORE_PRUNING;
        self.table = table;
        self.report = report;
        changes.is_whole = true;
    }

    /// How many objects were built for `changes`.
    pub(crate) fn count_built(&self, changes: &Changes) -> usize {
        if changes.is_whole { self.objects.len() } else { changes.objects.len() }
    }

    /// The part of the report that decides the content of these copies.
    pub(crate) fn report_for_copies<'a>(&self, copies: impl IntoIterator<Item = &'a Key>) -> Report {
        let mut report = Report::default();
        for original in copies.into_iter().filter_map(|copy| self.originals.get(copy)) {
            match original {
                Dependency::Secret(key) => {
                    report.certificates.extend(self.report.certificates.get(key).cloned())
                }
                Dependency::Referent(referent, _) => {
                    let keys = self.report.referents.get(referent);
                    report.referents.extend(keys.map(|keys| (referent.clone(), keys.clone())));
                }
                _ => {}
            }
        }
        report
    }

    /// Whether the controller is to make this copy, if its original exists.
    pub(crate) fn names_copy(&self, copy: &Key) -> bool {
        match self.originals.get(copy) {
            Some(Dependency::Secret(key)) => self.report.certificates.contains(key),
            other => other.is_some(),
        }
    }

    fn invalidate_object(&mut self, cluster: &Cluster, kind: Kind, key: &Key) -> bool {
        let guards = Dependency::Guards(key.namespace.clone());
        let api_kind = match kind {
            Kind::Service => return self.invalidate_dependents([Dependency::Service(key.clone()), guards]),
            Kind::Secret => return self.invalidate_secret(key),
            Kind::SecretCopy => {
                return match self.originals.get(key).filter(|_| cluster.role == Role::Proxy).cloned() {
                    Some(Dependency::Secret(key)) => self.invalidate_secret(&key),
                    Some(Dependency::Referent(referent, _)) => self.invalidate_referent(&referent),
                    _ => false,
                };
            }
            Kind::GatewayApi(GatewayApiKind::ReferenceGrant) => {
                return self.invalidate_dependents([Dependency::Grants(key.namespace.clone())]);
            }
            Kind::Namespace => {
                let ids = Vec::from_iter(cluster.routing_objects(Some(&key.name)));
                let has_objects = !ids.is_empty();
                ids.into_iter().for_each(|id| self.stale.insert(id));
                return has_objects;
            }
            // Every build adds the challenges.
            Kind::Challenges => return true,
            Kind::Ingress => None,
            Kind::GatewayApi(api_kind) => Some(api_kind),
            _ => return self.invalidate(cluster, kind, &Invalidated::Table),
        };

        self.stale.insert((key.clone(), api_kind));
        let is_gateway = api_kind == Some(GatewayApiKind::Gateway);
        self.invalidate_dependents([if is_gateway { Dependency::Gateways } else { guards }]);
        true
    }

    fn invalidate_secret(&mut self, key: &Key) -> bool {
        self.invalidate_dependents([Dependency::Secret(key.clone())])
    }

    fn invalidate_dependents(&mut self, dependencies: impl IntoIterator<Item = Dependency>) -> bool {
        let mut has_any = false;
        for dependency in dependencies {
            for id in self.dependents.get(&dependency).into_iter().flatten() {
                self.stale.insert((**id).clone());
                has_any = true;
            }
        }
        has_any
    }

    /// Builds the selected objects. `None` if the result turns out to affect others; a whole build must then follow.
    fn build_part(
        &mut self,
        cluster: &Cluster,
        ports: &Ports,
        is_exclusive: bool,
        cache: &mut BuildCache,
        Selection { affected, objects, groups }: Selection,
        changes: &mut Changes,
    ) -> Option<()> {
        let scope = Scope::Only(objects.clone());
        let (part, report, mut trace) =
            super::build_scope(cluster, ports, is_exclusive, cache, &scope, self.users_beside(&objects));
        let toggled = self.record(cluster, ports, &objects, &mut trace, changes);
        if cache.is_at_limit() || toggled.iter().any(|it| self.affects_others(cluster, it, &affected)) {
            return None;
        }

        let names = Vec::from_iter(groups.iter().filter_map(|group| match group {
            Group::Host(name) => Some(&**name),
            Group::Wide | Group::Parent(_) | Group::Backend(_) => None,
        }));
        self.table = part.spliced(&self.table, &names)?;
        self.merge(&objects, &affected, report);
        for secret in &changes.secrets {
            self.report.update_expiry(cluster, secret);
        }

        let rules = part.listeners.values().flat_map(|listener| listener.routes.rules());
        let served = HashSet::<&Source>::from_iter(rules.map(|rule| &*rule.source));
        for (key, kind) in &affected {
            let kind = kind.map_or("Ingress", GatewayApiKind::name);
            let source = Source { kind, namespace: key.namespace.clone(), name: key.name.clone() };
            match served.contains(&source) {
                true => changes.removed.remove(&source),
                false => changes.removed.insert(Arc::new(source)),
            };
        }
        changes.objects.extend(objects);
        Some(())
    }

    /// For each Gateway among `objects`, the namespaces of its other routes.
    fn users_beside(&self, objects: &BTreeSet<ObjectId>) -> Users {
        let mut users = Users::new();
        for (gateway, _) in objects.iter().filter(|(_, kind)| *kind == Some(GatewayApiKind::Gateway)) {
            let namespaces = users.entry(gateway.clone()).or_default();
            for (dependency, routes) in self.dependents.range(Dependency::User(gateway.clone(), "".into())..)
            {
                match dependency {
                    Dependency::User(of, namespace) if of == gateway => {
                        let is_used = routes.iter().any(|route| !objects.contains(&**route));
                        namespaces.extend(is_used.then(|| namespace.clone()));
                    }
                    _ => break,
                }
            }
        }
        users
    }

    /// Replaces the dependencies of `ids`. Returns those that have got their first dependent, or lost their last.
    fn record(
        &mut self,
        cluster: &Cluster,
        ports: &Ports,
        ids: &BTreeSet<ObjectId>,
        trace: &mut Trace,
        changes: &mut Changes,
    ) -> Vec<Dependency> {
        // An Ingress's groups depend on what is recorded for older ones.
        let mut ids = Vec::from_iter(ids);
        ids.sort_by_cached_key(|(key, _)| cluster.ingresses.get(key).map(|ingress| &ingress.created));

        let mut existed = BTreeMap::new();
        for id in ids {
            let mut new = dependencies::groups(cluster, ports, &self.dependents, id);
            new.extend(trace.remove(id).unwrap_or_default());
            new.sort_unstable();
            new.dedup();
            let (id, old) =
                self.objects.remove_entry(id).unwrap_or_else(|| (Arc::new(id.clone()), Box::default()));

            for dependency in old.iter().chain(&new) {
                match dependency {
                    Dependency::Secret(key) => _ = changes.secrets.insert(key.clone()),
                    Dependency::Referent(referent, None) => _ = changes.referents.insert(referent.clone()),
                    Dependency::Referent(Referent::Secret(key), Some("tls.crt")) => {
                        _ = changes.secrets.insert(key.clone())
                    }
                    _ => {}
                }
            }
            for dependency in old.iter().filter(|dependency| new.binary_search(dependency).is_err()) {
                existed.entry(dependency.clone()).or_insert(true);
                let dependents = self.dependents.get_mut(dependency).expect("each dependency is indexed");
                dependents.remove(&id);
                if dependents.is_empty() {
                    self.dependents.remove(dependency);
                }
            }
            for dependency in new.iter().filter(|dependency| old.binary_search(dependency).is_err()) {
                let dependents = self.dependents.entry(dependency.clone()).or_default();
                existed.entry(dependency.clone()).or_insert(!dependents.is_empty());
                dependents.insert(id.clone());
            }
            if !new.is_empty() {
                self.objects.insert(id, new.into());
            }
        }

        existed.retain(|dependency, existed| *existed != self.dependents.contains_key(dependency));
        for (dependency, existed) in &existed {
            self.toggle(cluster, dependency, !existed);
        }
        existed.into_keys().collect()
    }

    /// Adds to the report what a dependency stands for, or removes it.
    fn toggle(&mut self, cluster: &Cluster, dependency: &Dependency, exists: bool) {
        let Report { certificates, referents, holdings, .. } = &mut self.report;
        match (dependency, exists) {
            (Dependency::Certificate(key), true) => _ = certificates.insert(key.clone()),
            (Dependency::Certificate(key), false) => _ = certificates.remove(key),
            (Dependency::Referent(referent, key), true) => {
                referents.entry(referent.clone()).or_default().extend(*key);
            }
            (Dependency::Referent(referent, None), false) => _ = referents.remove(referent),
            (Dependency::Referent(referent, Some(key)), false) => {
                referents.entry(referent.clone()).and_modify(|keys| _ = keys.remove(key));
            }
            (Dependency::Holding(namespace, host), true) => {
                holdings.entry(namespace.clone()).or_default().insert(host.clone());
            }
            (Dependency::Holding(namespace, host), false) => {
                let was_last =
                    holdings.get_mut(namespace).is_some_and(|hosts| hosts.remove(host) && hosts.is_empty());
                if was_last {
                    holdings.remove(namespace);
                }
            }
            _ => {}
        }

        let copy = match dependency {
            _ if cluster.role == Role::All => None,
            Dependency::Secret(key) => Some(copies::of_certificate(key)),
            Dependency::Referent(referent, None) => copies::of_referent(referent),
            _ => None,
        };
        match copy {
            Some(copy) if exists => _ = self.originals.insert(copy, dependency.clone()),
            Some(copy) => _ = self.originals.remove(&copy),
            None => {}
        }
    }

    /// Replaces the warnings and conditions of `ids` with those of a partial build.
    fn merge(&mut self, ids: &BTreeSet<ObjectId>, affected: &BTreeSet<ObjectId>, mut part: Report) {
        part.warnings.sort_by(|one, other| one.object().cmp(&other.object()));
        let Report { warnings, gateway, .. } = &mut self.report;
        for id in ids {
            let old = super::warnings::range_of(warnings, id);
            let new = &part.warnings[super::warnings::range_of(&part.warnings, id)];
            if warnings[old.clone()] != *new {
                warnings.splice(old, new.iter().cloned());
            }

            match id {
                (_, None) => {}
                (key, Some(GatewayApiKind::GatewayClass)) => _ = gateway.classes.remove(key),
                // The build has all routes of a policy's Services only if the policy is affected.
                (key, Some(GatewayApiKind::BackendTlsPolicy)) if !affected.contains(id) => {
                    part.gateway.tls_policies.remove(key);
                }
                (key, Some(GatewayApiKind::BackendTlsPolicy)) => _ = gateway.tls_policies.remove(key),
                (key, Some(GatewayApiKind::Gateway)) => {
                    gateway.gateways.remove(key);
                    gateway.insecure.remove(key);
                }
                (key, Some(GatewayApiKind::ListenerSet)) => _ = gateway.listener_sets.remove(key),
                (key, Some(kind)) => _ = gateway.routes.remove(&(*kind, key.clone())),
            }
        }

        for (key, (.., listeners)) in &mut part.gateway.gateways {
            for (position, listener) in listeners.iter_mut().enumerate() {
                let routes = self.dependents.get(&Dependency::Attachment(key.clone(), position));
                listener.attached_routes = routes.map_or(0, BTreeSet::len);
            }
        }
        gateway.classes.extend(part.gateway.classes);
        gateway.tls_policies.extend(part.gateway.tls_policies);
        gateway.gateways.extend(part.gateway.gateways);
        gateway.insecure.extend(part.gateway.insecure);
        gateway.listener_sets.extend(part.gateway.listener_sets);
        gateway.routes.extend(part.gateway.routes);
    }
}
