//! One Ingress with what its class and annotations ask for, and the handlers of its paths.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use annotations::Effect;
use annotations::class::has_nginx_defaults;
use annotations::paths::CHALLENGE_PATH;
use annotations::template::Part;
use annotations::values::cookie_field;
use client::Key;
use http::{HeaderName, StatusCode};

use super::schemes::Schemes;
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::{Backend, Class, Ingress};
use crate::routes::plan::BuildCache;
use crate::routes::plan::backends::Transport;
use crate::routes::plan::nginx::Settings;
use crate::routes::plan::warnings::{Impact, Warnings};
use crate::table::{
    Access, Affinity, DirectResponse, Handler, Pattern, Policy, Protocol, Rule, Source, Target, Template,
    Upstream, header_templates,
};

/// The request headers that ingress-nginx sets beyond the usual forwarding headers.
static NGINX_HEADERS: LazyLock<Vec<(HeaderName, Template)>> = LazyLock::new(|| {
    header_templates(&[
        ("x-request-id", "$req_id"),
        ("x-scheme", "$scheme"),
        ("x-forwarded-scheme", "$scheme"),
        ("proxy", ""),
    ])
});

pub(super) struct IngressContext<'a> {
    pub key: &'a Key,
    pub ingress: &'a Ingress,
    pub settings: Settings,
    pub has_nginx_defaults: bool,
    /// Whether `--all-nginx-defaults` applies too.
    pub has_all_defaults: bool,
    /// The response to every request, if the Ingress cannot be served as it is written.
    pub blocked: Option<StatusCode>,
    /// The reason, for visitors.
    rejection: Option<Arc<str>>,
    pub schemes: Schemes,
    /// The Services that an annotation of their own closes.
    pub closed_services: HashSet<&'a str>,
    /// Whether Traefik's middlewares close the Ingress or one of its Services.
    pub has_middlewares: bool,
    forces_https: bool,
    rewrite_target: Option<&'a str>,
    source: Arc<Source>,
}

/// What happens to the requests of one path.
#[derive(Clone)]
pub(super) struct PathAction {
    pub handler: Handler,
    pub https_redirect: HttpsRedirect,
    /// For a canary, which inherits it.
    pub transport: Transport,
    /// The schemes that this action and `other_scheme` serve.
    pub schemes: Schemes,
    /// The action for one scheme, if it is not this one.
    pub other_scheme: Option<(Schemes, Box<PathAction>)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HttpsRedirect {
    Never,
    IfHostHasTls,
    Always,
}

impl PathAction {
    /// Whether both send their requests to the same port of a Service.
    pub(super) fn has_backend_of(&self, other: &Self) -> bool {
        match [self, other].map(|action| action.handler.rule.backends.first().map(|backend| &backend.target))
        {
            [Some(Target::Upstream(own)), Some(Target::Upstream(other))] => Arc::ptr_eq(own, other),
            _ => false,
        }
    }
}

impl<'a> IngressContext<'a> {
    /// Reports the annotations that are invalid or that `settings` does not cover.
    pub(super) fn new(
        key: &'a Key,
        ingress: &'a Ingress,
        class: &Class,
        all_nginx_defaults: bool,
        mut settings: Settings,
        warnings: &mut Warnings,
    ) -> Self {
        let has_nginx_defaults = has_nginx_defaults(&class.metadata);
        let has_all_defaults = has_nginx_defaults && all_nginx_defaults;
        settings.policy.has_hsts = has_all_defaults;
        // ingress-nginx removes the last slash of any target, which changes the meaning of all but `/`.
        settings.policy.omits_root_slash =
            has_all_defaults && !annotations::is_true(&ingress.metadata, "preserve-trailing-slash");
        if has_nginx_defaults {
            settings.policy.request_headers.extend_from_slice(&NGINX_HEADERS);
        }
        let source =
            Arc::new(Source { kind: "Ingress", namespace: key.namespace.clone(), name: key.name.clone() });
        let mut context = Self {
            key,
            ingress,
            settings,
            has_nginx_defaults,
            has_all_defaults,
            blocked: None,
            rejection: None,
            schemes: Schemes::Both,
            closed_services: HashSet::new(),
            has_middlewares: false,
            forces_https: annotations::forces_https(&ingress.metadata),
            rewrite_target: annotations::get(&ingress.metadata, "rewrite-target"),
            source,
        };
        context.report(warnings);
        context
    }

    fn report(&mut self, warnings: &mut Warnings) {
        let Self { key, ingress, .. } = *self;
        for error in &self.settings.defaulted {
            warnings.add_with(Impact::Deviation, None, key, "InvalidAnnotation", format!("ignoring {error}"));
        }

        let mut warn = |reason, message| warnings.add(None, key, reason, message);
        // The translation reports invalid values, together with what only the cluster's state shows.
        for finding in annotations::review(&key.namespace, &ingress.metadata)
            .iter()
            .filter(|finding| !finding.is_invalid)
        {
            let (reason, status) = match finding.effect {
                Effect::Ignored => ("AnnotationIgnored", None),
                Effect::Routing => ("UnsupportedRouting", Some(StatusCode::SERVICE_UNAVAILABLE)),
                Effect::Protection => ("UnsupportedProtection", Some(StatusCode::FORBIDDEN)),
            };
            warn(reason, finding.to_string());
            if let Some(status) = status {
                self.block(status, &format!("{}: {}", finding.key, finding.reason));
            }
        }
        if self.blocked.is_some() {
            return;
        }
        let effect = if annotations::is_canary(&ingress.metadata) {
            "the canary gets no requests"
        } else {
            "all requests get 503"
        };
        for error in std::mem::take(&mut self.settings.errors) {
            warn("InvalidAnnotation", format!("{effect}: {error}"));
            let name = error.split(':').next().unwrap_or_default();
            self.block(
                StatusCode::SERVICE_UNAVAILABLE,
                &format!("{name} cannot be applied; see the Ingress's events"),
            );
        }
    }

