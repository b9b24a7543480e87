//! Gateway API: accepts Gateways and their listeners, attaches routes, and computes the conditions of each.
//!
//! Unless each has an address of its own, the listeners of all Gateways must be distinct.

mod attach;
mod filters;
mod frontend;
mod listeners;
mod rules;
mod target_ports;
mod tls_policy;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use client::Key;

use self::attach::BoundRoute;
pub(crate) use self::frontend::INSECURE_MODE;
use self::listeners::{EvaluatedListener, ListenerIndex};
pub(crate) use self::target_ports::service_of;
use self::target_ports::{TargetPort, TargetPorts};
use super::dependencies::{Dependency, Fact};
use super::exclusive::{self, Claim};
use super::seniority::Seniority;
use super::warnings::Warnings;
use super::{BuildCache, CONTROLLER, ListenerDraft, Ports, Scope};
use crate::routes::cluster::{Cluster, GatewayApiKind};
use crate::routes::objects::Text;
use crate::routes::objects::gateway::{GROUP, Gateway, Reference, TypedValue};
use crate::table::{Host, HostOwners, Rule};

/// The most listeners of one Gateway; four times what the CRD accepts.
const MAX_LISTENERS: usize = 256;
/// The message of a ListenerSet, and of its routes.
pub(crate) const NO_LISTENER_SETS: &str = "ListenerSet is not supported; add its listeners to the Gateway";

/// By Gateway, the namespaces of its routes.
pub(super) type Users = HashMap<Key, Vec<Text>>;

/// The conditions of all Gateway API objects, each with its observed generation.
#[derive(Default)]
pub(crate) struct Report {
    /// Whether each Gateway has an address of its own.
    pub is_dedicated: bool,
    pub classes: BTreeMap<Key, (i64, Condition)>,
    pub gateways: BTreeMap<Key, (i64, Condition, Vec<ListenerReport>)>,
    /// The condition [`INSECURE_MODE`] of the Gateways that have it.
    pub insecure: BTreeMap<Key, Condition>,
    /// The ListenerSets of these Gateways. None is served.
    pub listener_sets: BTreeMap<Key, i64>,
    pub routes: BTreeMap<(GatewayApiKind, Key), (i64, Vec<Parent>)>,
    pub tls_policies: BTreeMap<Key, (i64, Vec<Parent>)>,
}

/// A route's conditions for one of its parents, or a policy's for one of its ancestors.
pub(crate) type Parent = (Reference, Vec<Condition>);

pub(crate) struct ListenerReport {
    pub name: Text,
    pub port: u16,
    /// Set if the Gateway has an address of its own, and the listener holds its port.
    pub target: Option<TargetPort>,
    pub kinds: Vec<GatewayApiKind>,
    pub attached_routes: usize,
    /// All conditions but `Programmed`, which depends on the replicas.
    pub conditions: [Condition; 3],
    /// The condition `OverlappingTLSConfig`.
    pub overlap: Option<Condition>,
    /// Whether the listener is in the table, once it has a host port.
    pub is_served: bool,
}

impl ListenerReport {
    /// The port of the table, for a listener that holds its port.
    pub(crate) fn host_port(&self) -> Option<u16> {
        self.target.map_or(Some(self.port), |target| target.is_recorded.then_some(target.number))
    }

