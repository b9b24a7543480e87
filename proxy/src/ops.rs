//! The health and metrics routes, with kube-proxy's `/healthz` for load balancers and its `/proxyMode`.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use client::Cache;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use process::Health;
use serde_json::json;

use crate::metrics::Metrics;

/// The taint of a node that the cluster autoscaler is about to delete.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// What `/healthz` reports on. Upstream: `ProxyHealthServer`.
#[derive(Clone, Debug)]
pub(crate) struct ProxyHealth {
    health: Health,
    metrics: Metrics,
    node: Arc<OnceLock<(Cache<Node>, String)>>,
}

impl ProxyHealth {
    /// Reports on these checks. The node is not eligible before [`Self::set_node`].
    pub(crate) fn new(health: Health, metrics: Metrics) -> Self {
        Self { health, metrics, node: Arc::default() }
    }

    /// Names this proxy's Node, and the cache that has it.
    pub(crate) fn set_node(&self, nodes: Cache<Node>, name: String) {
        self.node.get_or_init(|| (nodes, name));
    }

    /// The routes of the metrics port, where `/healthz` is plain text, as upstream's.
    pub(crate) fn metrics_routes(&self) -> Router {
        let routes = process::ops_routes(self.health.clone()).merge(process::zpages::routes());
        routes.route("/proxyMode", get(async || "nftables"))
    }

    /// The routes of the health port.
    pub(crate) fn routes(&self) -> Router {
        self.metrics_routes().layer(from_fn_with_state(self.clone(), healthz))
    }
}

/// Responds to `/healthz`, unless `?verbose` or `?exclude` asks for the checks.
async fn healthz(State(proxy): State<ProxyHealth>, request: Request, next: Next) -> Response {
    let query = request.uri().query().unwrap_or_default();
    if request.uri().path() != "/healthz" || query.contains("verbose") || query.contains("exclude") {
        return next.run(request).await;
    }
    let (is_healthy, _) = proxy.health.report("healthz", false, &[]);
    let node = proxy.node.get().and_then(|(nodes, name)| nodes.get(&client::Key::new("", name)));
    let (is_eligible, now) = (node.is_some_and(|node| is_eligible(&node)), Timestamp::now());
    // As upstream, the rules of a healthy proxy count as current.
    let (status, updated) = match is_healthy && is_eligible {
        true => (StatusCode::OK, now),
        false => (StatusCode::SERVICE_UNAVAILABLE, proxy.metrics.last_sync_time()),
    };
    let body = json!({"lastUpdated": updated.to_string(), "currentTime": now.to_string(),
        "nodeEligible": is_eligible, "healthy": is_healthy});
    (status, Json(body)).into_response()
}

/// Whether load balancers should send new connections to the node.
fn is_eligible(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_none() && !taints.any(|taint| taint.key == TO_BE_DELETED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_being_deleted_is_not_eligible() {
        let tainted = |key| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        for (node, expected) in [(tainted("other"), true), (tainted(TO_BE_DELETED), false), (deleted, false)]
        {
            assert_eq!(is_eligible(&api::decode::from_value(&node).unwrap()), expected, "{node}");
        }
    }
}
