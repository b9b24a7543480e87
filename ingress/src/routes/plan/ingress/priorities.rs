//! Finds the paths that Traefik hides behind a router of higher priority, whereas here the longest path wins.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use annotations::traefik::{self, Router};
use client::Key;

use super::Classes;
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::{HttpPath, Ingress, PathType};
use crate::routes::plan::Scope;

/// Paths are compared by their first bytes only, which bounds a lookup and can only find more.
const MAX_COMPARED_BYTES: usize = 128;
/// The most guarded paths below one path whose priorities are compared. A further one counts as higher.
const MAX_COMPARED_GUARDS: usize = 64;

/// The router with the highest priority at each place. Empty unless some Ingress has a priority or a middleware.
#[derive(Default)]
pub(super) struct Priorities<'a> {
    highest: HashMap<Place<'a>, Ranked<'a>>,
    lengths: BTreeSet<usize>,
    /// Only the routers with middlewares, sorted so that those below a path follow it.
    guards: BTreeMap<Place<'a>, Ranked<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Place<'a> {
    /// `None` for all namespaces together.
    namespace: Option<&'a str>,
    is_https: bool,
    host: &'a str,
    path: &'a [u8],
    is_exact: bool,
}

#[derive(Clone, Copy)]
struct Ranked<'a> {
    key: &'a Key,
    path: &'a HttpPath,
    priority: i64,
    is_explicit: bool,
    has_middlewares: bool,
}

impl<'a> Priorities<'a> {
    pub(super) fn of(cluster: &'a Cluster, scope: &'a Scope) -> Self {
        let classes = Classes::of(cluster);
        let routers = || {
            let all =
                scope.select(None, &cluster.ingresses).into_iter().map(|(key, object)| (key, &object.body));
            let served =
                all.filter(|(key, ingress)| classes.select(ingress).is_some() && !cluster.is_template(key));
            served.map(|(key, ingress)| (key, ingress, Router::of(&ingress.metadata, true)))
        };
        let is_guarded = |key: &Key, path: &HttpPath| {
            let name = path.backend.service.as_ref().map(|service| &*service.name);
            let service = name.and_then(|name| cluster.services.get(&Key::new(&*key.namespace, name)));
            service.is_some_and(|service| traefik::has_service_middlewares(&service.body.metadata))
        };

        let mut all = Self::default();
        if routers().all(|(key, ingress, router)| {
            router.priority.is_none()
                && !router.has_middlewares
                && !ingress.paths().any(|(_, path)| is_guarded(key, path))
        }) {
            return all;
        }
        for (key, ingress, router) in routers() {
            for (host, path) in ingress.paths() {
                let has_middlewares = router.has_middlewares || is_guarded(key, path);
                let is_explicit = router.priority.is_some();
                all.add(
                    &router,
                    host,
                    Ranked {
                        key,
                        path,
                        priority: priority(&router, host, path),
                        is_explicit,
                        has_middlewares,
                    },
                );
            }
        }
        all
    }

    /// An Ingress, of `namespace` if that is given, to which Traefik gives the requests for one of this one's paths.
    pub(super) fn hider(
        &self,
        (key, ingress): (&Key, &Ingress),
        router: &Router<'_>,
        namespace: Option<&str>,
        is_https: bool,
    ) -> Option<Key> {
        for (own_host, own) in ingress.paths().take_while(|_| !self.highest.is_empty()) {
            let text = compared(&own.path);
            let wildcard =
                own_host.split_once('.').map(|(_, parent)| format!("*.{parent}")).unwrap_or_default();
            let prefixes = self.lengths.range(..=text.len()).map(|length| (&text[..*length], false));

            for (path, is_exact) in prefixes.chain((own.path_type == PathType::Exact).then_some((text, true)))
            {
                for host in [own_host, &wildcard, ""] {
                    let Some(other) = self.highest.get(&Place { namespace, is_https, host, path, is_exact })
                    else {
                        continue;
                    };
                    let is_reordered = other.is_explicit || router.priority.is_some();
                    let matters = other.has_middlewares || is_reordered && other.path.backend != own.backend;
                    if matters && other.key != key && other.priority > priority(router, own_host, own) {
                        return Some(other.key.clone());
                    }
                }
            }

            let place = Place { namespace, is_https, host: own_host, path: text, is_exact: false };
            if own.path_type != PathType::Exact
                && let Some(other) = self.guard_below(key, place, &wildcard, priority(router, own_host, own))
            {
                return Some(other);
            }
        }
        None
    }

    /// Another Ingress whose middleware guards a part of the prefix at `own`, although that prefix gets the requests
    /// here: a narrower host precedes a longer path, and `/admin/` is the same rule as `/admin`.
    fn guard_below(&self, key: &Key, own: Place<'_>, wildcard: &str, priority: i64) -> Option<Key> {
        let with_slash = [own.path, b"/"].concat();
        let twin = self.guards.get(&Place { path: &with_slash, ..own });

        let wider_hosts = [wildcard, ""].into_iter().filter(|host| *host != own.host);
        let below = wider_hosts.flat_map(|host| {
            self.guards.range(Place { host, ..own }..).take_while(move |(place, _)| {
                (place.namespace, place.is_https, place.host) == (own.namespace, own.is_https, host)
                    && place.path.starts_with(own.path)
            })
        });

        let guards = twin.into_iter().chain(below.map(|(_, guard)| guard));
        let (_, guard) = guards.enumerate().find(|(index, guard)| {
            *index == MAX_COMPARED_GUARDS || guard.key != key && guard.priority > priority
        })?;
        Some(guard.key.clone())
    }

    fn add(&mut self, router: &Router<'_>, host: &'a str, ranked: Ranked<'a>) {
        let HttpPath { path, path_type, .. } = ranked.path;
        // Traefik's expressions are not anchored, so the middleware may guard a part of any path.
        let is_pattern =
            router.has_regex_paths && *path_type == PathType::ImplementationSpecific || path.contains('{');
        let (path, is_exact) = match is_pattern && ranked.has_middlewares {
            true => (compared(""), false),
            false => (compared(path), *path_type == PathType::Exact),
        };
        self.lengths.insert(path.len());

        let schemes = [(false, router.serves_http), (true, router.serves_https)];
        for (is_https, _) in schemes.into_iter().filter(|(_, is_served)| *is_served) {
            for namespace in [None, Some(&*ranked.key.namespace)] {
                let place = Place { namespace, is_https, host, path, is_exact };
                let highest = self.highest.entry(place).or_insert(ranked);
                let guard = ranked.has_middlewares.then(|| self.guards.entry(place).or_insert(ranked));
                for known in guard.into_iter().chain([highest]) {
                    if known.priority < ranked.priority {
                        *known = ranked;
                    }
                }
            }
        }
    }
}

fn compared(path: &str) -> &[u8] {
    &path.as_bytes()[..path.len().min(MAX_COMPARED_BYTES)]
}

/// The router's priority, which by default is the length of its rule.
fn priority(router: &Router<'_>, host: &str, path: &HttpPath) -> i64 {
    let of_host = if host.is_empty() { 0 } else { "Host(``) && ".len() + host.len() };
    let matcher = if path.path_type == PathType::Exact { "Path(``)" } else { "PathPrefix(``)" };
    router
        .priority
        .unwrap_or_else(|| (of_host + matcher.len() + path.path.len()).try_into().unwrap_or(i64::MAX))
}
