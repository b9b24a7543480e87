//! The kubelet API: logs, exec, attach, port-forward, stats and metrics. Upstream: `pkg/kubelet/server`.

pub(crate) mod pods_api;
pub(crate) mod sandbox_check;

mod accounting;
mod auth;
mod cadvisor;
mod checkpoint;
mod container_logs;
mod exposition;
mod journal;
mod listeners;
mod log_query;
mod network;
mod node_logs;
mod psi;
mod resource_metrics;
mod revocation;
mod running_pods;
mod stats;
mod streaming;
mod tls;
mod traces;
mod volume_metrics;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use axum::{Json, Router, middleware};
use client::delegation::Delegation;
use client::{Client, Object};
use k8s_openapi::api::core::v1::Pod;
use process::server::Server;
use process::{Drain, Health};
use serde::Deserialize;
use serde_json::json;

use crate::cri::observed::{Observed, Observer};
use crate::cri::{CriResult, RuntimeError};
use crate::node::usage;
use crate::pods::PodWorkers;
use crate::settings::Settings;
use crate::spec;

/// The state that all handlers share.
#[derive(Clone)]
pub(crate) struct ServerState {
    pods: PodWorkers,
    drain: Drain,
    auth: Arc<auth::Auth>,
    usage: Arc<usage::CpuRates>,
    /// The CPU rates of the Summary API's system containers.
    system_usage: Arc<usage::CpuRates>,
}

/// Which pod and container a path names.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Target {
    namespace: String,
    pod: String,
    uid: String,
    container: String,
}

/// An error response, in plain text as upstream's.
struct HttpError(StatusCode, String);

impl From<RuntimeError> for HttpError {
    fn from(error: RuntimeError) -> Self {
        Self(StatusCode::INTERNAL_SERVER_ERROR, error.message)
    }
}

impl ServerState {
    /// Reads a pod's sandboxes and containers from the runtime.
    async fn observe(&self, pod: &Pod) -> CriResult<Observed> {
        Observer::new(self.pods.shared().runtime.clone(), pod.uid()).observe().await
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

impl Target {
    fn pod(&self, pods: &PodWorkers) -> Result<Arc<Pod>, HttpError> {
        let mut all =
            pods.list().into_iter().filter(|pod| pod.name() == self.pod && pod.namespace() == self.namespace);
        let found = all.find(|pod| self.uid.is_empty() || pod.uid() == self.uid);
        found.ok_or_else(|| HttpError(StatusCode::NOT_FOUND, format!("pod {:?} does not exist", self.pod)))
    }

    /// Finds the pod, and checks that it has the container.
    fn container(&self, pods: &PodWorkers) -> Result<Arc<Pod>, HttpError> {
        let pod = self.pod(pods)?;
        let missing = || format!("container {:?} not found in pod {:?}", self.container, self.pod);
        let found = spec::find_container(spec::of(&pod), &self.container).is_some();
        if found { Ok(pod) } else { Err(HttpError(StatusCode::NOT_FOUND, missing())) }
    }
}

/// Serves the API until the drain.
pub(crate) async fn serve(
    pods: PodWorkers,
    client: Client,
    settings: &Settings,
    health: Health,
    drain: &Drain,
) -> anyhow::Result<()> {
    crate::metrics::register_start_counters();

    let address = SocketAddr::new(settings.address, settings.port);
    let node_address = pods.shared().node.addresses.first().and_then(|first| first.parse().ok());
    let listeners = listeners::bind(address, node_address)?;
    let tls = tls::server(settings)?;
    let node = pods.shared().node.name.clone();
    let client_cas = tls::ClientCas::new(settings)?;
    let context = ServerState {
        pods,
        drain: drain.clone(),
        auth: Arc::new(auth::Auth {
            delegation: Delegation::new(client.clone()),
            client,
            revocations: Default::default(),
            node,
            client_cas,
        }),
        usage: Arc::default(),
        system_usage: Arc::default(),
    };

    let router = router(context, health);
    for listener in listeners {
        let server = Server::new(listener)?.with_tls(tls.clone());
        drain.spawn("kubelet api", server.run(router.clone(), drain.clone()));
    }
    Ok(())
}

fn router(context: ServerState, health: Health) -> Router {
    let mut own = Router::new();
    if process::features::Feature::ContainerCheckpoint.is_enabled() {
        own = own.route("/checkpoint/{namespace}/{pod}/{container}", post(checkpoint::create));
    }
    let own = own
        .route("/pods", get(list))
        .route("/runningpods", get(running_pods::get))
        .route("/runningpods/", get(running_pods::get))
        .route("/configz", get(configz))
        .route("/logs", get(node_logs::get))
        .route("/logs/", get(node_logs::get))
        .route("/logs/{*path}", get(node_logs::get))
        .route("/stats/summary", get(stats::summary))
        .route("/metrics/resource", get(resource_metrics::get))
        .route("/metrics/probes", get(resource_metrics::probes))
        .route("/metrics/cadvisor", get(cadvisor::get))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(container_logs::get))
        .route("/exec/{namespace}/{pod}/{container}", any(streaming::exec))
        .route("/exec/{namespace}/{pod}/{uid}/{container}", any(streaming::exec))
        .route("/attach/{namespace}/{pod}/{container}", any(streaming::attach))
        .route("/attach/{namespace}/{pod}/{uid}/{container}", any(streaming::attach))
        .route("/portForward/{namespace}/{pod}", any(streaming::port_forward))
        .route("/portForward/{namespace}/{pod}/{uid}", any(streaming::port_forward))
        .route("/run/{namespace}/{pod}/{container}", post(streaming::run))
        .route("/run/{namespace}/{pod}/{uid}/{container}", post(streaming::run))
        .with_state(context.clone());
    let volumes = middleware::from_fn_with_state(context.clone(), volume_metrics::append);
    let ops = process::ops_routes(health).route_layer(volumes);
    own.merge(ops)
        .merge(sandbox_check::routes(context.pods.shared().node.sandboxes.clone()))
        .merge(process::zpages::routes())
        .layer(middleware::from_fn(traces::record))
        .layer(middleware::from_fn_with_state(context, auth::check))
}

async fn configz(State(context): State<ServerState>) -> Response {
    Json(json!({"kubeletconfig": context.pods.shared().settings.configz})).into_response()
}

async fn list(State(context): State<ServerState>) -> Response {
    let pods = context.pods.list();
    let items: Vec<_> = pods.iter().map(|pod| crate::spec::raw_json(pod)).collect();
    let list = json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items});
    Json(list).into_response()
}

/// The path's parts, whichever of them the route has.
type TargetPath = Path<Target>;
