//! The routing table: what is served on which port, as plain data that knows nothing of Kubernetes.
//!
//! A table is immutable once it is served, except for the endpoints of its [`Upstream`]s.

mod backend_tls;
mod certificates;
mod client_auth;
mod cors;
mod hosts;
mod htpasswd;
mod locations;
mod matching;
pub(crate) mod path;
mod policy;
mod published_ports;
mod rate_limit;
mod routes;
mod rule;
mod template;
mod upstream;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

pub(crate) use annotations::template::Template;
pub(crate) use backend_tls::{BackendTls, TlsSettings};
pub use certificates::{Certificate, Certificates};
pub(crate) use client_auth::{
    Authority, ClientAuth, ClientAuthMode, ClientErrorPage, Defect, Demand, Identity, MAX_INTERMEDIATES,
    Trust,
};
pub(crate) use cors::{Cors, CorsDialect};
pub use hosts::Host;
pub(crate) use hosts::HostOwners;
pub(crate) use htpasswd::Htpasswd;
pub(crate) use locations::{Choice, Dialect, Groups, Locations, Rival, SnippetLocation};
pub(crate) use matching::{Anchoring, MAX_REGEX_BYTES, PathStart};
pub use matching::{Match, Path, Pattern, Value};
pub(crate) use policy::{
    Access, Affinity, BasicAuth, Block, Canary, DirectResponse, ErrorPages, ForwardAuth, Handler, Mirror,
    Networks, Permits, Policy, ResponseChanges, Retry, Snippets,
};
pub(crate) use published_ports::PublishedPorts;
pub(crate) use rate_limit::{Admission, RateLimiter, RateLimits};
pub use routes::Routes;
pub(crate) use routes::{PreparedMatch, RouteMatch};
pub use rule::{
    Backend, Filter, HeaderModifier, PathModifier, Redirect, Rewrite, Rule, Source, Target, Timeouts,
};
pub(crate) use template::{AuthResponse, OriginalUri, Variables, cookies, credentials, header_templates};
pub use upstream::{Protocol, Upstream};

/// Everything that is served. A port is bound while it has a listener here.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// By port. In tests, port 0 binds any free port.
    pub listeners: BTreeMap<u16, Listener>,
}

impl Table {
    /// This table, with all exact hosts and one-label wildcards but `names` taken from `base`. `None` if the two differ in
    /// a port or its protocol.
    pub(crate) fn spliced(&self, base: &Self, names: &[&str]) -> Option<Self> {
        if !self.listeners.keys().eq(base.listeners.keys()) {
            return None;
        }

        let mut shared = HashMap::new();
        let mut listeners = BTreeMap::new();
        for ((port, own), base) in self.listeners.iter().zip(base.listeners.values()) {
            let tls = match (&own.tls, &base.tls) {
                (Some(own), Some(base)) => Some(Arc::new(own.spliced(base, names))),
                (None, None) => None,
                _ => return None,
            };
            let routes = shared
                .entry([&own.routes, &base.routes].map(Arc::as_ptr))
                .or_insert_with(|| Arc::new(own.routes.spliced(&base.routes, names)));
            listeners.insert(*port, Listener { tls, routes: routes.clone() });
        }
        Some(Self { listeners })
    }
}

/// What one port serves.
#[derive(Clone, Debug, Default)]
pub struct Listener {
    /// HTTPS with these certificates; plain HTTP without.
    pub tls: Option<Arc<Certificates>>,
    /// Ports with the same routes may share them.
    pub routes: Arc<Routes>,
}
