//! The annotations that decide who may make a request: address lists, authentication, rate limits and CORS.

use std::sync::Arc;

use annotations::class::{AUTH_SERVICES, auth_namespace};
use annotations::snippet::Context;
use annotations::values::{self, header_names, header_value, split_url};
use http::uri::Authority;
use http::{HeaderName, HeaderValue};

use super::{Translator, boolean, items, one_of, typed};
use crate::routes::objects::referenced::{ALL_KEYS, Referent};
use crate::routes::plan::backends::{Transport, Unresolved};
use crate::routes::plan::external::service_of;
use crate::routes::plan::references::PENDING;
use crate::table::{
    BasicAuth, Cors, CorsDialect, ForwardAuth, Networks, Protocol, RateLimiter, RateLimits, Template,
    TlsSettings, Upstream, header_templates,
};

const DEFAULT_CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const DEFAULT_CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";

impl Translator<'_> {
    pub(super) fn address_lists(&mut self) -> Result<(), String> {
        let older_name = self.parse("whitelist-source-range", networks)?;
        self.settings.policy.access.allowed = self.parse("allowlist-source-range", networks)?.or(older_name);
        self.settings.policy.access.denied = self.parse("denylist-source-range", networks)?;
        self.settings.policy.access.satisfy_any =
            self.parse("satisfy", one_of(&["all", "any"]))? == Some("any");
        Ok(())
    }

    pub(super) fn basic_auth(&mut self) -> Result<(), String> {
        if self.parse("auth-type", one_of(&["basic"]))?.is_none() {
            return Ok(());
        }
        let challenge = self.parse("auth-realm", |realm| {
            header_value(&format!("Basic realm=\"{}\"", realm.replace('\\', "\\\\").replace('"', "\\\"")))
        })?;
        let is_map = self.parse("auth-secret-type", one_of(&["auth-file", "auth-map"]))? == Some("auth-map");
        let secret = self
            .referent("auth-secret", Referent::Secret, &[if is_map { ALL_KEYS } else { "auth" }])?
            .ok_or("auth-type: needs auth-secret")?;

        let users = secret.users(is_map).map_err(|error| format!("auth-secret: {error}"))?;
        match users.problem().map(|problem| format!("auth-secret: {problem}")) {
            Some(problem) if self.has_all_defaults() => self.settings.defaulted.push(problem),
            Some(problem) => return Err(problem),
            None => {}
        }

        self.settings.policy.access.basic = Some(BasicAuth {
            challenge: challenge.unwrap_or(HeaderValue::from_static("Basic realm=\"\"")),
            permits: self.cache.permits(&self.key.namespace),
            users,
        });
        Ok(())
    }

    pub(super) fn forward_auth(&mut self) -> Result<(), String> {
        let Some((is_https, authority, target)) = self.parse("auth-url", split_url)? else { return Ok(()) };
        let mut request_headers = header_templates(&[
            ("x-sent-from", "nginx-ingress-controller"),
            ("x-request-id", "$req_id"),
            ("x-original-url", "$scheme://$http_host$request_uri"),
            ("x-original-uri", "$request_uri"),
            ("x-original-method", "$request_method"),
            ("x-scheme", "$scheme"),
            ("x-auth-request-redirect", "$request_uri"),
        ]);
        let redirect = self.template("auth-request-redirect")?;
        request_headers
            .extend(redirect.map(|value| (HeaderName::from_static("x-auth-request-redirect"), value)));
        request_headers.extend(self.header_map("auth-proxy-set-headers", Template::parse)?);
        let snippet = self.snippet("auth-snippet", Context::Auth)?;
        request_headers.extend(snippet.iter().flat_map(|block| block.request_headers.iter().cloned()));
        let namespace =
            auth_namespace(self.class, authority.rsplit_once(':').map_or(authority, |(host, _)| host));
        let parameter = self.text("auth-signin-redirect-param").unwrap_or("rd");
        let in_url = |error| format!("auth-url: {error}");
        let auth = ForwardAuth {
            request_headers,
            snippet,
            namespace: namespace.map(Box::from),
            is_confined: false,
            method: self.parse("auth-method", typed)?.unwrap_or_default(),
            response_headers: self.parse("auth-response-headers", header_names)?.unwrap_or_default(),
            sign_in: self.parse("auth-signin", |url| sign_in_url(url, parameter))?,
            host: Template::parse(authority).map_err(in_url)?,
            target: Template::parse(target).map_err(in_url)?,
            upstream: self
                .auth_upstream(is_https, &authority.to_ascii_lowercase(), namespace)
                .map_err(in_url)?,
        };
        self.settings.policy.access.forward = Some(Arc::new(auth));
        Ok(())
    }

    /// `None` for a host that the ingress serves for this namespace, or for the one that an administrator `named`.
    /// Another namespace's rule for the host must not count, or any tenant could stand in for the service.
    fn auth_upstream(
        &mut self,
        is_https: bool,
        authority: &str,
        named: Option<&str>,
    ) -> Result<Option<Arc<Upstream>>, String> {
        if matches!(authority, "$host" | "$http_host" | "$best_http_host") || (self.is_local_host)(authority)
        {
            return Ok(None);
        }
        let parsed = authority.parse::<Authority>().ok().filter(|_| !authority.contains(['$', '@']));
        let parsed = parsed.ok_or("the host must be $host, a name or an address")?;
        let (host, port) = (parsed.host(), parsed.port_u16().unwrap_or(if is_https { 443 } else { 80 }));
        if named.is_some() && service_of(host).is_none() {
            return Ok(None);
        }
        // A Service's certificate is rarely from a public CA.
        let ca = service_of(host).is_none().then(Vec::new);
        let server_name = Some(host.trim_matches(['[', ']']).to_owned());
        let tls = is_https.then(|| {
            self.cache.tls_clients.get(&self.key.namespace, TlsSettings { ca, identity: None }, server_name)
        });
        let transport =
            Transport { protocol: Some(Protocol::Http1), tls: tls.transpose()?, is_passthrough: false };
        let upstream = self.cache.host_upstream(
            self.cluster,
            named.unwrap_or(&self.key.namespace),
            (host, port),
            &transport,
        );
        upstream.map(Some).map_err(|error| match error {
            Unresolved::Host(message) if message.ends_with(PENDING) => message,
            Unresolved::Host(_) | Unresolved::OtherNamespace(_) => {
                format!("{error}; a shared service belongs in the IngressClass's annotation {AUTH_SERVICES}")
            }
            _ => error.to_string(),
        })
    }

    pub(super) fn rate_limits(&mut self) -> Result<(), String> {
        let older_name = self.parse("limit-whitelist", networks)?;
        let limits = RateLimits {
            per_second: self.parse("limit-rps", typed)?.unwrap_or(0),
            per_minute: self.parse("limit-rpm", typed)?.unwrap_or(0),
            burst_periods: self
                .parse("limit-burst-multiplier", typed)?
                .filter(|periods| *periods > 0)
                .unwrap_or(5),
            concurrent: self.parse("limit-connections", typed)?.unwrap_or(0),
            exempt: self.parse("limit-allowlist", networks)?.or(older_name).unwrap_or_default(),
        };
        if (limits.per_second, limits.per_minute, limits.concurrent) != (0, 0, 0) {
            let known = self.cache.rate_limiters.remove(self.key).filter(|known| known.limits == limits);
            let limiter = known.unwrap_or_else(|| RateLimiter::new(limits));
            self.cache.rate_limiters.insert(self.key.clone(), limiter.clone());
            self.settings.policy.rate_limiter = Some(limiter);
        }
        Ok(())
    }

    /// Leaves out invalid origins, which allows less.
    fn cors_origins(&mut self) -> Result<Vec<String>, String> {
        let text = self
            .text("cors-allow-origin")
            .filter(|text| items(text).all(|origin| origin != "*"))
            .unwrap_or("*");
        let is_valid = |origin: &&str| {
            let checked = values::origins([*origin].into_iter());
            checked
                .map_err(|error| self.settings.defaulted.push(format!("a cors-allow-origin: {error}")))
                .is_ok()
        };
        values::origins(items(text).filter(is_valid)).map_err(|error| format!("cors-allow-origin: {error}"))
    }

    pub(super) fn cors(&mut self) -> Result<(), String> {
        if self.parse_or_default("enable-cors", boolean) != Some(true) {
            return Ok(());
        }
        let mut list = |name, default| {
            let list = self.parse(name, |text| header_value(&items(text).collect::<Vec<_>>().join(", ")));
            list.map(|list| list.unwrap_or(HeaderValue::from_static(default)))
        };
        let cors = Cors {
            dialect: CorsDialect::Nginx,
            methods: list("cors-allow-methods", DEFAULT_CORS_METHODS)?,
            headers: list("cors-allow-headers", DEFAULT_CORS_HEADERS)?,
            exposed: list("cors-expose-headers", "")?,
            origins: self.cors_origins()?,
            allows_credentials: self.parse("cors-allow-credentials", boolean)?.unwrap_or(true),
            max_age: self.parse_or_default("cors-max-age", typed).unwrap_or(1_728_000),
        };
        self.settings.policy.cors = Some(Arc::new(cors));
        Ok(())
    }
}

fn networks(text: &str) -> Result<Networks, String> {
    values::networks(text).map(Networks::new)
}

/// Adds the parameter that leads back to the request, unless the URL has it.
fn sign_in_url(url: &str, parameter: &str) -> Result<Template, String> {
    let query = url.split_once('?').map(|(_, query)| query);
    if query.is_some_and(|query| query.split('&').any(|pair| pair.split('=').next() == Some(parameter))) {
        return Template::parse(url);
    }
    let separator = if query.is_some() { '&' } else { '?' };
    Template::parse(&format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"))
}
