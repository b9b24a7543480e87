//! Classifies the annotations that are not translated, by the harm of ignoring them.

use std::collections::BTreeSet;

use crate::routes::objects::ingress::Annotated;
use crate::routes::plan::nginx;

/// Selects the class in place of `spec.ingressClassName`.
pub(super) const CLASS: &str = "kubernetes.io/ingress.class";
/// Read by the ACME controller.
const ACME: &str = "windlass.dev/acme";

/// ingress-nginx's unsupported protections that cover a host, whichever Ingress has the path.
pub(super) const HOST_WIDE: [&str; 2] = ["auth-tls-secret", "server-snippet"];

/// Substrings of the names of annotations that may restrict access.
const PROTECTIVE: [&str; 21] = [
    "auth",
    "allowlist",
    "allow-list",
    "whitelist",
    "denylist",
    "deny-list",
    "blacklist",
    "blocklist",
    "cidrs",
    "jwt",
    "middlewares",
    "modsecurity",
    "owasp",
    "plugin",
    "policies",
    "policy",
    "security-groups",
    "snippet",
    "tls.options",
    "waf",
    "zalando.org/skipper-filter",
];

/// Substrings of the names of annotations that may change where a request goes.
const ROUTING: [&str; 9] =
    ["canary", "fastcgi", "passthrough", "regex", "replace", "rewrite", "strip", "/actions.", "/conditions."];

/// ingress-nginx's annotations that ask for what is done anyway, or size buffers that streaming does not need.
const SATISFIED: [(&str, Option<&str>); 15] = [
    ("affinity-canary-behavior", Some("sticky")),
    ("affinity-mode", Some("persistent")),
    ("auth-always-set-cookie", Some("true")),
    ("client-body-buffer-size", None),
    ("connection-proxy-header", Some("keep-alive")),
    ("load-balance", Some("round_robin")),
    ("preserve-trailing-slash", Some("true")),
    ("proxy-buffer-size", None),
    ("proxy-buffering", Some("off")),
    ("proxy-buffers-number", None),
    ("proxy-busy-buffers-size", None),
    ("proxy-http-version", Some("1.1")),
    ("proxy-max-temp-file-size", None),
    ("proxy-request-buffering", Some("off")),
    ("session-cookie-change-on-failure", Some("true")),
];

/// Prefixes of ingress-nginx's annotations that only tune, although their names have one of the substrings above.
const HARMLESS: [&str; 7] = [
    "affinity-",
    "auth-cache-",
    "auth-keepalive",
    "auth-realm",
    "canary-",
    "enable-rewrite-log",
    "modsecurity-transaction-id",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Ignoring the annotation loses nothing.
    None,
    RedirectToHttps,
    /// Serving the Ingress without the annotation might expose what it protects.
    Protection,
    /// Without the annotation, requests might reach the wrong backend or path.
    Routing,
    Ignored,
}

/// `read` names the annotations of ingress-nginx in `all` that were translated.
pub(super) fn effect(key: &str, value: &str, all: &Annotated, read: &BTreeSet<&str>) -> Effect {
    let name = key.rsplit('/').next().unwrap_or(key);
    let (value, is_nginx) = (value.trim(), key.strip_prefix(nginx::PREFIX) == Some(name));
    // Charts repeat an annotation for several controllers.
    let is_translated = read.contains(name) && (is_nginx || nginx::get(all, name) == Some(value));
    let is_satisfied =
        SATISFIED.iter().any(|(known, only)| *known == name && only.is_none_or(|only| only == value));
    let is_routing = ROUTING.iter().any(|part| key.contains(part));
    let is_protective = PROTECTIVE.iter().any(|part| key.contains(part));
    // cert-manager sets this on the Ingress of an ACME challenge.
    let allows_all = (name.starts_with("whitelist") || name.starts_with("allowlist"))
        && value.split(',').map(str::trim).eq(["0.0.0.0/0", "::/0"]);
    match (name, nginx::boolean(value).ok()) {
        _ if is_translated || is_nginx && is_satisfied || value.is_empty() => Effect::None,
        _ if key == CLASS
            || key == ACME
            || key.contains("cert-manager.io/")
            || key.starts_with("external-dns.") =>
        {
            Effect::None
        }
        ("ssl-redirect" | "force-ssl-redirect", Some(true)) | ("ingress.allow-http", Some(false)) => {
            Effect::RedirectToHttps
        }
        ("ssl-redirect" | "force-ssl-redirect", Some(false)) | ("ingress.allow-http", Some(true)) => {
            Effect::None
        }
        _ if allows_all => Effect::None,
        (_, Some(false)) if is_protective || is_routing => Effect::None,
        _ if is_nginx && HARMLESS.iter().any(|prefix| name.starts_with(prefix)) => Effect::Ignored,
        _ if is_protective => Effect::Protection,
        _ if is_routing => Effect::Routing,
        _ => Effect::Ignored,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_control_is_distinguished_from_tuning() {
        for (key, value, expected) in [
            (CLASS, "windlass", Effect::None),
            ("nginx.ingress.kubernetes.io/auth-tls-secret", "app/ca", Effect::Protection),
            ("nginx.ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8", Effect::Protection),
            ("nginx.ingress.kubernetes.io/whitelist-source-range", "0.0.0.0/0,::/0", Effect::None),
            ("nginx.ingress.kubernetes.io/denylist-source-range", "0.0.0.0/0,::/0", Effect::Protection),
            ("nginx.ingress.kubernetes.io/enable-modsecurity", "false", Effect::None),
            ("traefik.ingress.kubernetes.io/router.middlewares", "a@kubernetescrd", Effect::Protection),
            ("konghq.com/plugins", "key", Effect::Protection),
            ("nginx.ingress.kubernetes.io/force-ssl-redirect", "true", Effect::RedirectToHttps),
            ("kubernetes.io/ingress.allow-http", "false", Effect::RedirectToHttps),
            ("windlass.dev/ssl-redirect", "yes", Effect::Ignored),
            ("haproxy.org/path-rewrite", "/", Effect::Routing),
            ("haproxy.org/ssl-passthrough", "true", Effect::Routing),
            ("nginx.ingress.kubernetes.io/auth-cache-key", "$host", Effect::Ignored),
            ("nginx.ingress.kubernetes.io/proxy-buffering", "off", Effect::None),
            ("acme.cert-manager.io/http01-ingress-class", "windlass", Effect::None),
        ] {
            assert_eq!(
                effect(key, value, &Annotated::default(), &BTreeSet::new()),
                expected,
                "{key}: {value}"
            );
        }
    }
}
