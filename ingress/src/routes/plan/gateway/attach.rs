//! Attaches a route to the listeners that its parent references select.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use client::Key;

use super::listeners::EvaluatedListener;
use super::rules::{self, Rules};
use super::tls_policy::TlsPolicies;
use super::{Condition, Gateways, NO_LISTENER_SETS, Parent, Problem};
use crate::routes::cluster::GatewayApiKind;
use crate::routes::objects::gateway::{GROUP, Reference, Route, Status};
use crate::routes::objects::{Object, Spec};
use crate::routes::plan::dependencies::Dependency;
use crate::routes::plan::seniority::Seniority;
use crate::routes::plan::warnings::{Impact, Warnings};
use crate::routes::plan::{BuildCache, ListenerDraft};
use crate::table::{Host, HostOwners};

/// The most parents and hostnames of one route; well above what the CRDs accept.
const MAX_PARENTS: usize = 128;
const MAX_HOSTNAMES: usize = 256;
/// The most listeners times hostnames times matches of one route.
const MAX_ENTRIES: usize = 16_384;

/// A route with the listeners that accept it.
pub(super) struct BoundRoute<'a> {
    pub kind: GatewayApiKind,
    pub key: &'a Key,
    pub object: &'a Object<Spec<Route>, Status>,
    /// The parents that this controller serves, each with the reason why it rejects the route, if it does.
    parents: Vec<(&'a Reference, Option<Problem>)>,
    /// The route's hostnames by listener index.
    pub hostnames: BTreeMap<usize, BTreeSet<&'a str>>,
    /// The limit that the route exceeds; it is then attached to no listener.
    exceeded_limit: Option<String>,
}

/// Caches whether a listener's selector allows a namespace.
type AllowedNamespaces<'a> = HashMap<(usize, &'a str), bool>;

impl<'a> Gateways<'a> {
    /// Finds the listeners of every route.
    pub(super) fn bind_routes(&mut self, cache: &mut BuildCache) {
        let (mut routes, mut allowed) = (Vec::new(), AllowedNamespaces::new());
        for (kind, store) in self.cluster.routes() {
            let local = self
                .scope
                .select(Some(kind), store)
                .into_iter()
                .filter(|(key, _)| !self.cluster.is_template(key));
            routes.extend(local.filter_map(|(key, route)| self.bind(kind, key, route, &mut allowed)));
        }
        routes.sort_by_key(|route| (&*route.object.created, route.key));
        for route in &routes {
            for index in route.hostnames.keys() {
                let gateway = self.listeners[*index].gateway;
                let namespace = route.key.namespace.as_str();
                if let Some(users) = self.users.get_mut(gateway).filter(|_| namespace != gateway.namespace) {
                    Arc::make_mut(users).insert(namespace.into());
                    cache.depend(
                        Some(route.kind),
                        route.key,
                        Dependency::User(gateway.clone(), namespace.into()),
                    );
                }
            }
        }
        self.routes = routes;
    }

