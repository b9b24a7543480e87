//! Builds the routing table, and a report with each object's conditions and events, from the cached objects. No I/O.

mod backends;
pub(crate) mod challenges;
mod dependencies;
mod exclusive;
mod external;
pub(crate) mod gateway;
mod guarded;
mod incremental;
mod ingress;
mod isolation;
mod nginx;
mod patterns;
mod references;
mod scope;
mod self_signed;
mod seniority;
mod tls_clients;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(crate) use annotations::class::CONTROLLER;
use client::Key;

pub(crate) use self::backends::Upstreams;
use self::dependencies::{Dependency, FLAGS, Trace};
pub(crate) use self::exclusive::{Holdings, REASON as HOST_CONFLICT};
pub(crate) use self::external::ExternalNetwork;
use self::guarded::GuardedServices;
pub(crate) use self::incremental::{Changes, Plan};
pub(crate) use self::ingress::Classes;
use self::patterns::Patterns;
use self::references::References;
pub(crate) use self::scope::{ObjectId, Scope};
use self::seniority::Seniority;
use self::tls_clients::TlsClients;
use self::warnings::{Failures, Warnings};
pub(crate) use self::warnings::{Impact, Warning};
use super::cluster::{Cluster, GatewayApiKind};

use super::objects::referenced::Referent;
use crate::table::{Certificate, Certificates, Host, Listener, Permits, RateLimiter, Routes, Table};

/// The ports that may be bound.
#[derive(Clone, Debug)]
pub(crate) struct Ports {
    pub http: u16,
    pub https: u16,
    /// The additional ports for Gateway listeners.
    pub gateway: Vec<RangeInclusive<u16>>,
    /// The target ports, if each Gateway has an address of its own.
    pub dedicated: Option<RangeInclusive<u16>>,
}

impl Ports {
    pub(crate) fn is_dedicated(&self, port: u16) -> bool {
        self.dedicated.as_ref().is_some_and(|range| range.contains(&port))
    }
}

/// The flags of the same names.
#[derive(Default)]
pub(crate) struct Settings {
    pub external_networks: Vec<ExternalNetwork>,
    pub cross_namespace_backends: bool,
    pub ssl_passthrough: bool,
    pub all_nginx_defaults: bool,
    pub isolate_namespaces: bool,
    pub enforce_traefik_annotations: bool,
    pub default_certificate: Option<Key>,
}

/// The state that is carried from one table build to the next.
#[derive(Default)]
pub(crate) struct BuildCache {
    pub upstreams: Upstreams,
    patterns: Patterns,
    failures: Failures,
    pub settings: Settings,
    references: References,
    tls_clients: TlsClients,
    guarded: GuardedServices,
    /// The guarded Services of other namespaces that the object under translation leads to.
    bypassed: BTreeSet<Key>,
    /// The warnings about `bypassed`, for the table that is being built.
    bypass_warnings: Warnings,
    /// The dependencies of the object under translation.
    reads: Vec<Dependency>,
    /// The dependencies of the other objects of the table that is being built.
    trace: Trace,
    /// By namespace.
    permits: HashMap<String, Arc<Permits>>,
    /// By Ingress.
    rate_limiters: HashMap<Key, Arc<RateLimiter>>,
}

impl BuildCache {
    /// Drops what the served table does not use, and resets the budgets. Call it before each whole build.
    fn prune(&mut self) {
        self.upstreams.prune();
        self.patterns.prune();
        self.failures.prune();
        self.tls_clients.prune();
        self.references = References::default();
        self.permits.retain(|_, permits| Arc::strong_count(permits) > 1);
        self.rate_limiters.retain(|_, limiter| Arc::strong_count(limiter) > 1);
    }

    /// Whether a budget has run out, or an object has failed. Partial builds only add to the budgets, so while this is
    /// false, no order of the objects would exhaust one.
    fn is_at_limit(&self) -> bool {
        self.upstreams.is_at_limit
            || self.patterns.is_at_limit
            || self.references.is_at_limit
            || self.tls_clients.is_at_limit
            || !self.failures.is_empty()
    }

    /// Records what was read since the last call as the dependencies of an object.
    fn attribute(&mut self, kind: Option<GatewayApiKind>, key: &Key) {
        let reads = self.reads.drain(..).chain(self.references.reads.drain(..));
        self.trace.entry((key.clone(), kind)).or_default().extend(reads);
    }

    fn depend(&mut self, kind: Option<GatewayApiKind>, key: &Key, dependency: Dependency) {
        self.trace.entry((key.clone(), kind)).or_default().push(dependency);
    }

