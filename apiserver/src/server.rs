//! Start-up wiring: builds the layers from the bottom, and hands each the parts that it needs.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use api::Gate;
use axum::Router;
use process::{Drain, Health};

use crate::audit::Audit;
use crate::auth::{Authenticator, Authorizer};
use crate::controllers::{Controllers, Loopback, endpoints};
use crate::egress::Egress;
use crate::flowcontrol::FlowController;
use crate::handlers::Handlers;
use crate::registry::{Registry, by_node_port};
use crate::resource_metrics::Collector;
use crate::scheme::{Scheme, runtime_config};
use crate::settings::Settings;
use crate::storage::{Caches, DynamicEncryption, Store};
use crate::transport::{self, Rest, Routes};
use crate::{admission, filters};

/// Builds the router and the controllers. `address` is the advertise address.
pub(crate) fn build(
    settings: &Settings,
    address: SocketAddr,
    drain: &Drain,
    auditing: &Drain,
) -> anyhow::Result<(Router, Controllers)> {
    let (health, store) = (Health::new(), store(settings)?);
    store.encryption.start(&health, drain);
    // The caches run until the process exits: requests that finish during the drain still read them.
    let caches = Caches::start(store.clone(), &Drain::new());
    let balances_webhooks =
        settings.aggregation.enable_aggregator_routing && Gate::WebhookRoundTripLoadBalancing.is_enabled();
    let egress = Arc::new(Egress::new(&settings.kubelet, balances_webhooks, caches.clone(), drain.clone())?);
    let enabled =
        runtime_config::enabled(&settings.serving.runtime_config).context("invalid --runtime-config")?;
    let scheme = Arc::new(Scheme::new(enabled, settings.aggregation.resource_metrics, egress.clone()));
    let authorizer = Arc::new(Authorizer::new(&settings.authorization, caches.clone())?);
    let authenticator =
        Arc::new(Authenticator::new(settings, authorizer.has_always_allow(), store.clone(), caches.clone())?);
    let flows = Arc::new(FlowController::new(&settings.serving));
    let registry = Arc::new(Registry {
        store: store.clone(),
        caches: caches.clone(),
        authorizer: authorizer.clone(),
        services: settings.cluster.clone(),
        by_node_port: by_node_port(),
    });
    let context = admission::Context {
        store: store.clone(),
        caches: caches.clone(),
        scheme: scheme.clone(),
        authorizer: authorizer.clone(),
        egress: egress.clone(),
        mounts_service_ca: settings.authorization.service_account_service_ca,
    };
    let admission = admission::Chain::new(&settings.authorization, context)?;
    let handlers = Arc::new(Handlers::new(
        &settings.serving,
        admission,
        registry.clone(),
        scheme.clone(),
        authenticator.clone(),
        egress.clone(),
    ));
    let filters = Arc::new(filters::Chain {
        authenticator: authenticator.clone(),
        audit: Audit::start(&settings.audit, auditing)?,
        impersonation: Default::default(),
        flows: flows.clone(),
        authorizer,
        scheme: scheme.clone(),
        caches: caches.clone(),
        health: health.clone(),
    });
    let routes = Routes {
        scheme: scheme.clone(),
        caches: caches.clone(),
        authenticator: authenticator.clone(),
        health: health.clone(),
        documents: Default::default(),
        address,
        jwks_uri: settings.authentication.service_account_jwks_uri.clone(),
    };
    let client = Loopback { handlers: handlers.clone(), scheme: scheme.clone(), caches, store };
    let resource_metrics = Collector::new(drain);
    let router = transport::router(Rest {
        filters,
        handlers,
        scheme,
        egress: egress.clone(),
        routes,
        resource_metrics,
    });
    let endpoints = Arc::new(endpoints::Reconciler {
        client: client.clone(),
        address,
        service_range: settings.cluster.service_cluster_ip_range[0],
        is_withdrawn: Default::default(),
    });
    let settings = settings.clone();
    Ok((router, Controllers { settings, client, endpoints, registry, flows, authenticator, egress, health }))
}

fn store(settings: &Settings) -> anyhow::Result<Store> {
    let flags = &settings.store;
    let (path, reloads) =
        (flags.encryption_provider_config.as_deref(), flags.encryption_provider_config_automatic_reload);
    anyhow::ensure!(
        path.is_some() || !reloads,
        "--encryption-provider-config-automatic-reload needs --encryption-provider-config"
    );
    let encryption = path.map(|path| DynamicEncryption::load(path, reloads)).transpose()?;
    Store::new(flags, encryption.unwrap_or_default())
}