    /// Rejects all requests. Visitors see `reason`, so it must quote no value.
    pub(super) fn block(&mut self, status: StatusCode, reason: &str) {
        (self.blocked, self.rejection) = (Some(status), Some(reason.into()));
    }

    /// Whether the Ingress's own annotations keep any request from its backends.
    pub(super) fn is_protected(&self) -> bool {
        let Policy { access, snippets, .. } = &self.settings.policy;
        self.blocked.is_some()
            || access.is_restricted()
            || snippets.path.as_ref().is_some_and(|block| block.restricts())
    }

    /// Resolves a backend. A rule that cannot be served keeps its path, so that its requests reach no other backend.
    pub(super) fn target(
        &self,
        (cluster, cache): (&Cluster, &mut BuildCache),
        backend: &Backend,
        transport: &Transport,
        warnings: &mut Warnings,
    ) -> Target {
        let resolved = match (&backend.service, self.blocked) {
            (_, Some(status)) => Ok(Target::Status(status)),
            (Some(service), None) if self.closed_services.contains(&*service.name) => {
                Ok(Target::Status(StatusCode::FORBIDDEN))
            }
            (Some(service), None) => {
                let key = Key::new(&*self.key.namespace, &*service.name);
                cache
                    .upstream(cluster, key, &service.port, transport)
                    .map(Target::Upstream)
                    .map_err(|error| error.to_string())
            }
            (None, None) => Err("resource backends are not supported".to_owned()),
        };
        resolved.unwrap_or_else(|message| {
            // An Ingress that only redirects must still name a backend.
            if self.settings.policy.direct_response.is_none() {
                warnings.add(None, self.key, "InvalidBackend", message);
            }

            // `default-backend` stands in for a missing Service as for one without pods.
            match backend.service.as_ref().filter(|_| self.settings.policy.fallback.is_some()) {
                Some(service) => {
                    let name = format!("{}/{}:{}", self.key.namespace, service.name, service.port.number);
                    Target::Upstream(Upstream::new(&name, Protocol::Http1))
                }
                None if backend.service.is_none() && self.has_all_defaults => {
                    Target::Status(StatusCode::NOT_FOUND)
                }
                None => Target::Status(StatusCode::SERVICE_UNAVAILABLE),
            }
        })
    }

    /// The action for a path. `captures` is the path as an expression, if it is one.
    pub(super) fn action(&self, path: &str, captures: Option<Pattern>, target: Target) -> PathAction {
        let has_policy = self.blocked.is_none() && (self.has_nginx_defaults || self.settings.is_annotated);
        // cert-manager can add its challenge to the site's own Ingress, before there is a certificate.
        if path.starts_with(CHALLENGE_PATH) {
            let access = Access { basic: None, forward: None, ..self.settings.policy.access.clone() };
            let snippets = self.settings.policy.snippets.clone();
            let policy = Policy { is_challenge: true, access, snippets, ..Policy::default() };
            let action = self.with_policy(self.blocked.is_none().then_some(policy), target);
            return PathAction { https_redirect: HttpsRedirect::Never, ..action };
        }
        let policy = has_policy.then(|| {
            let mut policy = Policy { captures, ..self.settings.policy.clone() };
            policy.rewrite.take_if(|_| self.rewrite_target == Some(path));
            if let Some(Affinity::Cookie { path: cookie_path @ None, .. }) = &mut policy.affinity {
                let literal =
                    cookie_field(path).ok().filter(|path| annotations::paths::literal_start(path).is_none());
                *cookie_path = literal.map(Arc::from);
            }
            policy
        });
        self.with_policy(policy, target)
    }

    /// The action for `spec.defaultBackend`, whose requests are not rewritten.
    pub(super) fn default_action(&self, target: Target) -> PathAction {
        let mut action = self.action("/", None, target);

        // On the Ingress's hosts, nginx would rewrite by `/`, which has no groups. A target of groups alone fails.
        let has_hosts = !self.ingress.spec.rules.is_empty();
        let fails =
            |target: &Template| has_hosts && target.parts().iter().all(|part| matches!(part, Part::Group(_)));
        if let Some(policy) = &mut action.handler.policy {
            Arc::make_mut(policy).rewrite.take_if(|target| !fails(target));
        }
        action
    }

    pub(super) fn redirect(&self, status: StatusCode, location: Template) -> PathAction {
        let policy =
            Policy { direct_response: Some(DirectResponse::Redirect(status, location)), ..Policy::default() };
        self.with_policy(Some(policy), Target::Status(status))
    }

    pub(super) fn with_policy(&self, policy: Option<Policy>, target: Target) -> PathAction {
        let rule =
            Arc::new(Rule { source: self.source.clone(), backends: vec![target.into()], ..Rule::default() });
        let https_redirect = match self.settings.hosts.ssl_redirect.unwrap_or(self.has_nginx_defaults) {
            _ if self.forces_https => HttpsRedirect::Always,
            true => HttpsRedirect::IfHostHasTls,
            false => HttpsRedirect::Never,
        };
        let policy = policy
            .or_else(|| Some(Policy { rejection: Some(self.rejection.clone()?), ..Policy::default() }))
            .map(|policy| Policy { has_nginx_defaults: self.has_all_defaults, ..policy });
        let handler = Handler { rule, policy: policy.map(Arc::new) };
        let transport = self.settings.transport.clone();
        PathAction { handler, https_redirect, transport, schemes: Schemes::Both, other_scheme: None }
            .only_over(self.schemes)
    }
}
