//! The handling that Ingress annotations and Gateway API's extended features add to a rule.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use ipnet::IpNet;
use tokio::sync::Semaphore;

use super::{ClientAuth, Cors, Htpasswd, Pattern, RateLimiter, Rule, Template, Upstream, Value};

/// A rule with its policy, if it has one.
#[derive(Clone, Debug)]
pub(crate) struct Handler {
    pub rule: Arc<Rule>,
    pub policy: Option<Arc<Policy>>,
}

impl From<Arc<Rule>> for Handler {
    fn from(rule: Arc<Rule>) -> Self {
        Self { rule, policy: None }
    }
}

/// The steps after a rule's filters, in the order in which they apply. A clone copies no user-sized value.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policy {
    /// Whether another namespace has the rule's path, so that only a lookup within its own namespace finds it.
    pub is_displaced: bool,
    /// Why the rule rejects every request, for the response's body.
    pub rejection: Option<Arc<str>>,
    /// Whether the rule is for an ACME challenge, which is fetched over plain HTTP without a client certificate.
    pub is_challenge: bool,
    /// A client must pass each, before anything else applies to its request.
    pub client_auth: Vec<Arc<ClientAuth>>,
    pub snippets: Snippets,
    pub cors: Option<Arc<Cors>>,
    pub direct_response: Option<DirectResponse>,
    pub rate_limiter: Option<Arc<RateLimiter>>,
    pub access: Access,
    pub max_body_bytes: Option<u64>,
    /// Chooses between the rule's first backend and its second, the canary, before their weights do.
    pub canary: Option<Arc<Canary>>,
    pub affinity: Option<Affinity>,
    /// The expression whose groups in the path are the templates' `$1` to `$9`.
    pub captures: Option<Pattern>,
    /// Request headers to set; an empty value removes the header.
    pub request_headers: Vec<(HeaderName, Template)>,
    /// The new path. A query in it precedes the request's, or replaces it if it ends with `?`.
    pub rewrite: Option<Template>,
    /// Takes the requests while the backend has no endpoints.
    pub fallback: Option<Arc<Upstream>>,
    pub mirrors: Vec<Mirror>,
    pub connect_timeout: Option<Duration>,
    /// Replaces `--backend-timeout`, and raises `--upgrade-idle-timeout`.
    pub read_timeout: Option<Duration>,
    /// Raises the read timeout for a request with a body.
    pub send_timeout: Option<Duration>,
    pub retry: Option<Arc<Retry>>,
    pub error_pages: Option<Arc<ErrorPages>>,
    pub response: Option<Arc<ResponseChanges>>,
    /// Whether responses over TLS get ingress-nginx's `Strict-Transport-Security`.
    pub has_hsts: bool,
    /// Whether forwarding headers, the titles of errors and gRPC's read timeout are those of ingress-nginx.
    pub has_nginx_defaults: bool,
    /// Whether the redirect of `/` to HTTPS names no path.
    pub omits_root_slash: bool,
    /// Whether a snippet's redirect to a path is sent without the scheme and host.
    pub has_relative_redirects: bool,
}

/// A translated snippet, or a block in it.
pub(crate) type Block = annotations::snippet::Block<Pattern>;

/// The snippets of one path of an Ingress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snippets {
    /// The `server-snippet` that the rule's own namespace has for the host.
    pub server: Option<Arc<Block>>,
    /// The `configuration-snippet`.
    pub path: Option<Arc<Block>>,
    /// The length of the path's prefix location in nginx, with which the server's locations compete.
    pub prefix_length: usize,
    /// The length of its exact location, or 0.
    pub exact_length: usize,
    /// The paths for which `rewrite-target` ends the rewriting that the `configuration-snippet` began.
    pub rewritten_paths: Option<Pattern>,
}

impl Snippets {
    /// Whether either snippet may keep a request from its backend.
    pub(crate) fn restrict(&self) -> bool {
        self.server.iter().chain(&self.path).any(|block| block.restricts())
    }
}

/// An upstream that responds in place of errors, as nginx's `error_page`.
#[derive(Debug)]
pub(crate) struct ErrorPages {
    /// Sorted.
    pub codes: Vec<u16>,
    /// Whether a backend's responses are replaced too, and not only the ingress's own.
    pub intercepts: bool,
    pub upstream: Arc<Upstream>,
}

/// Changes to a response's headers. Each pair is a text and its replacement.
#[derive(Debug)]
pub(crate) struct ResponseChanges {
    pub redirect: Option<(Template, Template)>,
    pub cookie_domain: Option<(Template, Template)>,
    pub cookie_path: Option<(Template, Template)>,
    /// An empty value removes the header.
    pub headers: Vec<(HeaderName, HeaderValue)>,
}

/// A response that needs no backend.
#[derive(Clone, Debug)]
pub(crate) enum DirectResponse {
    Redirect(StatusCode, Template),
    Text(Bytes),
}

/// Who may make a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    pub allowed: Option<Networks>,
    pub denied: Option<Networks>,
    pub basic: Option<BasicAuth>,
    pub forward: Option<Arc<ForwardAuth>>,
    /// Whether one of the allow list and the authentications suffices. The deny list always holds.
    pub satisfy_any: bool,
}