    pub(crate) fn served_port(&self) -> Option<u16> {
        self.host_port().filter(|_| self.is_served)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Condition {
    pub kind: &'static str,
    pub holds: bool,
    pub reason: &'static str,
    pub message: String,
}

/// The reason and the message of a condition that reports a problem.
pub(crate) type Problem = (&'static str, String);

impl Condition {
    /// A condition that is True, with its type as the reason, unless there is a problem.
    pub(crate) fn unless(kind: &'static str, problem: Option<Problem>) -> Self {
        let holds = problem.is_none();
        let (reason, message) = problem.unwrap_or((kind, String::new()));
        Self { kind, holds, reason, message }
    }
}

/// A served HTTPS listener, whose certificate a younger Ingress must not replace.
pub(super) struct TlsListener<'a> {
    pub gateway: &'a Key,
    pub created: &'a str,
    pub secrets: Vec<Key>,
}

/// The Gateways of this controller's classes while a table is built.
pub(super) struct Gateways<'a> {
    cluster: &'a Cluster,
    scope: &'a Scope,
    listeners: Vec<EvaluatedListener<'a>>,
    /// The indices of each Gateway's listeners.
    ranges: HashMap<&'a Key, Range<usize>>,
    /// The routes that name one of the Gateways, the oldest first.
    routes: Vec<BoundRoute<'a>>,
    /// For each Gateway, its namespace and those of its routes.
    users: HashMap<&'a Key, Arc<BTreeSet<Box<str>>>>,
    /// The HTTPS port of the Ingresses, if listeners can be on it.
    shared_https_port: Option<u16>,
    report: Report,
}

impl<'a> Gateways<'a> {
    /// `other_users` are those through routes outside `scope`.
    pub(super) fn accept(
        cluster: &'a Cluster,
        ports: &Ports,
        scope: &'a Scope,
        mut other_users: Users,
        cache: &mut BuildCache,
    ) -> Self {
        let (listeners, ranges, routes, users, report) = Default::default();
        let shared_https_port = ports.dedicated.is_none().then_some(ports.https);
        let mut all = Self { cluster, scope, listeners, ranges, routes, users, shared_https_port, report };
        let mut older = ListenerIndex::default();
        for (key, class) in scope.select(Some(GatewayApiKind::GatewayClass), &cluster.gateway_classes) {
            if &*class.body.spec.controller_name == CONTROLLER {
                let problem = class.body.spec.parameters_ref.map(|_| no_parameters());
                all.report
                    .classes
                    .insert(key.clone(), (class.generation, Condition::unless("Accepted", problem)));
            }
        }
        let mut target_ports = ports.dedicated.clone().map(|range| TargetPorts::new(cluster, range));
        all.report.is_dedicated = target_ports.is_some();
        for (key, object) in scope
            .by_age(Some(GatewayApiKind::Gateway), &cluster.gateways)
            .into_iter()
            .filter(|(key, _)| !cluster.is_template(key))
        {
            let gateway = &object.body.spec;
            let Some((_, class)) = all.report.classes.get(&Key::new("", &*gateway.gateway_class_name)) else {
                continue;
            };
            let (problem, first) =
                (unsupported(gateway, class, all.report.is_dedicated), all.listeners.len());
            let (listeners, mut siblings) =
                (gateway.listeners.iter().take(MAX_LISTENERS), ListenerIndex::default());
            listeners.clone().for_each(|listener| siblings.add(None, listener));
            for listener in listeners {
                let mut accepted = EvaluatedListener::new(cluster, ports, key, listener, [&siblings, &older]);
                accepted.holds_port &= problem.is_none();
                accepted.report.is_served &= problem.is_none();
                if let Some(target_ports) = target_ports.as_mut().filter(|_| accepted.holds_port) {
                    accepted.set_target(target_ports.assign(key, listener.port));
                }
                if let Some(validation) =
                    gateway.tls.frontend.validation(listener).filter(|_| accepted.holds_port)
                {
                    accepted.validate_clients(cluster, &mut cache.references, validation);
                }
                cache.reads.extend(accepted.secrets.iter().cloned().map(Dependency::Secret));
                all.listeners.push(accepted);
            }

            let certificates = gateway.listeners.iter().flat_map(|listener| &listener.tls.certificate_refs);
            let cas =
                gateway.tls.frontend.validations().flat_map(|validation| &validation.ca_certificate_refs);
            let namespaces = certificates.chain(cas).filter_map(|reference| reference.namespace.as_deref());
            cache.reads.extend(namespaces.map(|namespace| Dependency::Grants(namespace.to_owned())));
            cache.attribute(Some(GatewayApiKind::Gateway), key);

            if let Some(condition) = frontend::insecure_condition(&gateway.tls.frontend) {
                all.report.insecure.insert(key.clone(), condition);
            }
            listeners::mark_overlaps(&mut all.listeners[first..]);
            let own = &all.listeners[first..];
            own.iter()
                .filter(|sibling| sibling.holds_port && target_ports.is_none())
                .for_each(|sibling| older.add(Some(key), sibling.spec));
            all.report
                .gateways
                .insert(key.clone(), (object.generation, accepted_condition(problem, own), Vec::new()));
            all.ranges.insert(key, first..all.listeners.len());
            let users = other_users.remove(key).into_iter().flatten().chain([key.namespace.as_str().into()]);
            all.users.insert(key, Arc::new(users.collect()));
        }
        for (key, set) in scope.select(Some(GatewayApiKind::ListenerSet), &cluster.listener_sets) {
            if all.is_own_gateway(&set.body.spec.parent_ref, &key.namespace) {
                all.report.listener_sets.insert(key.clone(), set.generation);
            }
        }
        all.bind_routes(cache);
        all
    }

