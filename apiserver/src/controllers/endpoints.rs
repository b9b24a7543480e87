//! The `kubernetes` Service and its endpoints (upstream's lease endpoint reconciler).
//!
//! Each API server keeps a leased key with its address in the store, and publishes the addresses of all such keys.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use serde_json::{Value, json};
use tracing::warn;

use super::{Loopback, builtin};
use crate::error::Error;
use crate::request::{Request, Verb};
use crate::storage::Outcome;

/// The TTL of a server's key: a crashed server stays an endpoint this long at most.
const LEASE_TTL: Duration = Duration::from_secs(15);
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);
const NAME: &str = "kubernetes";

/// Maintains this server's entry in the endpoints.
pub(crate) struct Reconciler {
    pub(crate) client: Loopback,
    /// The advertise address.
    pub(crate) address: SocketAddr,
    /// The Service gets the first IP of this range.
    pub(crate) service_range: IpNet,
    /// Whether the server has left the endpoints; held while they are written.
    pub(crate) is_withdrawn: tokio::sync::Mutex<bool>,
}

/// Reconciles the endpoints periodically until shutdown.
pub(super) async fn run(reconciler: Arc<Reconciler>) {
    loop {
        tokio::time::sleep(RECONCILE_INTERVAL).await;
        refresh(&reconciler).await;
    }
}

/// Reconciles the endpoints once. A failure is only logged: an invalid address (loopback, say) must not stop the
/// server.
pub(super) async fn refresh(reconciler: &Reconciler) {
    let is_withdrawn = reconciler.is_withdrawn.lock().await;
    if !*is_withdrawn && let Err(why) = publish(reconciler).await {
        warn!(error = %why, "cannot update the endpoints of the kubernetes Service");
    }
}

/// Ensures the Service, renews this server's key, and writes the endpoints.
async fn publish(reconciler: &Reconciler) -> Result<(), Error> {
    reconciler.client.ensure(builtin("", "v1", "services"), &service(reconciler)).await?;
    renew_lease(reconciler).await?;
    write_endpoints(reconciler, addresses(reconciler).await?).await
}

async fn addresses(reconciler: &Reconciler) -> Result<Vec<String>, Error> {
    let prefix = format!("{}/masterleases/", reconciler.client.store.prefix);
    Ok(reconciler.client.store.kv.keys(&prefix).await?)
}

async fn write_endpoints(reconciler: &Reconciler, mut addresses: Vec<String>) -> Result<(), Error> {
    if addresses.is_empty() {
        // The last server stays listed: it is the likeliest to come back.
        return Ok(());
    }
    addresses.sort();
    let port = reconciler.address.port();
    let targets: Vec<_> = addresses.iter().map(|address| json!({"ip": address})).collect();
    let ports = json!([{"name": "https", "port": port, "protocol": "TCP"}]);
    let endpoints = json!({
        "metadata": {"name": NAME, "namespace": "default", "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
        "subsets": [{"addresses": targets, "ports": ports}],
    });
    create_or_update(reconciler, "", "endpoints", "subsets", &endpoints).await?;
    let ready: Vec<_> = addresses
        .iter()
        .map(|address| json!({"addresses": [address], "conditions": {"ready": true}}))
        .collect();
    let family = if reconciler.address.ip().is_ipv4() { "IPv4" } else { "IPv6" };
    let slice = json!({
        "metadata": {"name": NAME, "namespace": "default", "labels": {"kubernetes.io/service-name": NAME}},
        "addressType": family, "endpoints": ready, "ports": ports,
    });
    create_or_update(reconciler, "discovery.k8s.io", "endpointslices", "endpoints", &slice).await
}

/// Removes this server from the endpoints, so that nobody is sent to it any more. Returns whether the store lists
/// other servers.
pub(crate) async fn withdraw(reconciler: &Reconciler) -> bool {
    *reconciler.is_withdrawn.lock().await = true;
    let key = key(reconciler);
    let Ok(Some(record)) = reconciler.client.store.kv.get(&key).await else { return false };
    let _ = reconciler.client.store.kv.delete(&key, record.mod_revision).await;
    let others = addresses(reconciler).await.unwrap_or_default();
    let has_peers = !others.is_empty();
    // If this fails, the other servers remove the address.
    let _ = write_endpoints(reconciler, others).await;
    has_peers
}

fn key(reconciler: &Reconciler) -> String {
    format!("{}/masterleases/{}", reconciler.client.store.prefix, reconciler.address.ip())
}

async fn renew_lease(reconciler: &Reconciler) -> Result<(), Error> {
    let key = key(reconciler);
    let kv = &reconciler.client.store.kv;
    let record = kv.get(&key).await?;
    if let Some(record) = &record
        && kv.keep_alive(record.lease).await?
    {
        return Ok(());
    }
    let (lease, mut known) = (kv.grant(LEASE_TTL).await?, record.map_or(0, |record| record.mod_revision));
    let text =
        json!({"kind": "Endpoints", "apiVersion": "v1", "subsets": [{"addresses": [{"ip": reconciler.address.ip()}]}]})
            .to_string();
    loop {
        match kv.put(&key, text.clone().into(), known, lease).await? {
            Outcome::Written(_) => return Ok(()),
            Outcome::Differs(now) => known = now.map_or(0, |record| record.mod_revision),
        }
    }
}

/// Creates the object, or changes it if the list `field` is not as it should be.
async fn create_or_update(
    reconciler: &Reconciler,
    group: &str,
    plural: &str,
    field: &str,
    wanted: &Value,
) -> Result<(), Error> {
    let resource = builtin(group, "v1", plural);
    let Some(known) = reconciler.client.caches.cache(resource).await?.get("default", NAME) else {
        return reconciler.client.ensure(resource, wanted).await;
    };
    let mut object = known.value();
    if object[field] == wanted[field] {
        return Ok(());
    }
    object[field] = wanted[field].clone();
    match reconciler.client.send(&Request::loopback(Verb::Update, resource, "default", NAME, &object)).await {
        Ok(_) | Err(Error::Conflict { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

fn service(reconciler: &Reconciler) -> Value {
    let port = reconciler.address.port();
    json!({
        "metadata": {"name": NAME, "namespace": "default", "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {
            "type": "ClusterIP", "clusterIP": first_ip(&reconciler.service_range), "sessionAffinity": "None",
            "ipFamilyPolicy": "SingleStack",
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
        },
    })
}

/// The first usable IP of a range.
fn first_ip(range: &IpNet) -> IpAddr {
    match range {
        IpNet::V4(range) => IpAddr::V4((u32::from(range.network()) + 1).into()),
        IpNet::V6(range) => IpAddr::V6((u128::from(range.network()) + 1).into()),
    }
}
