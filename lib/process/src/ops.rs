//! `/healthz`, `/livez`, `/readyz` and `/metrics` of a daemon.

use std::net::SocketAddr;
use std::sync::LazyLock;

use anyhow::Context;
use axum::extract::{Extension, Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Router, middleware};
use clap::Args;
use prometheus::{Encoder, IntGaugeVec, TextEncoder, register_int_gauge_vec};
use release::Release;

use crate::server::{Peer, Server};
use crate::{Drain, Health};

/// The Kubernetes version that a daemon serves without `--emulated-version`.
pub const VERSION: &str = Release::DEFAULT.git_version();

/// The major and minor number of the release that this process serves.
pub fn version() -> [&'static str; 2] {
    Release::served().numbers()
}

/// The platform of this binary, in Go's `GOOS/GOARCH` form.
pub const PLATFORM: &str = match std::env::consts::ARCH.as_bytes() {
    b"x86_64" => "linux/amd64",
    b"aarch64" => "linux/arm64",
    _ => "linux/unknown",
};

static BUILD: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "A metric with a constant '1' value labeled by the version from which Kubernetes was built.";
    let labels = ["git_version", "major", "minor", "platform"];
    register_int_gauge_vec!("kubernetes_build_info", help, &labels).expect("the name is used once")
});

/// The flag of a daemon's health and metrics endpoint. It is plain HTTP without authentication, so it listens on
/// loopback by default and serves metrics to local clients only.
#[derive(Args, Clone, Debug)]
pub struct OpsArgs {
    /// Address of /healthz, /readyz and /metrics; metrics are served to loopback only.
    #[arg(long, value_name = "IP:PORT")]
    pub ops_bind_address: Option<SocketAddr>,
}

impl OpsArgs {
    /// Serves the endpoints on the given address, or on `default`, until the drain.
    pub async fn serve(&self, default: SocketAddr, health: Health, drain: &Drain) -> anyhow::Result<()> {
        self.serve_routes(default, routes(health), drain).await
    }

    /// Like [`Self::serve`], for a daemon that adds to the usual routes.
    pub async fn serve_routes(
        &self,
        default: SocketAddr,
        routes: Router,
        drain: &Drain,
    ) -> anyhow::Result<()> {
        let address = self.ops_bind_address.unwrap_or(default);
        let server = Server::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        let router = routes.layer(middleware::from_fn(restrict_metrics_to_loopback));
        drain.spawn("ops", server.run(router, drain.clone()));
        Ok(())
    }
}

/// The health and metrics routes, for a daemon that serves and authorizes them on a port of its own.
pub fn routes(health: Health) -> Router {
    Router::new()
        .route("/healthz", get(|s, q| report("healthz", s, q)))
        .route("/readyz", get(|s, q| report("readyz", s, q)))
        .route("/livez", get(|| async { "ok" }))
        .route("/healthz/{check}", get(report_check))
        .route("/readyz/{check}", get(report_check))
        .route("/livez/ping", get(|| async { "ok" }))
        .route("/metrics", get(|| async { metrics() }))
        .route("/metrics/slis", get(|State(health): State<Health>| async move { slis(&health) }))
        .with_state(health)
}

async fn report(
    endpoint: &'static str,
    State(health): State<Health>,
    Query(query): Query<Vec<(String, String)>>,
) -> Response {
    let named = |name: &'static str| query.iter().filter(move |(key, _)| key == name);
    let excluded: Vec<_> = named("exclude").map(|(_, check)| check.clone()).collect();
    let (ready, text) = health.report(endpoint, named("verbose").next().is_some(), &excluded);
    let status = if ready { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
    (status, text).into_response()
}

async fn report_check(State(health): State<Health>, Path(check): Path<String>) -> Response {
    let state = if check == "ping" { Some(Ok(())) } else { health.state_of(&check) };
    match state {
        Some(Ok(())) => "ok".into_response(),
        Some(Err(reason)) => {
            (StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {reason}\n")).into_response()
        }
        None => (StatusCode::NOT_FOUND, "404 page not found\n").into_response(),
    }
}

async fn restrict_metrics_to_loopback(
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let is_private =
        ["/metrics", "/flagz", "/statusz"].iter().any(|path| request.uri().path().starts_with(path));
    if is_private && !peer.address.ip().is_loopback() {
        return (StatusCode::FORBIDDEN, "metrics and z-pages are served to loopback only").into_response();
    }
    next.run(request).await
}

/// The health checks as metrics, in Prometheus' text format.
pub fn slis(health: &Health) -> Response {
    ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], health.slis()).into_response()
}

/// All metrics of this process, in Prometheus' text format.
pub fn metrics() -> Response {
    let [major, minor] = version();
    BUILD.with_label_values(&[Release::served().git_version(), major, minor, PLATFORM]).set(1);
    let encoder = TextEncoder::new();
    let mut text = Vec::new();
    let media = format!("{}; charset=utf-8; escaping=underscores", encoder.format_type());
    match encoder.encode(&crate::gather(), &mut text) {
        Ok(()) => ([(header::CONTENT_TYPE, media)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;
    use tower::ServiceExt;

    #[tokio::test]
    async fn each_check_has_its_own_path() {
        let health = Health::new();
        health.check("store").pass();
        health.check("cache").fail("not filled");

        for (path, expected) in [
            ("/readyz/store", StatusCode::OK),
            ("/healthz/store", StatusCode::OK),
            ("/readyz/cache", StatusCode::INTERNAL_SERVER_ERROR),
            ("/readyz/other", StatusCode::NOT_FOUND),
            ("/readyz/ping", StatusCode::OK),
            ("/livez/ping", StatusCode::OK),
        ] {
            let request = Request::get(path).body(Body::empty()).unwrap();
            assert_eq!(routes(health.clone()).oneshot(request).await.unwrap().status(), expected, "{path}");
        }
    }

    #[tokio::test]
    async fn metrics_are_served_remotely_only_behind_authorization() {
        let authorized = routes(Health::new());
        let unauthenticated = authorized.clone().layer(middleware::from_fn(restrict_metrics_to_loopback));
        for (router, address, path, expected) in [
            (&authorized, "10.0.0.1:1", "/metrics", StatusCode::OK),
            (&unauthenticated, "10.0.0.1:1", "/metrics", StatusCode::FORBIDDEN),
            (&unauthenticated, "10.0.0.1:1", "/metrics/slis", StatusCode::FORBIDDEN),
            (&unauthenticated, "10.0.0.1:1", "/flagz", StatusCode::FORBIDDEN),
            (&unauthenticated, "10.0.0.1:1", "/healthz", StatusCode::OK),
            (&unauthenticated, "127.0.0.1:1", "/metrics", StatusCode::OK),
        ] {
            let peer = Peer { address: address.parse().unwrap(), certificates: Vec::new().into() };
            let request = Request::get(path).extension(peer).body(Body::empty()).unwrap();
            let response = router.clone().oneshot(request).await.unwrap();
            assert_eq!(response.status(), expected, "{address} {path}");
        }
    }
}
