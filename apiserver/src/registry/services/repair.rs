//! Brings what the store says about addresses and ports in line with the Services there are.
//!
//! A server that dies between claiming something and storing the Service leaves a claim nobody uses. Two
//! rounds that find it unused are far enough apart for any write to have ended.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tracing::{info, warn};

use super::holdings::{self, Holding, Owner, ports_prefix};
use crate::error::Error;
use crate::handle;
use crate::request::{Request, Verb};
use crate::state::State;

const EVERY: Duration = Duration::from_secs(180);

/// Repairs now and then, as long as the server runs.
pub(in super::super) fn start(state: &Arc<State>) {
    let own = state.clone();
    state.drain.spawn_until_drain("service addresses", async move {
        let mut unused = HashMap::new();
        loop {
            let repaired = async {
                publish_ranges(&own).await?;
                repair(&own, &unused).await
            };
            match repaired.await {
                Ok(found) => unused = found,
                Err(error) => {
                    warn!(%error, "cannot compare services with their addresses and ports; trying again")
                }
            }
            tokio::time::sleep(EVERY).await;
        }
    });
}

/// The server's own ranges as the ServiceCIDR `kubernetes`.
async fn publish_ranges(state: &Arc<State>) -> Result<(), Error> {
    let Some(resource) = api::resource::find("networking.k8s.io", "v1", "servicecidrs") else {
        return Ok(());
    };
    if state.store.get(resource, "", "kubernetes").await?.is_some() {
        return Ok(());
    }
    let ranges: Vec<_> =
        state.settings.cluster.service_cluster_ip_range.iter().map(ToString::to_string).collect();
    let object = json!({"metadata": {"name": "kubernetes"}, "spec": {"cidrs": ranges}});
    match handle::run(state, &Request::own(Verb::Create, resource, "", "", &object)).await {
        Ok(_) | Err(Error::AlreadyExists { .. }) => {}
        Err(error) => return Err(error),
    }
    let status = json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": "kubernetes"},
    "status": {"conditions": [{
        "type": "Ready",
        "status": "True",
        "message": "Kubernetes default Service CIDR is ready",
        "lastTransitionTime": handle::now(),
    }]}});
    let mut ready = Request::own(Verb::Patch, resource, "", "kubernetes", &status);
    ready.subresource = "status".to_owned();
    ready.content_type = "application/apply-patch+yaml".to_owned();
    ready.options.field_manager = "kubernetes-service-cidr-controller".to_owned();
    handle::run(state, &ready).await.map(drop)
}

/// Claims what Services hold without a claim, and releases what was unused the last time as well. Answers
/// what is unused now.
async fn repair(state: &State, before: &HashMap<Holding, Owner>) -> Result<HashMap<Holding, Owner>, Error> {
    state.caches.fresh().await?;
    let mut claimed = claimed(state).await?;
    for service in state.caches.of("", "services").await?.list("") {
        let service = service.value();
        let owner = Owner::of(&service);
        for holding in holdings::of(&super::read(&service)?) {
            match claimed.remove(&holding) {
                None if holding.take(&state.store, &owner).await? => {
                    info!(?holding, service = ?owner, "claimed what a service holds");
                }
                Some(other) if other != owner => {
                    warn!(?holding, service = ?owner, ?other, "a service holds another's")
                }
                _ => {}
            }
        }
    }
    for (holding, owner) in claimed.iter().filter(|(holding, owner)| before.get(holding) == Some(owner)) {
        info!(?holding, service = ?owner, "releasing what no service holds");
        holding.release(&state.store, owner).await;
    }
    Ok(claimed)
}

/// Who holds what, as the store has it.
async fn claimed(state: &State) -> Result<HashMap<Holding, Owner>, Error> {
    let mut claimed = HashMap::new();
    for object in state.caches.of("networking.k8s.io", "ipaddresses").await?.list("") {
        let object = object.value();
        let parent = &object["spec"]["parentRef"];
        let text = |field: &str| parent[field].as_str().unwrap_or_default().to_owned();
        let address = object["metadata"]["name"].as_str().and_then(|name| name.parse().ok());
        if let Some(address) = address.filter(|_| text("resource") == "services" && text("group").is_empty())
        {
            claimed.insert(
                Holding::Address(address),
                Owner { namespace: text("namespace"), name: text("name") },
            );
        }
    }
    let prefix = ports_prefix(&state.store);
    for port in state.store.kv.keys(&prefix).await? {
        let Some(record) = state.store.kv.get(&format!("{prefix}{port}")).await? else { continue };
        let owner = String::from_utf8_lossy(&record.value).into_owned();
        if let (Ok(port), Some((namespace, name))) = (port.parse(), owner.split_once('/')) {
            claimed.insert(
                Holding::Port(port),
                Owner { namespace: namespace.to_owned(), name: name.to_owned() },
            );
        }
    }
    Ok(claimed)
}