    /// Binds a route to its listeners; `None` if this controller serves none of its parents.
    fn bind(
        &self,
        kind: GatewayApiKind,
        key: &'a Key,
        object: &'a Object<Spec<Route>, Status>,
        allowed: &mut AllowedNamespaces<'a>,
    ) -> Option<BoundRoute<'a>> {
        let route = &object.body.spec;
        let is_served_parent = |parent: &&Reference| {
            self.is_own_gateway(parent, &key.namespace)
                || parent.kind.is_some()
                    && parent.is(GROUP, "ListenerSet")
                    && self.report.listener_sets.contains_key(&parent.key(&key.namespace))
        };
        let exceeded_limit = (route.parent_refs.len() > MAX_PARENTS || route.hostnames.len() > MAX_HOSTNAMES)
            .then(|| {
                format!("a route may have at most {MAX_PARENTS} parentRefs and {MAX_HOSTNAMES} hostnames")
            });
        let mut bound =
            BoundRoute { kind, key, object, parents: Vec::new(), hostnames: BTreeMap::new(), exceeded_limit };
        let matches: usize = route.rules.iter().map(|rule| rule.matches.len().max(1)).sum();
        for parent in route.parent_refs.iter().filter(is_served_parent).take(MAX_PARENTS) {
            let problem =
                bound.exceeded_limit.is_none().then(|| self.select(&mut bound, parent, allowed).err());
            bound.parents.push((parent, problem.flatten()));
            if bound.hostnames.values().map(BTreeSet::len).sum::<usize>() * matches.max(1) > MAX_ENTRIES {
                bound.exceeded_limit =
                    Some(format!("listeners times hostnames times matches may be at most {MAX_ENTRIES}"));
                bound.hostnames.clear();
            }
        }
        (!bound.parents.is_empty()).then_some(bound)
    }

    /// Adds the listeners that accept the route through `parent`.
    fn select(
        &self,
        bound: &mut BoundRoute<'a>,
        parent: &Reference,
        allowed: &mut AllowedNamespaces<'a>,
    ) -> Result<(), Problem> {
        if bound.kind == GatewayApiKind::UdpRoute {
            return Err((
                "UnsupportedValue",
                "UDPRoute is not supported; use a Service of type LoadBalancer".to_owned(),
            ));
        }
        if !parent.is(GROUP, "Gateway") {
            return Err(("NoMatchingParent", NO_LISTENER_SETS.to_owned()));
        }
        let (namespace, route) = (bound.key.namespace.as_str(), &bound.object.body.spec);
        let mut found: Vec<_> =
            self.ranges.get(&parent.key(namespace)).cloned().unwrap_or_default().collect();
        let mut narrow =
            |keeps: &mut dyn FnMut(usize, &EvaluatedListener<'a>) -> bool, reason, message: &str| {
                found.retain(|index| keeps(*index, &self.listeners[*index]));
                if found.is_empty() { Err((reason, message.to_owned())) } else { Ok(()) }
            };
        narrow(
            &mut |_, listener| {
                parent.section_name.as_ref().is_none_or(|name| *name == listener.spec.name)
                    && parent.port.is_none_or(|port| port == listener.spec.port)
            },
            "NoMatchingParent",
            "no listener has that sectionName and port",
        )?;
        narrow(
            &mut |index, listener| {
                listener.report.kinds.contains(&bound.kind)
                    && *allowed
                        .entry((index, namespace))
                        .or_insert_with(|| self.allows_namespace(listener, namespace))
            },
            "NotAllowedByListeners",
            "no listener allows routes of this kind from this namespace",
        )?;
        narrow(
            &mut |index, listener| {
                bound.hostnames.contains_key(&index) || {
                    let names =
                        Some(hostnames(&listener.spec.hostname, route)).filter(|names| !names.is_empty());
                    names.map(|names| bound.hostnames.insert(index, names)).is_some()
                }
            },
            "NoMatchingListenerHostname",
            "no listener's hostname intersects those of the route",
        )
    }

    fn allows_namespace(&self, listener: &EvaluatedListener<'_>, namespace: &str) -> bool {
        match listener.spec.allowed_routes.namespaces.from.as_deref().unwrap_or("Same") {
            "All" => true,
            "Same" => listener.gateway.namespace == namespace,
            "Selector" => {
                let namespace = self.cluster.namespaces.get(&Key::new("", namespace));
                let selector = listener.selector.as_ref();
                selector
                    .zip(namespace)
                    .is_some_and(|(selector, object)| selector.matches(&object.body.metadata.labels))
            }
            _ => false,
        }
    }

    /// Adds the routes to `drafts`, and their conditions to the report.
    pub(super) fn attach_routes(
        &mut self,
        drafts: &mut BTreeMap<u16, ListenerDraft>,
        owners: &HostOwners,
        seniority: &Seniority<'_>,
        cache: &mut BuildCache,
        warnings: &mut Warnings,
    ) {
        let holding = self.listeners.iter().filter(|holder| holder.holds_port);
        let held: HashSet<_> = holding
            .map(|holder| (holder.report.host_port(), holder.spec.hostname.trim_start_matches('*')))
            .collect();
        let mut tls_policies = TlsPolicies::evaluate(self.cluster, self.scope, cache);
        for route in std::mem::take(&mut self.routes) {
            let rules = self.rules(&route, cache, &tls_policies, warnings);
            let gateways = route.hostnames.keys().map(|index| self.listeners[*index].gateway).collect();
            for service in &rules.services {
                tls_policies.add_ancestors(service, &gateways, &mut cache.reads);
            }

            let mut is_served = route.hostnames.is_empty();
            for (index, names) in &route.hostnames {
                self.listeners[*index].report.attached_routes += usize::from(rules.rejection().is_none());
                let listener = &self.listeners[*index];
                if rules.rejection().is_none() {
                    let position = index - self.ranges[listener.gateway].start;
                    cache.reads.push(Dependency::Attachment(listener.gateway.clone(), position));
                }

                let handlers =
                    Vec::from_iter(rules.matches.iter().map(|(_, handler)| listener.handler(handler)));
                let mut draft = listener.report.served_port().and_then(|port| drafts.get_mut(&port));
                for name in names {
                    let host = Host::gateway(name);
                    if owners.is_foreign(&host, &route.key.namespace) {
                        continue;
                    }
                    is_served = true;
                    let Some(draft) = draft.as_mut().filter(|_| owns(listener, name, &held)) else {
                        continue;
                    };
                    if route.kind.is_passthrough() && draft.routes.has_paths(&host) {
                        let message =
                            format!("host {name:?} is not passed through, since it has rules for HTTPS");
                        warnings.add_with(
                            Impact::Failure,
                            Some(route.kind),
                            route.key,
                            "RuleConflict",
                            message,
                        );
                        continue;
                    }
                    if let Some(demand) = self.demand(listener, &host, seniority) {
                        draft.routes.add_demand(&host, demand);
                    }
                    for ((matching, _), handler) in rules.matches.iter().zip(&handlers) {
                        match route.kind.is_passthrough() {
                            true => draft.routes.add_passthrough(&host, handler.clone()),
                            false => draft.routes.add_prepared(&host, matching, handler.clone()),
                        }
                    }
                }
            }
            cache.attribute(Some(route.kind), route.key);

            let foreign = (!is_served)
                .then(|| ("HostnameConflict", "the route's hostnames belong to other namespaces".to_owned()));
            let parents = route
                .parents
                .into_iter()
                .map(|(parent, problem)| conditions(parent, problem.or(foreign.clone()), &rules));
            self.report
                .routes
                .insert((route.kind, route.key.clone()), (route.object.generation, parents.collect()));
        }
        tls_policies.report(&mut self.report);
    }

    fn rules(
        &self,
        route: &BoundRoute<'_>,
        cache: &mut BuildCache,
        tls_policies: &TlsPolicies<'_>,
        warnings: &mut Warnings,
    ) -> Rules {
        let (kind, key, object) = (route.kind, route.key, route.object);
        if let Some(exceeded_limit) = &route.exceeded_limit {
            warnings.add(Some(kind), key, "LimitExceeded", exceeded_limit.clone());
            return Rules::rejected(exceeded_limit.clone());
        }
        if kind == GatewayApiKind::UdpRoute {
            return Rules::default();
        }
        let translate =
            |cache: &mut _| rules::translate(self.cluster, cache, tls_policies, kind, key, &object.body.spec);
        cache.contain((Some(kind), key.clone(), object.generation), translate).unwrap_or_else(|| {
            warnings.panicked(Some(kind), key);
            Rules::rejected(process::Panicked.to_string())
        })
    }
}