    fn is_own_gateway(&self, parent: &Reference, namespace: &str) -> bool {
        parent.is(GROUP, "Gateway") && self.ranges.contains_key(&parent.key(namespace))
    }

    /// The hostnames that routes use on listeners that hold their port.
    pub(super) fn claims(&self) -> Vec<Claim<'a>> {
        let mut claims = Vec::new();
        for route in &self.routes {
            let (created, key, kind) = (&*route.object.created, route.key, Some(route.kind));
            let held = route.hostnames.iter().filter(|(listener, _)| self.listeners[**listener].holds_port);
            claims.extend(held.flat_map(|(_, names)| names).map(|name| Claim { created, key, kind, name }));
        }
        claims
    }

    /// Stops the listeners whose hostname belongs to a namespace that does not use their Gateway. They would take its
    /// requests and replace its certificate.
    pub(super) fn apply_exclusive_hosts(&mut self, owners: &HostOwners, warnings: &mut Warnings) {
        for (key, range) in &self.ranges {
            let (own, mut is_changed) = (&mut self.listeners[range.clone()], false);
            for listener in own.iter_mut().filter(|candidate| candidate.holds_port) {
                let owner = owners.of_host(&Host::gateway(&listener.spec.hostname));
                if owner.is_some_and(|owner| !self.users[key].contains(owner)) {
                    let message = format!("host {:?} belongs to another namespace", listener.spec.hostname);
                    warnings.add(Some(GatewayApiKind::Gateway), key, exclusive::REASON, message.clone());
                    listener.yield_hostname(message);
                    is_changed = true;
                }
            }
            if let Some((_, accepted, _)) = self.report.gateways.get_mut(*key).filter(|_| is_changed) {
                *accepted = accepted_condition(None, own);
            }
        }
    }

    pub(super) fn ports(&self) -> impl Iterator<Item = u16> {
        self.listeners.iter().filter_map(|listener| listener.report.served_port())
    }

    /// Records the ports that each Gateway opens, and the TLS Secrets that it needs.
    pub(super) fn record_dependencies(&self, cache: &mut BuildCache) {
        for listener in self.listeners.iter().filter(|listener| listener.holds_port) {
            let port = listener.report.served_port().map(|port| Dependency::Fact(Fact::GatewayPort(port)));
            cache.reads.extend(listener.secrets.iter().cloned().map(Dependency::Certificate).chain(port));
            cache.attribute(Some(GatewayApiKind::Gateway), listener.gateway);
        }
    }

    /// The served listeners on the HTTPS port `port`, by hostname.
    pub(super) fn tls_listeners(&self, port: u16) -> HashMap<&'a str, TlsListener<'a>> {
        let cluster = self.cluster;
        let tls_listeners = |listener: &EvaluatedListener<'a>| {
            let (gateway, spec) = (listener.gateway, listener.spec);
            let secrets =
                spec.tls.certificate_refs.iter().map(|entry| entry.key(&gateway.namespace)).collect();
            Some((
                &*spec.hostname,
                TlsListener { gateway, created: &cluster.gateways.get(gateway)?.created, secrets },
            ))
        };
        let served = self.listeners.iter().filter(|entry| entry.report.served_port() == Some(port));
        served.filter_map(tls_listeners).collect()
    }

    /// Adds the listeners, and the routes that attach to them.
    pub(super) fn add_to(
        &mut self,
        drafts: &mut BTreeMap<u16, ListenerDraft>,
        owners: &HostOwners,
        seniority: &Seniority<'_>,
        cache: &mut BuildCache,
        warnings: &mut Warnings,
    ) {
        // A listener that lacks its Secret keeps its hostname, or a wider listener would get its requests.
        let open: BTreeSet<_> = self.ports().collect();
        for listener in self.listeners.iter().filter(|candidate| candidate.holds_port) {
            let Some(port) = listener.report.host_port().filter(|port| open.contains(port)) else { continue };
            let (draft, host) = (drafts.entry(port).or_default(), Host::gateway(&listener.spec.hostname));
            draft.routes.public_port = listener.report.target.map(|_| listener.spec.port);
            for certificate in listener.certificates.iter().filter(|_| listener.report.is_served) {
                let users = self.users.get(listener.gateway).cloned();
                draft.tls.get_or_insert_default().add_for(&host, certificate.clone(), users);
            }
            if &*listener.spec.protocol == "TLS" {
                draft.tls.get_or_insert_default();
            }
            // On a shared port, Ingresses serve the hosts that no listener names.
            if host != Host::Any || self.report.is_dedicated {
                draft.routes.isolate(&host);
            }
            if (host != Host::Any || Some(port) != self.shared_https_port)
                && let Some(demand) = self.demand(listener, &host, seniority)
            {
                draft.routes.add_demand(&host, demand);
            }
        }
        self.attach_routes(drafts, owners, seniority, cache, warnings);
        // A TCP listener without a route closes its connections, instead of speaking HTTP.
        let tcp = self.listeners.iter().filter(|listener| &*listener.spec.protocol == "TCP");
        for port in tcp.filter_map(|listener| listener.report.served_port()) {
            drafts
                .entry(port)
                .or_default()
                .routes
                .add_passthrough(&Host::Any, Arc::new(Rule::default()).into());
        }
    }

    pub(super) fn report(mut self) -> Report {
        for listener in self.listeners {
            if let Some((.., listeners)) = self.report.gateways.get_mut(listener.gateway) {
                listeners.push(listener.report);
            }
        }
        self.report
    }
}

