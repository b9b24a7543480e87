//! The service `kubernetes`: its endpoints are the API servers that run.
//!
//! Each server keeps a short-lived key with its address in the store, and writes down whose keys are there.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use serde_json::{Value, json};
use tracing::warn;

use super::{builtin, ensure};
use crate::error::Error;
use crate::handle;
use crate::request::{Request, Verb};
use crate::state::State;
use crate::storage::Outcome;

/// A server that stopped is an endpoint for this long at most.
const LIFE: Duration = Duration::from_secs(15);
const EVERY: Duration = Duration::from_secs(5);
const NAME: &str = "kubernetes";

/// Keeps the endpoints up to date until the server ends.
pub(super) async fn keep(state: Arc<State>) {
    loop {
        tokio::time::sleep(EVERY).await;
        refresh(&state).await;
    }
}

/// The same once. A server whose address nobody may publish (loopback, say) serves all the same.
pub(super) async fn refresh(state: &Arc<State>) {
    let is_withdrawn = state.is_withdrawn.lock().await;
    if !*is_withdrawn && let Err(why) = publish(state).await {
        warn!(%why, "cannot publish this server's address");
    }
}

/// Says that this server runs, and writes down who else does.
async fn publish(state: &Arc<State>) -> Result<(), Error> {
    ensure(state, builtin("", "v1", "services"), &service(state)).await?;
    announce(state).await?;
    write_endpoints(state).await
}

async fn write_endpoints(state: &Arc<State>) -> Result<(), Error> {
    let prefix = format!("{}/masterleases/", state.store.prefix);
    let mut addresses: Vec<String> = state.store.kv.keys(&prefix).await?;
    if addresses.is_empty() {
        // The last one to go stays: it is the likeliest to come back.
        return Ok(());
    }
    addresses.sort();
    let port = state.settings.serving.secure_port;
    let targets: Vec<_> = addresses.iter().map(|address| json!({"ip": address})).collect();
    let ports = json!([{"name": "https", "port": port, "protocol": "TCP"}]);
    let endpoints = json!({
        "metadata": {"name": NAME, "namespace": "default", "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
        "subsets": [{"addresses": targets, "ports": ports}],
    });
    put(state, "", "endpoints", "subsets", &endpoints).await?;
    let ready: Vec<_> = addresses
        .iter()
        .map(|address| json!({"addresses": [address], "conditions": {"ready": true}}))
        .collect();
    let family = if state.address.is_ipv4() { "IPv4" } else { "IPv6" };
    let slice = json!({
        "metadata": {"name": NAME, "namespace": "default", "labels": {"kubernetes.io/service-name": NAME}},
        "addressType": family, "endpoints": ready, "ports": ports,
    });
    put(state, "discovery.k8s.io", "endpointslices", "endpoints", &slice).await
}

/// Removes this server from the endpoints, so that nobody is sent to it any more.
pub(crate) async fn withdraw(state: &Arc<State>) {
    *state.is_withdrawn.lock().await = true;
    let key = key(state);
    if let Ok(Some(record)) = state.store.kv.get(&key).await {
        let _ = state.store.kv.delete(&key, record.mod_revision).await;
        // Failing that, the others notice.
        let _ = write_endpoints(state).await;
    }
}

fn key(state: &State) -> String {
    format!("{}/masterleases/{}", state.store.prefix, state.address)
}

async fn announce(state: &Arc<State>) -> Result<(), Error> {
    let key = key(state);
    let lease = state.store.kv.lease(LIFE).await?;
    let mut known = state.store.kv.get(&key).await?.map_or(0, |record| record.mod_revision);
    let text =
        json!({"kind": "Endpoints", "apiVersion": "v1", "subsets": [{"addresses": [{"ip": state.address}]}]})
            .to_string();
    loop {
        match state.store.kv.put(&key, text.clone().into(), known, lease).await? {
            Outcome::Written(_) => return Ok(()),
            Outcome::Differs(now) => known = now.map_or(0, |record| record.mod_revision),
        }
    }
}

/// Creates the object, or changes it if the list `field` is not as it should be.
async fn put(
    state: &Arc<State>,
    group: &str,
    plural: &str,
    field: &str,
    wanted: &Value,
) -> Result<(), Error> {
    let resource = builtin(group, "v1", plural);
    let Some(known) = state.caches.cache(resource).await?.get("default", NAME) else {
        return ensure(state, resource, wanted).await;
    };
    let mut object = known.value();
    if object[field] == wanted[field] {
        return Ok(());
    }
    object[field] = wanted[field].clone();
    match handle::run(state, &Request::own(Verb::Update, resource, "default", NAME, &object)).await {
        Ok(_) | Err(Error::Conflict { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

fn service(state: &State) -> Value {
    let port = state.settings.serving.secure_port;
    json!({
        "metadata": {"name": NAME, "namespace": "default", "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {
            "type": "ClusterIP", "clusterIP": first(&state.settings.cluster.service_cluster_ip_range[0]), "sessionAffinity": "None",
            "ipFamilyPolicy": "SingleStack",
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
        },
    })
}

/// The first address of the range that services may have.
fn first(range: &IpNet) -> IpAddr {
    match range {
        IpNet::V4(range) => IpAddr::V4((u32::from(range.network()) + 1).into()),
        IpNet::V6(range) => IpAddr::V6((u128::from(range.network()) + 1).into()),
    }
}