impl Access {
    pub(crate) fn authenticates(&self) -> bool {
        self.basic.is_some() || self.forward.is_some()
    }

    pub(crate) fn is_restricted(&self) -> bool {
        self.authenticates() || self.allowed.is_some() || self.denied.is_some()
    }
}

/// A set of networks with a logarithmic lookup.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Networks(Arc<[IpNet]>);

impl Networks {
    pub(crate) fn new(networks: impl IntoIterator<Item = IpNet>) -> Self {
        let mut sorted: Vec<_> = networks.into_iter().map(|network| network.trunc()).collect();
        sorted.sort_unstable();
        sorted.dedup_by(|next, kept| kept.contains(&*next));
        Self(sorted.into())
    }

    /// Parses a CIDR or a single address.
    pub(crate) fn parse_one(text: &str) -> Result<IpNet, &'static str> {
        annotations::values::network(text)
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        let before = &self.0[..self.0.partition_point(|network| network.addr() <= address)];
        before.last().is_some_and(|network| network.contains(&address))
    }
}

/// One namespace's share of the work that the process bounds as a whole.
#[derive(Debug)]
pub(crate) struct Permits {
    pub password_hashes: Arc<Semaphore>,
    pub mirrored_requests: Arc<Semaphore>,
}

impl Default for Permits {
    fn default() -> Self {
        const MAX_MIRRORED_REQUESTS: usize = 64;
        Self {
            password_hashes: Semaphore::new(1).into(),
            mirrored_requests: Semaphore::new(MAX_MIRRORED_REQUESTS).into(),
        }
    }
}

/// HTTP Basic authentication (RFC 7617).
#[derive(Clone, Debug)]
pub(crate) struct BasicAuth {
    /// The value of `WWW-Authenticate`.
    pub challenge: HeaderValue,
    pub users: Arc<Htpasswd>,
    pub permits: Arc<Permits>,
}

/// Authentication by a subrequest, as nginx's `auth_request`.
#[derive(Debug)]
pub(crate) struct ForwardAuth {
    /// `None` if the table has a route for the host and target.
    pub upstream: Option<Arc<Upstream>>,
    /// The namespace that this route must be from. Other namespaces' rules are passed over.
    pub namespace: Option<Box<str>>,
    /// Whether the subrequest fails if its route is from another namespace than the guarded rule.
    pub is_confined: bool,
    pub host: Template,
    /// The path and query.
    pub target: Template,
    pub method: Method,
    /// Set in the subrequest; an empty value removes the header.
    pub request_headers: Vec<(HeaderName, Template)>,
    /// The `auth-snippet`, whose `return` stands for the service's response.
    pub snippet: Option<Block>,
    /// Copied from the subrequest's response to the request.
    pub response_headers: Vec<HeaderName>,
    /// The redirect that replaces a 401.
    pub sign_in: Option<Template>,
}

/// The requests that choose for or against a canary.
#[derive(Debug)]
pub(crate) struct Canary {
    /// Without a value to match, `always` and `never` choose.
    pub header: Option<(HeaderName, Option<Value>)>,
    pub cookie: Option<String>,
}

/// Keeps a client's requests on one endpoint.
#[derive(Clone, Debug)]
pub(crate) enum Affinity {
    /// `attributes` follow the value in `Set-Cookie`, without the path and the date that `expires` seconds give.
    Cookie { name: Arc<str>, path: Option<Arc<str>>, expires: Option<u32>, attributes: Arc<str> },
    /// Consistent hashing of this key.
    Hash(Template),
}

/// An upstream that gets a copy of a fraction of the requests.
#[derive(Clone, Debug)]
pub(crate) struct Mirror {
    pub upstream: Arc<Upstream>,
    pub permits: Arc<Permits>,
    pub numerator: u32,
    /// Positive, and at least the numerator.
    pub denominator: u32,
}

/// Retries of a request that a backend may have processed.
#[derive(Debug)]
pub(crate) struct Retry {
    /// At most [`Retry::MAX_RETRIES`].
    pub retries: u8,
    /// Sorted.
    pub codes: Vec<u16>,
    pub on_timeout: bool,
    pub on_error: bool,
    pub is_idempotent_only: bool,
    pub backoff: Duration,
}

impl Retry {
    pub(crate) const MAX_RETRIES: u8 = 10;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_networks_and_both_families() {
        let all = ["10.1.0.0/16", "10.9.9.9/8", "192.0.2.7", "2001:db8::/32"];
        let networks = Networks::new(all.map(|text| Networks::parse_one(text).unwrap()));
        let contains = |address: &str| networks.contains(address.parse().unwrap());
        assert_eq!(["10.0.0.0", "10.2.0.1", "192.0.2.7", "2001:db8::1"].map(contains), [true; 4]);
        assert_eq!(["9.255.255.255", "11.0.0.0", "192.0.2.8", "::1"].map(contains), [false; 4]);
    }
}
