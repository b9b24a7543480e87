//! Applies Traefik's annotations to one Ingress. Without `--enforce-traefik-annotations`, they close no route.

use std::collections::BTreeSet;

use annotations::traefik::{self, FLAG, Router};
use client::Key;
use http::StatusCode;

use super::Ingresses;
use super::context::IngressContext;
use super::schemes::Schemes;
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::{HttpPath, PathType};
use crate::routes::plan::Settings;

const IGNORED: &str = "AnnotationIgnored";
const CLOSED: &str = "UnsupportedProtection";
const NOT_ENFORCED: &str = "RestrictionIgnored";

impl IngressContext<'_> {
    /// Whether a middleware closes the path. Traefik's prefixes match by text, so `/admin` also guards `/admin.php`.
    pub(super) fn is_closed_by_text(&self, path: &HttpPath) -> bool {
        let is_closed = self.blocked.is_some()
            || path
                .backend
                .service
                .as_ref()
                .is_some_and(|service| self.closed_services.contains(&*service.name));
        self.has_middlewares && is_closed && path.path_type != PathType::Exact
    }
}

impl<'a> Ingresses<'a> {
    pub(super) fn apply_traefik(
        &mut self,
        cluster: &Cluster,
        settings: &Settings,
        context: &mut IngressContext<'a>,
    ) {
        let IngressContext { key, ingress, .. } = *context;
        let has_untyped_paths =
            ingress.paths().any(|(_, path)| path.path_type == PathType::ImplementationSpecific);
        let mut router = Router::of(&ingress.metadata, has_untyped_paths);
        context.has_middlewares = router.has_middlewares && settings.enforce_traefik_annotations;

        for note in &router.notes {
            if !note.closes {
                self.warn(key, IGNORED, note.to_string());
            } else if self.enforces(settings, key, &note.to_string(), "all requests get 403") {
                context.block(StatusCode::FORBIDDEN, &note.to_string());
            }
        }
        self.close_services(cluster, settings, context);
        if context.blocked.is_none() {
            self.close_hidden(settings, context, &mut router);
        }

        let schemes = match (router.serves_http, router.serves_https) {
            (true, false) => Schemes::Http,
            (false, true) => Schemes::Https,
            _ => return,
        };
        if settings.enforce_traefik_annotations {
            context.schemes = schemes;
            // Traefik has a certificate for every host.
            self.tls.needs_default.extend((schemes == Schemes::Https).then_some(key));
        } else {
            // Even a redirect would close a site behind a proxy that ends TLS.
            let scheme = if schemes == Schemes::Https { "HTTPS" } else { "HTTP" };
            let message = format!(
                "Traefik serves this Ingress only over {scheme}; here that needs the ingress's {FLAG}"
            );
            self.warn(key, NOT_ENFORCED, message);
        }
    }

    fn close_services(&mut self, cluster: &Cluster, settings: &Settings, context: &mut IngressContext<'a>) {
        let IngressContext { key, ingress, .. } = *context;
        let backends =
            ingress.paths().map(|(_, path)| &path.backend).chain(ingress.spec.default_backend.as_deref());
        let names =
            BTreeSet::from_iter(backends.filter_map(|backend| Some(&*backend.service.as_ref()?.name)));

        for name in names {
            let Some(service) = cluster.services.get(&Key::new(&*key.namespace, name)) else { continue };
            let metadata = &service.body.metadata;
            for note in traefik::service(metadata, context.settings.transport.tls.is_some()) {
                let problem = format!("Service {name}: {note}");
                if !note.closes {
                    self.warn(key, IGNORED, problem);
                } else if self.enforces(settings, key, &problem, "its requests get 403") {
                    context.closed_services.insert(name);
                }
            }
            context.has_middlewares |=
                context.closed_services.contains(name) && traefik::has_service_middlewares(metadata);
        }
    }

    /// Takes from `router` each scheme over which Traefik hides one of its paths. Another namespace can only warn.
    fn close_hidden(
        &mut self,
        settings: &Settings,
        context: &mut IngressContext<'a>,
        router: &mut Router<'_>,
    ) {
        let IngressContext { key, ingress, .. } = *context;

        for (scheme, is_https, is_served) in
            [("HTTP", false, router.serves_http), ("HTTPS", true, router.serves_https)]
        {
            let hider = |namespace| {
                self.priorities.hider((key, ingress), router, namespace, is_https).filter(|_| is_served)
            };
            let Some(other) = hider(Some(&*key.namespace)).or_else(|| hider(None)) else { continue };
            let problem = format!(
                "Traefik's priorities give a path of this Ingress to the Ingress {other}; remove the path, or \
                 router.priority and the middlewares"
            );

            if other.namespace != key.namespace {
                self.warn(
                    key,
                    NOT_ENFORCED,
                    format!("{problem}; the path is served, since the namespaces differ"),
                );
            } else if self.enforces(settings, key, &problem, &format!("nothing is served over {scheme}")) {
                router.serves_http &= is_https;
                router.serves_https &= !is_https;
                if !router.serves_http && !router.serves_https {
                    context.block(
                        StatusCode::FORBIDDEN,
                        "Traefik's priorities hide a path; see the Ingress's events",
                    );
                }
            }
        }
    }

    /// Reports a restriction that cannot be applied, and returns whether `outcome` is to follow.
    fn enforces(&mut self, settings: &Settings, key: &Key, problem: &str, outcome: &str) -> bool {
        if settings.enforce_traefik_annotations {
            self.warn(key, CLOSED, format!("{problem}; {outcome}"));
        } else {
            self.warn(
                key,
                NOT_ENFORCED,
                format!("{problem}; the route is open, but with the ingress's {FLAG} {outcome}"),
            );
        }
        settings.enforce_traefik_annotations
    }
}