/// A Gateway's condition `Accepted`.
fn accepted_condition(problem: Option<Problem>, listeners: &[EvaluatedListener<'_>]) -> Condition {
    let invalid: Vec<_> = listeners
        .iter()
        .filter(|listener| !listener.report.is_served)
        .map(|listener| &*listener.spec.name)
        .collect();
    let invalid = (!invalid.is_empty())
        .then(|| ("ListenersNotValid", format!("these listeners are not served: {}", invalid.join(", "))));
    Condition {
        holds: listeners.iter().any(|listener| listener.holds_port),
        ..Condition::unless("Accepted", problem.or(invalid))
    }
}

fn no_parameters() -> Problem {
    ("InvalidParameters", "parametersRef is not supported".to_owned())
}

/// A Gateway's unsupported setting, if any. Serving without it might expose what its owner meant to restrict.
fn unsupported(gateway: &Gateway, class: &Condition, is_dedicated: bool) -> Option<Problem> {
    let is_ip = |address: &TypedValue| {
        address.r#type.as_deref().is_none_or(|kind| kind == "IPAddress")
            && (address.value.is_empty() || address.value.parse::<IpAddr>().is_ok())
    };
    if !class.holds {
        Some(("Invalid", "the GatewayClass is not accepted".to_owned()))
    } else if gateway.listeners.len() > MAX_LISTENERS {
        Some(("Invalid", format!("spec.listeners may have at most {MAX_LISTENERS} entries")))
    } else if gateway.infrastructure.parameters_ref.is_some() {
        Some(no_parameters())
    } else if !gateway.tls.others.is_empty() {
        Some(("Invalid", "of spec.tls, only frontend is supported".to_owned()))
    } else if !gateway.addresses.iter().all(is_ip) {
        Some(("UnsupportedAddress", "spec.addresses may have only IP addresses".to_owned()))
    } else if !is_dedicated && gateway.requested_ips().next().is_some() {
        Some((
            "UnsupportedAddress",
            "all Gateways share the same addresses; none can be requested".to_owned(),
        ))
    } else {
        None
    }
}

/// Checks that a ReferenceGrant lets an object of `kind` in `namespace` refer to `to`, which is of the core group.
fn check_reference_grant(
    cluster: &Cluster,
    kind: GatewayApiKind,
    namespace: &str,
    to_kind: &str,
    to: &Key,
) -> Result<(), Problem> {
    let is_from = |from: &Reference| {
        (from.group.as_deref(), from.kind.as_deref(), from.namespace.as_deref())
            == (Some(GROUP), Some(kind.name()), Some(namespace))
    };
    let is_to = |target: &Reference| {
        target.is("", to_kind)
            && target.kind.is_some()
            && (target.name.is_empty() || *target.name == *to.name)
    };
    let mut grants = cluster.grants.in_namespace(&to.namespace).map(|(_, grant)| &grant.body.spec);
    if to.namespace == namespace
        || grants.any(|grant| grant.from.iter().any(is_from) && grant.to.iter().any(is_to))
    {
        return Ok(());
    }
    Err(("RefNotPermitted", format!("no ReferenceGrant permits the reference to the {to_kind} {to}")))
}