fn conditions(parent: &Reference, problem: Option<Problem>, rules: &Rules) -> Parent {
    let accepted = Condition::unless("Accepted", problem.or_else(|| rules.rejection()));
    let partial = rules.partially_invalid().filter(|_| accepted.holds);
    let resolved = Condition::unless("ResolvedRefs", rules.unresolved.clone());
    (parent.clone(), [accepted, resolved].into_iter().chain(partial).collect())
}

/// Whether requests for `hostname`, which `listener` covers, belong to it and not to a more specific one on its port.
/// `held` has the host port and hostname of each listener, a wildcard's as `.example.com`.
fn owns(listener: &EvaluatedListener<'_>, hostname: &str, held: &HashSet<(Option<u16>, &str)>) -> bool {
    let own = listener.spec.hostname.trim_start_matches('*');
    let covering = hostname.match_indices('.').map(|(at, _)| &hostname[at..]).chain([hostname]);
    !covering
        .filter(|other| other.len() > own.len())
        .any(|other| held.contains(&(listener.report.host_port(), other)))
}

/// The intersection of the hostnames of a listener and a route.
fn hostnames<'a>(own: &'a str, route: &'a Route) -> BTreeSet<&'a str> {
    if route.hostnames.is_empty() {
        return BTreeSet::from([own]);
    }
    let narrower =
        |name: &'a str| if covers(own, name) { Some(name) } else { covers(name, own).then_some(own) };
    route.hostnames.iter().filter_map(|name| narrower(name)).collect()
}

/// Whether every name that `narrow` matches is matched by `wide`. The empty hostname matches all.
fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|suffix| narrow.ends_with(suffix))
}
