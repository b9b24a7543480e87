//! `windlass-apiserver`: the only door to the cluster's state.

mod admission;
mod aggregate;
mod audit;
mod auth;
mod custom;
mod endpoint;
mod error;
mod flow;
mod grpc;
mod handle;
mod metrics;
mod query;
mod registry;
mod remote;
mod request;
mod resource_metrics;
mod rest;
mod served;
mod serving;
mod settings;
mod start;
mod state;
mod storage;
mod tls;
mod versions;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use axum::Router;
use axum::extract::Request;
use clap::Parser;
use process::server::Server;
use process::{Drain, Health, logging};

use crate::settings::Settings;
use crate::state::State;
use crate::storage::{Caches, Encryption, Kv, Store};

/// Objects are trees of small allocations: the system's allocator took a quarter of the time of a write.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Open requests may take this long at the end.
const DRAIN_TIME: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let settings = Settings::parse();
    logging::init(&settings.log);
    let (drain, serving) = (Drain::new(), Drain::new());
    let state = build(settings, &serving)?;
    let bind = SocketAddr::new(state.settings.serving.bind_address, state.settings.serving.secure_port);
    let tls = serving::server(&state.settings, state.address)?;
    let server =
        Server::bind(bind).await.with_context(|| format!("cannot listen on {bind}"))?.with_tls(tls).public();
    serving.spawn("server", server.run(router(&state), serving.clone()));
    serving.spawn_until_drain("start", start::run(state.clone()));
    let limit = state.settings.serving.shutdown_delay_duration + DRAIN_TIME * 2;
    drain.spawn("end", end(state, drain.clone(), serving));
    drain.until_signal(limit).await?;
    Ok(())
}

/// First nobody is sent here any more, then open requests end.
async fn end(state: Arc<State>, drain: Drain, serving: Drain) {
    drain.begun().await;
    let delay = tokio::time::sleep(state.settings.serving.shutdown_delay_duration);
    state.health.check("shutdown").fail("the server is shutting down");
    let _ = tokio::time::timeout(DRAIN_TIME, start::withdraw(&state)).await;
    delay.await;
    serving.begin();
    let _ = serving.until_signal(DRAIN_TIME).await;
}

fn build(settings: Settings, drain: &Drain) -> anyhow::Result<Arc<State>> {
    let flags = &settings.store;
    let kv = Kv::new(flags).context("--etcd-servers cannot be used")?;
    let encryption = flags.encryption_provider_config.as_deref().map(Encryption::load).transpose()?;
    let store = Store {
        kv,
        prefix: flags.etcd_prefix.trim_end_matches('/').to_owned(),
        encryption: Arc::new(encryption.unwrap_or_default()),
    };
    let authorization = &settings.authorization;
    let admission = admission::Chain::new(
        &authorization.enable_admission_plugins,
        &authorization.disable_admission_plugins,
    );
    let health = Health::new();
    store.encryption.start(&health, drain);
    Ok(Arc::new(State {
        address: serving::address(&settings),
        caches: Caches::start(store.clone(), drain),
        store,
        served: served::Served::new(settings.aggregation.resource_metrics),
        resource_metrics: resource_metrics::Collector::new(drain),
        documents: rest::Documents::default(),
        admission: admission.map_err(|name| anyhow!("there is no admission plugin {name:?}"))?,
        authenticator: auth::Authenticator::new(&settings)?,
        authorizer: auth::Authorizer::new(authorization)?,
        audit: audit::Audit::start(&settings.audit, drain)?,
        flows: flow::Flows::new(&settings.serving),
        watches: Arc::default(),
        is_withdrawn: Default::default(),
        health,
        drain: drain.clone(),
        kubelet_tls: serving::kubelet_client(&settings.kubelet)?,
        any_tls: Arc::new(rest::unverified(None)?),
        settings,
    }))
}

/// gRPC calls have their own paths; everything else is REST.
fn router(state: &Arc<State>) -> Router {
    let rest = state.clone();
    grpc::routes(state).fallback(move |request: Request| rest::serve(rest.clone(), request))
}
