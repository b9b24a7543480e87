//! From the cached objects to a routing table, and to a report of what was made of each. No I/O.

mod annotations;
mod backends;
pub(crate) mod gateway;
mod ingress;

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use client::Key;

pub(crate) use self::backends::Upstreams;
pub(crate) use self::ingress::Classes;
use super::cluster::Cluster;
use crate::table::{Certificates, Listener, Pattern, Routes, Table};

/// The controller name of our IngressClasses and GatewayClasses.
pub(crate) const CONTROLLER: &str = "windlass.dev/ingress";

/// The ports that may be bound.
#[derive(Clone, Debug)]
pub(crate) struct Ports {
    pub http: u16,
    pub https: u16,
    /// For Gateway listeners, beside those two.
    pub gateway: Vec<RangeInclusive<u16>>,
}

/// What one table hands on to the next.
#[derive(Default)]
pub(crate) struct Reused {
    pub upstreams: Upstreams,
    /// With whether the latest table uses it.
    patterns: HashMap<String, (Result<Pattern, String>, bool)>,
}

/// What was made of the objects.
#[derive(Default)]
pub(crate) struct Report {
    /// The ports of the table.
    pub ports: Vec<u16>,
    pub warnings: Vec<Warning>,
    pub gateway: gateway::Report,
}

/// An event about an Ingress.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Warning {
    pub ingress: Key,
    pub reason: &'static str,
    pub message: String,
}

/// A port of the table while it is built.
#[derive(Default)]
struct Draft {
    tls: Option<Certificates>,
    routes: Routes,
}

pub(crate) fn build(cluster: &Cluster, ports: &Ports, reused: &mut Reused) -> (Table, Report) {
    reused.upstreams.prune();
    reused.patterns.retain(|_, (_, is_used)| std::mem::take(is_used));
    let mut gateways = gateway::Gateways::accept(cluster, ports);
    let ingresses = ingress::translate(cluster, &mut reused.upstreams, gateways.secured(ports.https));
    let has_gateway = gateways.ports().any(|port| port == ports.http || port == ports.https);
    let is_shared = !has_gateway && !ingresses.redirects();

    let mut drafts = BTreeMap::<u16, Draft>::new();
    if ingresses.exist {
        ingresses.add_routes(&mut drafts.entry(ports.http).or_default().routes, Some(ports.https));
    }
    if !ingresses.certificates.is_empty() {
        let secure = drafts.entry(ports.https).or_default();
        for (host, certificate) in &ingresses.certificates {
            secure.tls.get_or_insert_default().add(host, certificate.clone());
        }
        if !is_shared {
            ingresses.add_routes(&mut secure.routes, None);
        }
    }
    gateways.add_to(&mut drafts, reused);

    let finish =
        |(port, Draft { tls, routes })| (port, Listener { tls: tls.map(Arc::new), routes: Arc::new(routes) });
    let mut listeners: BTreeMap<_, _> = drafts.into_iter().map(finish).collect();
    let shared = listeners.get(&ports.http).filter(|_| is_shared).map(|plain| plain.routes.clone());
    if let (Some(shared), Some(secure)) = (shared, listeners.get_mut(&ports.https)) {
        secure.routes = shared;
    }
    let ports = listeners.keys().copied().collect();
    (Table { listeners }, Report { ports, warnings: ingresses.warnings, gateway: gateways.report() })
}

impl Reused {
    fn pattern(&mut self, expression: &str) -> Result<Pattern, String> {
        let compile =
            || Pattern::new(expression).map_err(|_| format!("{expression:?} is invalid or too large"));
        let (pattern, is_used) =
            self.patterns.entry(expression.to_owned()).or_insert_with(|| (compile(), true));
        *is_used = true;
        pattern.clone()
    }
}
