//! Adds the translated Ingresses to a listener's routes, and records what they decide for the whole table.

use std::collections::HashMap;
use std::sync::Arc;

use annotations::paths::PathKind;
use client::Key;
use http::StatusCode;
use http::uri::Scheme;

use super::context::{HttpsRedirect, PathAction};
use super::locations::{Action, LocationList};
use super::{Ingresses, PathRoute};
use crate::routes::plan::BuildCache;
use crate::routes::plan::dependencies::{Dependency, Fact};
use crate::routes::plan::seniority::Seniority;
use crate::table::{Filter, Handler, Host, Match, Path, Redirect, Routes};

impl Ingresses<'_> {
    /// Records which Ingresses decide the ports of the table, and their defaults.
    pub(super) fn record_facts(&self, cache: &mut BuildCache) {
        let passthrough = self.passthrough.iter().map(|(_, handler)| (handler, Fact::Passthrough));
        for (handler, fact) in self.redirecting().map(|handler| (handler, Fact::Redirect)).chain(passthrough)
        {
            let source = &handler.rule.source;
            cache.depend(None, &Key::new(&*source.namespace, &*source.name), Dependency::Fact(fact));
        }

        if let Some((key, _)) = &self.default {
            cache.depend(None, key, Dependency::DefaultBackend);
        }

        for (host, _, key) in &self.tls.certificates {
            cache.depend(None, key, Dependency::Fact(Fact::Certificate));
            if !matches!(host, Host::Exact(_)) {
                cache.depend(None, key, Dependency::Fact(Fact::WideCertificate));
            }
        }
        for key in &self.tls.needs_default {
            cache.depend(None, key, Dependency::Fact(Fact::NeedsDefaultCertificate));
        }
    }

    /// The handlers for which HTTP and HTTPS may have different routes.
    pub(in crate::routes::plan) fn redirecting(&self) -> impl Iterator<Item = &Handler> {
        let defaults = self
            .fallbacks
            .iter()
            .map(|(_, action)| action)
            .chain(self.default.iter().map(|(_, action)| action));
        self.paths
            .iter()
            .map(|route| &route.action)
            .chain(defaults)
            .chain(self.locations.values().flat_map(LocationList::own_actions))
            .chain(self.unmatched.iter().map(|(_, action)| action))
            .filter(|action| action.depends_on_scheme())
            .map(|action| &action.handler)
    }

    /// Adds the routes of all Ingresses. `redirect_port` is the HTTPS port, given for the routes of plain HTTP.
    pub(in crate::routes::plan) fn add_routes(
        &self,
        routes: &mut Routes,
        redirect_port: Option<u16>,
        seniority: &Seniority<'_>,
    ) {
        self.add_demands(routes, seniority);
        routes.has_nginx_defaults = self.has_nginx_defaults;

        let handler = |host: &str, action: &PathAction| {
            let action = action.over(redirect_port.is_none());
            let mut handler = action.handler.clone();
            if let Some(snippet) = self.servers.snippet(&handler.rule.source.namespace, host) {
                let policy = Arc::make_mut(handler.policy.get_or_insert_default());
                policy.snippets.server = policy.rejection.is_none().then_some(snippet);
            }
            let checks = self.servers.client_checks.of_rule(&handler.rule.source, host);
            if !checks.is_empty() {
                Arc::make_mut(handler.policy.get_or_insert_default()).client_auth = checks;
            }
            let redirects = |_: &u16| match action.https_redirect {
                HttpsRedirect::IfHostHasTls => self.tls.covers(host),
                other => other == HttpsRedirect::Always,
            };
            if let port @ Some(_) = redirect_port.filter(redirects) {
                let (scheme, status) = (Some(Scheme::HTTPS), StatusCode::PERMANENT_REDIRECT);
                let redirect = Redirect { scheme, hostname: None, port, path: None, status };
                Arc::make_mut(&mut handler.rule).filters = vec![Filter::RedirectUnlessHttps(redirect)];
            }
            handler
        };
        let names = |host| std::iter::once(host).chain(self.aliases.get(host).into_iter().flatten().copied());

        // A location shares its route's rule, by which a request tells that the two agree.
        let handlers = Vec::from_iter(self.paths.iter().map(|route| handler(route.at.host, &route.action)));
        let mut roots = HashMap::new();
        let mut root_handler = |host: &str, action: &PathAction| {
            let root = handler(host, action);
            if let Some(host) = self.annotated_hosts.get(host) {
                roots.entry((root.rule.source.namespace.clone(), *host)).or_insert_with(|| root.clone());
            }
            root
        };

        for (PathRoute { at, pattern, .. }, handler) in self.paths.iter().zip(&handlers) {
            let text = at.path.to_owned();
            let path = if at.kind == PathKind::Exact { Path::Exact(text) } else { Path::Prefix(text + "/") };
            let matching = Match { path, ..Match::default() }.into();
            let text = Arc::<str>::from(at.path);
            for host in names(at.host).map(Host::ingress) {
                match pattern {
                    Some(pattern) => routes.add_ranked(&host, text.clone(), pattern.clone(), handler.clone()),
                    None => routes.add_prepared(&host, &matching, handler.clone()),
                }
            }
        }
        for (host, action) in &self.fallbacks {
            let root = root_handler(host, action);
            for name in names(host) {
                routes.add_prepared(&Host::ingress(name), &Match::default().into(), root.clone());
            }
        }
        for (host, action) in
            self.unmatched.iter().filter(|(host, _)| !host.is_empty() || self.default.is_none())
        {
            let root = root_handler(host, action);
            names(host).for_each(|name| routes.add_unmatched(&Host::ingress(name), root.clone()));
        }
        if let Some((_, action)) = &self.default {
            routes.set_default_handler(root_handler("", action));
        }

        for (&(namespace, host), list) in &self.locations {
            let locations =
                Arc::new(list.build(self.servers.snippet(namespace, host), |action| match action {
                    Action::Route(index) => Some(handlers[*index].clone()),
                    Action::Own(action) => Some(handler(host, action)),
                    Action::Unmatched => roots.get(&(namespace.to_owned(), host)).cloned(),
                }));
            for name in names(host) {
                routes.set_locations(&Host::ingress(name), namespace, locations.clone());
            }
        }
    }
}
