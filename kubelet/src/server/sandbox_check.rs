//! `/healthz/sandbox`: whether the node can start a pod. It is no part of `/healthz`, which may restart the kubelet.

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};

use crate::node::sandbox_health::{SandboxHealth, Verdict};

pub(crate) fn routes(health: SandboxHealth) -> Router {
    Router::new().route("/healthz/sandbox", get(check)).with_state(health)
}

async fn check(State(health): State<SandboxHealth>) -> (StatusCode, Json<Verdict>) {
    let verdict = health.check().await;
    let has_failed = matches!(verdict, Verdict::Failed(_));
    (if has_failed { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK }, Json(verdict))
}
