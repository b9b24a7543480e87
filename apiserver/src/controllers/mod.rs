//! Post-start hooks: the bootstrap objects, and the controllers that run inside each API server.

mod apiservices;
mod authentication_trust;
mod compaction;
mod crd;
pub(crate) mod endpoints;
mod flow_schemas;
mod identity;
mod loopback;
mod retired_roles;
mod retries;
mod revocation_list;
mod roles;
mod service_ranges;
mod store_check;
mod supervise;
mod system_objects;
mod webhook_metrics;

pub(crate) use loopback::Loopback;

use std::sync::Arc;
use std::time::Duration;

use api::Resource;
use process::health::Check;
use process::{Drain, Health};
use tracing::{info, warn};

use crate::auth::Authenticator;
use crate::egress::Egress;
use crate::error::Error;
use crate::flowcontrol::FlowController;
use crate::registry::Registry;
use crate::scheme::EXTENSION_CHECKS;
use crate::settings::Settings;

/// The steps of [`create_bootstrap_objects`], named as upstream's hooks that do the same.
const BOOTSTRAP_CHECKS: [&str; 4] = [
    "poststarthook/start-system-namespaces-controller",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/priority-and-fairness-config-producer",
    "poststarthook/rbac/bootstrap-roles",
];

/// The post-start hooks, and the parts that they hand to each controller.
pub(crate) struct Controllers {
    pub(crate) settings: Settings,
    pub(crate) client: Loopback,
    pub(crate) endpoints: Arc<endpoints::Reconciler>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) flows: Arc<FlowController>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) egress: Arc<Egress>,
    pub(crate) health: Health,
}

impl Controllers {
    /// Creates the bootstrap objects, reports ready, and starts the controllers.
    pub(crate) async fn run(self, drain: Drain) {
        let Self { settings, client, endpoints, registry, flows, authenticator, egress, health } = self;
        store_check::spawn(&drain, &client.caches, &health);
        if let Some(name) = settings.authentication.client_revocation_list.clone() {
            let loaded = health.check("revocation-list");
            revocation_list::spawn(&drain, client.clone(), name, authenticator.clone(), loaded);
        }
        let ready = health.check("poststarthook/start-system-objects");
        let [crds_synced, api_services_synced] = EXTENSION_CHECKS.map(|name| health.check(name));
        let hooks = BOOTSTRAP_CHECKS.map(|name| health.check(name));
        while let Err(why) = create_bootstrap_objects(&client, &hooks).await {
            warn!(error = %why, "cannot create the bootstrap objects; retrying");
            ready.fail(why.to_string());
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        retired_roles::start(&client, &drain).await;
        // Every node's first requests need these caches. If the store fails meanwhile, its own check says so.
        let _ = tokio::join!(client.caches.of("", "pods"), client.caches.of("", "nodes"));
        endpoints::refresh(&endpoints).await;
        info!("ready");
        ready.pass();
        let own = client.clone();
        supervise::spawn(&drain, "service allocation repair", move || {
            service_ranges::run(own.clone(), registry.clone())
        });
        supervise::spawn(&drain, "endpoints", move || endpoints::run(endpoints.clone()));
        let own = client.clone();
        supervise::spawn(&drain, "identity", move || identity::run(own.clone()));
        let own = client.clone();
        supervise::spawn(&drain, "CRDs", move || crd::run(own.clone(), crds_synced.clone()));
        let flags = settings.authentication.clone();
        drain.spawn_until_drain("OIDC reload", async move { authenticator.issuers.watch(&flags).await });
        let own = client.clone();
        supervise::spawn(&drain, "priority and fairness", move || {
            flow_schemas::run(own.clone(), flows.clone())
        });
        drain.spawn_until_drain(
            "priority and fairness defaults",
            flow_schemas::ensure_defaults(client.clone()),
        );
        let own = client.clone();
        supervise::spawn(&drain, "webhook metrics", move || webhook_metrics::run(own.clone()));
        let (own, flags) = (client.clone(), settings.aggregation);
        supervise::spawn(&drain, "aggregation", move || {
            apiservices::run(own.clone(), egress.clone(), flags.clone(), api_services_synced.clone())
        });
        drain.spawn_until_drain(
            "authentication trust",
            authentication_trust::run(client.clone(), settings.authentication),
        );
        let interval = settings.store.etcd_compaction_interval;
        for cacher in client.caches.cachers() {
            drain.spawn_until_drain("compaction", compaction::run(cacher.clone(), interval));
        }
        warn_of_hidden_objects(&client).await;
    }
}

async fn warn_of_hidden_objects(client: &Loopback) {
    for resource in api::builtin().iter().filter(|one| Arc::ptr_eq(one, &client.scheme.stored(one))) {
        if let Ok(count @ 1..) = client.store.count_hidden(resource).await {
            warn!(
                resource = resource.plural,
                count, "--etcd-servers-overrides hides objects in the main store"
            );
        }
    }
}

async fn create_bootstrap_objects(client: &Loopback, checks: &[Check; 4]) -> Result<(), Error> {
    let [namespaces, priority_classes, flow_control, rbac] = checks;
    client.caches.main().fresh().await?;
    system_objects::create(client).await?;
    namespaces.pass();
    priority_classes.pass();
    flow_schemas::create(client).await?;
    flow_control.pass();
    roles::reconcile(client).await?;
    rbac.pass();
    Ok(())
}

fn builtin(group: &str, version: &str, plural: &str) -> &'static Arc<Resource> {
    api::resource::find(group, version, plural).expect("the resource is built in")
}