    /// Runs the translation of one object under [`Failures::contain`].
    fn contain<T>(
        &mut self,
        id: (Option<GatewayApiKind>, Key, i64),
        work: impl FnOnce(&mut Self) -> T,
    ) -> Option<T> {
        let mut failures = std::mem::take(&mut self.failures);
        let result = failures.contain(id.clone(), || work(self));
        self.failures = failures;
        self.attribute(id.0, &id.1);

        for service in std::mem::take(&mut self.bypassed) {
            let message = format!(
                "requests will fail with {}: {}",
                isolation::FLAG,
                backends::Unresolved::Guarded(service)
            );
            self.bypass_warnings.add(id.0, &id.1, isolation::REASON, message);
        }
        result
    }

    fn permits(&mut self, namespace: &str) -> Arc<Permits> {
        self.permits.entry(namespace.to_owned()).or_default().clone()
    }
}

/// The results of a build other than the table.
#[derive(Default)]
pub(crate) struct Report {
    /// The ports of the table.
    pub ports: Vec<u16>,
    pub warnings: Vec<Warning>,
    pub gateway: gateway::Report,
    /// Empty without `--exclusive-hosts`.
    pub holdings: Holdings,
    /// What must be read for the table, apart from the watched kinds.
    pub referents: references::Referents,
    /// The TLS Secrets that the served objects name and may use.
    pub certificates: BTreeSet<Key>,
    /// The namespace and name of each valid one, and its expiry in Unix seconds.
    pub expiries: BTreeMap<[String; 2], i64>,
}

impl Report {
    /// The warnings about an object, in the report of a [`Plan`].
    pub(crate) fn warnings_of(&self, id: &ObjectId) -> &[Warning] {
        &self.warnings[warnings::range_of(&self.warnings, id)]
    }

    fn update_expiry(&mut self, cluster: &Cluster, secret: &Key) {
        let of_other_type = || {
            let referent = Referent::Secret(secret.clone());
            self.referents.get(&referent)?.get("tls.crt")?;
            cluster.content(&referent)?.ok()
        };
        let content =
            self.certificates.get(secret).and_then(|_| cluster.tls_secret(secret).or_else(of_other_type));
        let expiry = content.and_then(|content| content.certificate().as_ref().ok()?.expiry());

        let labels = [secret.namespace.clone(), secret.name.clone()];
        match expiry {
            Some(time) => self.expiries.insert(labels, time),
            None => self.expiries.remove(&labels),
        };
    }
}

/// A port of the table while it is built.
#[derive(Default)]
struct ListenerDraft {
    tls: Option<Certificates>,
    routes: Routes,
}

/// Builds the table and the report of all objects, without a [`Plan`].
#[cfg(test)]
pub(crate) fn build(
    cluster: &Cluster,
    ports: &Ports,
    is_exclusive: bool,
    cache: &mut BuildCache,
) -> (Table, Report) {
    cache.prune();
    let (table, report, _) =
        build_scope(cluster, ports, is_exclusive, cache, &Scope::All, gateway::Users::new());
    (table, report)
}

