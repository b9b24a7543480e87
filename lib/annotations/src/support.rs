//! The table of ingress-nginx's annotations, and the harm of ignoring one that is not in it.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::{HeaderName, Method};

use self::Support::{Closed, Ignored, Lenient, Only, Protective, Reference, Satisfied, Snippet, Strict};
use crate::snippet::Context;
use crate::template::Template;
use crate::values::{self, one_of, typed};

/// What happens to an Ingress because of an annotation, from the mildest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The Ingress is served without the annotation, or a part of it.
    Ignored,
    /// Requests get 503, since they might reach the wrong backend or path.
    Routing,
    /// Requests get 403, since serving them might expose what the annotation protects.
    Protection,
}

type Check = fn(&str) -> Result<(), String>;

#[derive(Clone, Copy)]
pub(crate) enum Support {
    /// Translated. After an invalid value, requests get 503.
    Strict(Check),
    /// Translated. After an invalid value, requests get 403.
    Protective(Check),
    /// Translated. An invalid value counts as absent.
    Lenient(Check),
    /// Names a Secret or ConfigMap. One in another namespace has this effect.
    Reference(Effect),
    Snippet(Context),
    /// Changes no request or response.
    Satisfied,
    /// The value that asks for what is done anyway, and what that is.
    Only(&'static str, &'static str),
    /// What is done instead.
    Ignored(&'static str),
    /// Unless the value is false, it needs this missing feature.
    Closed(Effect, &'static str),
}

const ANY: Check = |_| Ok(());
const BOOLEAN: Check = |text| values::boolean(text).map(drop);
const NUMBER: Check = |text| typed::<u32>(text).map(drop);
const TEMPLATE: Check = |text| Template::parse(text).map(drop);
const HEADER: Check = |text| values::header_value(&Vec::from_iter(values::items(text)).join(", ")).map(drop);
const COOKIE: Check = |text| values::cookie_field(text).map(drop);
const NETWORKS: Check = |text| values::networks(text).map(drop);
const REDIRECT: Check = |text| values::redirect_status(text).map(drop);
const REPLACED: Check = |text| values::replaced_text(text).map(drop);

/// Names without the prefix, the annotation without which they have no effect, and their support.
#[rustfmt::skip]
const TABLE: &[(&str, &str, Support)] = &[
    // Access
    ("allowlist-source-range whitelist-source-range denylist-source-range", "", Strict(NETWORKS)),
    ("satisfy", "", Strict(|text| one_of(&["all", "any"])(text).map(drop))),
    ("auth-type", "auth-secret", Strict(|text| one_of(&["basic"])(text).map(drop))),
    ("auth-secret", "auth-type", Reference(Effect::Routing)),
    ("auth-secret-type", "auth-type", Strict(|text| one_of(&["auth-file", "auth-map"])(text).map(drop))),
    ("auth-realm", "auth-type", Strict(HEADER)),
    ("auth-url", "", Strict(|text| values::split_url(text).and(TEMPLATE(text)))),
    ("auth-method", "auth-url", Strict(|text| typed::<Method>(text).map(drop))),
    ("auth-signin auth-request-redirect", "auth-url", Strict(TEMPLATE)),
    ("auth-signin-redirect-param", "auth-url", Strict(ANY)),
    ("auth-response-headers", "auth-url", Strict(|text| values::header_names(text).map(drop))),
    ("auth-proxy-set-headers", "auth-url", Reference(Effect::Routing)),
    ("auth-snippet", "auth-url", Snippet(Context::Auth)),
    ("auth-always-set-cookie", "", Only("true", "every response gets the authentication service's cookies")),
    ("auth-cache-key auth-cache-duration", "", Ignored("every request is authenticated anew")),
    ("auth-keepalive auth-keepalive-requests auth-keepalive-timeout", "", Satisfied),
    ("auth-keepalive-share-vars", "", Only("false", "the authentication request shares no variables")),
    ("enable-global-auth", "", Closed(Effect::Protection, "a global auth-url")),
    ("auth-tls-secret", "", Reference(Effect::Protection)),
    ("auth-tls-verify-client", "auth-tls-secret", Lenient(|text| values::verify_client(text).map(drop))),
    ("auth-tls-verify-depth", "auth-tls-secret", Lenient(NUMBER)),
    ("auth-tls-match-cn", "auth-tls-secret", Protective(|text| values::subject_pattern(text).map(drop))),
    ("auth-tls-error-page", "auth-tls-secret", Protective(|text| values::error_page(text).map(drop))),
    ("auth-tls-pass-certificate-to-upstream", "auth-tls-secret", Protective(BOOLEAN)),
    ("enable-modsecurity enable-owasp-core-rules modsecurity-snippet", "", Closed(Effect::Protection, "ModSecurity")),
    ("modsecurity-transaction-id", "", Ignored("ModSecurity does not run")),
    ("limit-rps limit-rpm limit-connections", "", Strict(NUMBER)),
    ("limit-burst-multiplier", "", Strict(|text| typed::<u16>(text).map(drop))),
    ("limit-allowlist limit-whitelist", "", Strict(NETWORKS)),
    ("limit-rate limit-rate-after", "", Only("0", "responses are sent at full speed")),
    ("enable-cors", "", Lenient(BOOLEAN)),
    ("cors-allow-methods cors-allow-headers cors-expose-headers", "enable-cors", Strict(HEADER)),
    ("cors-allow-origin", "enable-cors", Lenient(|text| values::origins(values::items(text)).map(drop))),
    ("cors-allow-credentials", "enable-cors", Strict(BOOLEAN)),
    ("cors-max-age", "enable-cors", Lenient(NUMBER)),
    // URLs
    ("use-regex ssl-passthrough canary", "", Strict(BOOLEAN)),
    ("rewrite-target upstream-vhost x-forwarded-prefix permanent-redirect temporal-redirect", "", Strict(TEMPLATE)),
    ("permanent-redirect-code", "permanent-redirect", Lenient(REDIRECT)),
    ("temporal-redirect-code", "temporal-redirect", Lenient(REDIRECT)),
    ("ssl-redirect force-ssl-redirect from-to-www-redirect relative-redirects", "", Lenient(BOOLEAN)),
    ("app-root", "", Lenient(|text| values::app_root(text).map(drop))),
    ("server-alias", "", Lenient(|text| values::alias_list(text).map(drop))),
    ("preserve-trailing-slash", "", Only("true", "redirects keep a trailing slash")),
    ("use-port-in-redirects", "", Only("false", "a redirect to HTTPS names the port unless it is 443")),
    ("configuration-snippet", "", Snippet(Context::Path)),
    ("server-snippet", "", Snippet(Context::Server)),
    ("stream-snippet", "", Closed(Effect::Protection, "nginx's stream module")),
    // Backends
    ("backend-protocol", "", Strict(|text| values::protocol(text).map(drop))),
    ("fastcgi-index fastcgi-params-configmap", "", Closed(Effect::Routing, "FastCGI")),
    ("proxy-ssl-secret", "backend-protocol", Reference(Effect::Routing)),
    ("proxy-ssl-verify proxy-ssl-server-name", "backend-protocol", Strict(BOOLEAN)),
    ("proxy-ssl-name", "backend-protocol", Strict(ANY)),
    ("proxy-ssl-verify-depth", "", Ignored("a backend's certificate may have intermediate CAs")),
    ("proxy-ssl-ciphers proxy-ssl-protocols ssl-ciphers", "", Ignored("TLS 1.2 and 1.3 are used, with AEAD ciphers")),
    ("ssl-prefer-server-ciphers", "", Only("false", "the client's order of ciphers decides")),
    ("proxy-connect-timeout proxy-read-timeout proxy-send-timeout", "", Lenient(|text| values::seconds(text).map(drop))),
    ("proxy-body-size", "", Lenient(|text| values::size(text).map(drop))),
    ("proxy-next-upstream", "", Lenient(|text| values::retry_codes(text).map(drop))),
    ("proxy-next-upstream-tries", "proxy-next-upstream", Lenient(|text| typed::<u8>(text).map(drop))),
    ("proxy-next-upstream-timeout", "", Only("0", "only the number of tries limits retries")),
    ("proxy-http-version", "", Only("1.1", "backends get HTTP/1.1")),
    ("connection-proxy-header", "", Only("keep-alive", "connections to backends are kept alive")),
    ("proxy-buffering proxy-request-buffering", "", Only("off", "bodies are streamed")),
    ("client-body-buffer-size proxy-buffer-size proxy-buffers-number proxy-busy-buffers-size \
      proxy-max-temp-file-size", "", Satisfied),
    ("service-upstream", "", Only("false", "requests go directly to the Service's pods")),
    ("mirror-target mirror-host mirror-request-body", "", Ignored("no request is mirrored")),
    // Load balancing
    ("load-balance", "", Only("round_robin", "pods take requests in turn")),
    ("upstream-hash-by", "", Strict(TEMPLATE)),
    ("upstream-hash-by-subset upstream-hash-by-subset-size", "", Only("false", "each key goes to one pod")),
    ("affinity", "", Lenient(|text| one_of(&["cookie"])(text).map(drop))),
    ("affinity-mode", "", Only("persistent", "sessions do not move to new pods")),
    ("affinity-canary-behavior", "", Only("sticky", "a session stays with its canary")),
    ("session-cookie-name session-cookie-path session-cookie-domain", "affinity", Strict(COOKIE)),
    ("session-cookie-max-age session-cookie-expires", "affinity", Lenient(NUMBER)),
    ("session-cookie-samesite", "affinity", Lenient(|text| one_of(&["None", "Lax", "Strict"])(text).map(drop))),
    ("session-cookie-secure", "affinity", Strict(BOOLEAN)),
    ("session-cookie-change-on-failure", "", Only("true", "a session moves when its pod fails")),
    ("session-cookie-conditional-samesite-none", "", Only("false", "all browsers get the same cookie")),
    ("canary-weight canary-weight-total", "canary", Strict(NUMBER)),
    ("canary-by-header", "canary", Strict(|text| typed::<HeaderName>(text).map(drop))),
    ("canary-by-header-value", "canary", Strict(ANY)),
    ("canary-by-header-pattern", "canary", Strict(values::regex)),
    ("canary-by-cookie", "canary", Strict(COOKIE)),
    // Responses
    ("default-backend", "", Lenient(ANY)),
    ("custom-http-errors", "default-backend", Lenient(|text| values::error_codes(text).map(drop))),
    ("disable-proxy-intercept-errors", "", Lenient(BOOLEAN)),
    ("custom-headers", "", Reference(Effect::Ignored)),
    ("proxy-redirect-from", "proxy-redirect-to", Lenient(REPLACED)),
    ("proxy-redirect-to", "proxy-redirect-from", Lenient(REPLACED)),
    ("proxy-cookie-domain proxy-cookie-path", "", Lenient(|text| values::replacement(text).map(drop))),
    ("http2-push-preload", "", Only("false", "nothing is pushed")),
    // Logs and traces
    ("enable-access-log", "", Ignored("the ingress's --access-log applies to all Ingresses")),
    ("enable-rewrite-log", "", Only("false", "rewrites are not logged")),
    ("enable-opentelemetry opentelemetry-operation-name opentelemetry-trust-incoming-span", "",
     Only("false", "trace headers are passed on, and no span is recorded")),
];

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

/// The annotation that `name` needs, if any, and its support.
pub(crate) fn of(name: &str) -> Option<(&'static str, Support)> {
    static ROWS: LazyLock<HashMap<&str, (&str, Support)>> = LazyLock::new(|| {
        let rows = TABLE
            .iter()
            .flat_map(|(names, needs, support)| names.split(' ').map(|name| (name, (*needs, *support))));
        rows.collect()
    });
    ROWS.get(name).copied()
}

/// The effect of an annotation that is not translated, judged by its name.
pub(crate) fn harm(key: &str) -> Effect {
    let has_any = |parts: &[&str]| parts.iter().any(|part| key.contains(part));
    match (has_any(&PROTECTIVE), has_any(&ROUTING)) {
        (true, _) => Effect::Protection,
        (false, true) => Effect::Routing,
        (false, false) => Effect::Ignored,
    }
}
