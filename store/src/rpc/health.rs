//! `/health`, `/metrics` and `/version` as etcd answers them.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use prometheus::{Encoder, TextEncoder};
use serde_json::json;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::health_reporter;

use super::Api;
use super::maintenance::ETCD_VERSION;

/// gRPC's own health service: serving while there is a leader to answer requests.
pub(super) fn service(api: &Api) -> HealthServer<impl Health> {
    let (reporter, service) = health_reporter();
    let mut standing = api.shared.standing.subscribe();
    api.drain.spawn_until_drain("health", async move {
        loop {
            let serves = standing.borrow_and_update().leader != 0;
            let status = if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
            reporter.set_service_status("", status).await;
            let changed = standing.wait_for(|standing| (standing.leader != 0) != serves).await.is_ok();
            if !changed {
                return;
            }
        }
    });
    service
}

/// The endpoints.
pub(crate) fn health_routes(api: &Api) -> Router {
    Router::new()
        .route("/health", get(health))
        .route("/healthz", get(health))
        .route("/readyz", get(health))
        .route("/livez", get(|| async { "ok" }))
        .route("/metrics", get(metrics))
        .route(
            "/version",
            get(|| async { Json(json!({"etcdserver": ETCD_VERSION, "etcdcluster": "3.6.0"})) }),
        )
        .with_state(api.clone())
}

async fn metrics(State(api): State<Api>) -> Response {
    crate::metrics::refresh(&api.shared);
    let encoder = TextEncoder::new();
    match encoder.encode_to_string(&prometheus::gather()) {
        Ok(text) => ([(header::CONTENT_TYPE, encoder.format_type().to_owned())], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Healthy is a member that can answer a linearizable read and has no alarm.
async fn health(State(api): State<Api>) -> Response {
    let reason = match api.shared.barrier().await {
        Err(refused) => refused.to_string(),
        Ok(()) if api.shared.disk_failure.lock().is_some() => "the log cannot be written".to_owned(),
        Ok(()) => {
            let alarms = api.shared.state.read().alarms(0);
            alarms
                .first()
                .map_or_else(String::new, |alarm| format!("ALARM {:?}", alarm.alarm()).to_uppercase())
        }
    };
    let healthy = reason.is_empty();
    let status = if healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({"health": healthy.to_string(), "reason": reason});
    (status, [(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}