/// Builds the table and the report as if there were no Ingress or Gateway API object outside `scope`. `users` are the
/// namespaces that use a Gateway through routes outside it.
fn build_scope(
    cluster: &Cluster,
    ports: &Ports,
    is_exclusive: bool,
    cache: &mut BuildCache,
    scope: &Scope,
    users: gateway::Users,
) -> (Table, Report, Trace) {
    cache.guarded = GuardedServices::default();
    let mut gateways = gateway::Gateways::accept(cluster, ports, scope, users, cache);
    let mut warnings = Warnings::default();

    let claims = Vec::from_iter(ingress::claims(cluster, scope).into_iter().chain(gateways.claims()));
    let reserved = isolation::reserve_sign_in_hosts(cluster, &cache.settings, &claims, &mut warnings);
    let (owners, holdings) = match is_exclusive {
        true => exclusive::decide(cluster, reserved, claims.clone(), cache, &mut warnings),
        false => (reserved, Holdings::new()),
    };
    let owners = Arc::new(owners);
    let seniority = Seniority::new(&claims, &owners);
    gateways.apply_exclusive_hosts(&owners, &mut warnings);

    let mut ingresses = ingress::translate(
        cluster,
        scope,
        cache,
        gateways.tls_listeners(ports.https),
        owners.clone(),
        warnings,
    );
    let has_gateway = gateways.ports().any(|port| port == ports.http || port == ports.https);
    let is_shared =
        !has_gateway && ingresses.redirecting().next().is_none() && ingresses.passthrough.is_empty();

    let mut drafts = BTreeMap::<u16, ListenerDraft>::new();
    if ingresses.exist {
        let routes = &mut drafts.entry(ports.http).or_default().routes;
        challenges::add_routes(cluster, routes);
        ingresses.add_routes(routes, Some(ports.https), &seniority);
    }
    let default = ingresses.exist.then(|| default_certificate(cluster, cache)).flatten();
    cache.attribute(FLAGS.1, &FLAGS.0);
    let needs_self_signed = default.is_none() && !ingresses.tls.needs_default.is_empty();
    let has_certificate = !ingresses.tls.certificates.is_empty() || default.is_some() || needs_self_signed;
    if has_certificate || !ingresses.passthrough.is_empty() {
        let secure = drafts.entry(ports.https).or_default();
        let tls = secure.tls.get_or_insert_default();
        tls.default = default;
        tls.self_signed =
            needs_self_signed.then(|| self_signed::certificate(ingresses.has_nginx_defaults)).flatten();
        for (host, handler) in &ingresses.passthrough {
            secure.routes.add_passthrough(&Host::ingress(host), handler.clone());
        }
        let mut users = HashMap::<&str, Arc<BTreeSet<Box<str>>>>::new();
        for (host, certificate, Key { namespace, .. }) in &ingresses.tls.certificates {
            let users =
                users.entry(namespace).or_insert_with(|| Arc::new([namespace.as_str().into()].into()));
            tls.add_for(host, certificate.clone(), Some(users.clone()));
        }
        if !is_shared {
            ingresses.add_routes(&mut secure.routes, None, &seniority);
        }
    }
    gateways.add_to(&mut drafts, &owners, &seniority, cache, &mut ingresses.warnings);
    if let Some(tls) = drafts.get_mut(&ports.https).and_then(|secure| secure.tls.as_mut()) {
        tls.set_owners(owners.clone());
        isolation::confine_certificates(tls, &cache.settings, &claims, &mut ingresses.warnings);
    }
    ingresses.warnings.all.extend(std::mem::take(&mut cache.bypass_warnings).all);

    let classes = cluster.ingress_classes.iter().map(|(_, class)| &class.body.metadata);
    let published_ports = crate::table::PublishedPorts::of_classes(classes);
    drafts.values_mut().for_each(|draft| draft.routes.published_ports = published_ports.clone());

    let finish = |(port, ListenerDraft { mut tls, mut routes })| {
        routes.set_owners(owners.clone());
        tls.iter_mut().for_each(|tls| tls.set_owners(owners.clone()));
        (port, Listener { tls: tls.map(Arc::new), routes: Arc::new(routes) })
    };
    let mut listeners: BTreeMap<_, _> = drafts.into_iter().map(finish).collect();
    let shared = listeners.get(&ports.http).filter(|_| is_shared).map(|plain| plain.routes.clone());
    if let (Some(shared), Some(secure)) = (shared, listeners.get_mut(&ports.https)) {
        secure.routes = shared;
    }

    gateways.record_dependencies(cache);
    if let Some(key) = cache.settings.default_certificate.clone() {
        cache.reads.extend([Dependency::Secret(key.clone()), Dependency::Certificate(key)]);
        cache.attribute(FLAGS.1, &FLAGS.0);
    }
    let trace = std::mem::take(&mut cache.trace);
    let mut certificates = BTreeSet::new();
    let mut referents = references::Referents::new();
    for dependency in trace.values().flatten() {
        match dependency {
            Dependency::Certificate(key) => _ = certificates.insert(key.clone()),
            Dependency::Referent(referent, key) => {
                referents.entry(referent.clone()).or_default().extend(*key)
            }
            _ => {}
        }
    }

    let mut report = Report {
        ports: listeners.keys().copied().collect(),
        warnings: ingresses.warnings.all,
        gateway: gateways.report(),
        holdings,
        expiries: BTreeMap::new(),
        certificates,
        referents,
    };
    for secret in report.certificates.clone() {
        report.update_expiry(cluster, &secret);
    }
    (Table { listeners }, report, trace)
}

fn default_certificate(cluster: &Cluster, cache: &mut BuildCache) -> Option<Certificate> {
    cache
        .references
        .certificate_of_any_type(cluster, cache.settings.default_certificate.clone()?)
        .inspect_err(|error| tracing::warn!(%error, "cannot use --default-ssl-certificate"))
        .ok()
}
