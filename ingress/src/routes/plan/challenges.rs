//! Serves the HTTP-01 challenges that the ACME controller publishes (RFC 8555, section 8.3).

use std::sync::Arc;

use annotations::paths::CHALLENGE_PATH;

use super::Classes;
use crate::routes::cluster::Cluster;
use crate::table::{DirectResponse, Handler, Policy, Routes, Rule, Source};

/// The ConfigMap in the ingress's namespace. It maps each token to `NAMESPACE HOST KEY_AUTHORIZATION`.
pub(crate) const CONFIG_MAP: &str = "acme-challenges";

/// Adds a route for each challenge. It belongs to the requesting namespace, so exclusive hosts apply.
pub(super) fn add_routes(cluster: &Cluster, routes: &mut Routes) {
    for (token, challenge) in cluster.challenges.iter().flat_map(|(_, object)| &object.body.data) {
        let [namespace, host, response] = challenge.split(' ').collect::<Vec<_>>()[..] else {
            tracing::warn!(token, "ignoring a malformed ACME challenge");
            continue;
        };
        // The default certificate may be for a sign-in host, which serves only its own namespace's routes.
        let sign_in = Classes::of(cluster).sign_in_services().find(|(_, named)| *named == host);
        let namespace = sign_in.filter(|_| namespace == "kube-system").map_or(namespace, |(owner, _)| owner);

        let source =
            Arc::new(Source { kind: "Challenge", namespace: namespace.into(), name: CONFIG_MAP.into() });
        let direct_response = Some(DirectResponse::Text(response.to_owned().into()));
        let handler = Handler {
            rule: Arc::new(Rule { source, ..Rule::default() }),
            policy: Some(Arc::new(Policy { is_challenge: true, direct_response, ..Policy::default() })),
        };
        routes.challenges.insert(format!("{CHALLENGE_PATH}{token}"), (host.to_ascii_lowercase(), handler));
    }
}
