//! One Ingress with what its class and annotations ask for, and the handlers of its paths.

use std::sync::{Arc, LazyLock};

use client::Key;
use http::{HeaderName, StatusCode};

use super::annotations::{self, Effect};
use super::classes::has_nginx_defaults;
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::{Backend, Class, Ingress};
use crate::routes::plan::backends::Transport;
use crate::routes::plan::nginx::{self, Settings};
use crate::routes::plan::warnings::Warnings;
use crate::routes::plan::{BuildCache, challenges};
use crate::table::{
    Access, Affinity, DirectResponse, Handler, Pattern, Policy, Rule, Source, Target, Template,
};

/// The request headers that ingress-nginx sets beyond the usual forwarding headers.
static NGINX_HEADERS: LazyLock<Vec<(HeaderName, Template)>> = LazyLock::new(|| {
    nginx::headers(&[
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
    /// The response to every request, if the Ingress cannot be served as it is written.
    pub blocked: Option<StatusCode>,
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
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HttpsRedirect {
    Never,
    IfHostHasTls,
    Always,
}

impl<'a> IngressContext<'a> {
    /// Reports the annotations that are invalid or that `settings` does not cover.
    pub(super) fn new(
        key: &'a Key,
        ingress: &'a Ingress,
        class: &Class,
        mut settings: Settings,
        warnings: &mut Warnings,
    ) -> Self {
        let mut warn = |reason, message| warnings.add(None, key, reason, message);
        let is_canary = nginx::is_canary(&ingress.metadata);
        let with = |wanted: Effect| {
            // A canary's other annotations are those of its main Ingress.
            let all = ingress.metadata.annotations.iter().filter(|_| !is_canary);
            let names = all.filter(|(name, value)| {
                annotations::effect(name, value, &ingress.metadata, &settings.read) == wanted
            });
            Some(names.map(|(name, _)| &**name).collect::<Vec<_>>().join(", "))
                .filter(|names| !names.is_empty())
        };
        settings.defaulted.iter().for_each(|error| warn("InvalidAnnotation", format!("ignoring {error}")));
        let effect = if is_canary { "the canary gets no requests" } else { "all requests get 503" };
        settings.errors.iter().for_each(|error| warn("InvalidAnnotation", format!("{effect}: {error}")));
        let mut blocked = (!settings.errors.is_empty()).then_some(StatusCode::SERVICE_UNAVAILABLE);
        // After an error, supported annotations are unread too.
        if blocked.is_none() {
            if let Some(names) = with(Effect::Ignored) {
                warn("AnnotationIgnored", format!("these annotations have no effect: {names}"));
            }
            for (effect, reason, status, kind) in [
                (Effect::Routing, "UnsupportedRouting", StatusCode::SERVICE_UNAVAILABLE, "routing"),
                (Effect::Protection, "UnsupportedProtection", StatusCode::FORBIDDEN, "access-control"),
            ] {
                if let Some(names) = with(effect) {
                    let code = status.as_u16();
                    warn(
                        reason,
                        format!(
                            "all requests get {code}, because these {kind} annotations are not supported: {names}"
                        ),
                    );
                    blocked = Some(status);
                }
            }
        }
        let (forces_https, has_nginx_defaults) =
            (with(Effect::RedirectToHttps).is_some(), has_nginx_defaults(class));
        if has_nginx_defaults {
            settings.policy.request_headers.extend_from_slice(&NGINX_HEADERS);
        }
        let source =
            Arc::new(Source { kind: "Ingress", namespace: key.namespace.clone(), name: key.name.clone() });
        let rewrite_target = nginx::get(&ingress.metadata, "rewrite-target");
        Self { key, ingress, rewrite_target, settings, has_nginx_defaults, blocked, forces_https, source }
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
            Target::Status(StatusCode::SERVICE_UNAVAILABLE)
        })
    }

    /// The action for a path. `captures` is the path as an expression, if it is one.
    pub(super) fn action(&self, path: &str, captures: Option<Pattern>, target: Target) -> PathAction {
        let has_policy =
            self.blocked.is_none() && (self.has_nginx_defaults || !self.settings.read.is_empty());
        // cert-manager can add its challenge to the site's own Ingress, before there is a certificate.
        if path.starts_with(challenges::PATH) {
            let access = Access { basic: None, forward: None, ..self.settings.policy.access.clone() };
            let action = self.with_policy(has_policy.then(|| Policy { access, ..Policy::default() }), target);
            return PathAction { https_redirect: HttpsRedirect::Never, ..action };
        }
        let policy = has_policy.then(|| {
            let mut policy = Policy { captures, ..self.settings.policy.clone() };
            policy.rewrite.take_if(|_| self.rewrite_target == Some(path));
            if let Some(Affinity::Cookie { path: cookie_path @ None, .. }) = &mut policy.affinity {
                let literal =
                    nginx::cookie_field(path).ok().filter(|path| super::paths::literal_start(path).is_none());
                *cookie_path = literal.map(Arc::from);
            }
            policy
        });
        self.with_policy(policy, target)
    }

    /// The action for `spec.defaultBackend`, whose requests are not rewritten.
    pub(super) fn default_action(&self, target: Target) -> PathAction {
        let mut action = self.action("/", None, target);
        action.handler.policy.iter_mut().for_each(|policy| Arc::make_mut(policy).rewrite = None);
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
        let handler = Handler { rule, policy: policy.map(Arc::new) };
        PathAction { handler, https_redirect, transport: self.settings.transport.clone() }
    }
}
