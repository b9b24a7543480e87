//! Synchronizes a control plane's keys with the Secret `windlass-keys`. The later generation wins, so a store that went
//! back in time does not bring back a CA that was dropped.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use client::{Client, ListOptions, RawKind, Target};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Secret;
use tokio::sync::Notify;
use tracing::info;
use wladm_host::cluster::{NAMESPACE, shared_keys};
use wladm_host::machine::PKI;
use wladm_host::node::host::Host;
use wladm_host::node::store_user;
use wladm_host::pki::keys::Keys;

use super::api_servers;

/// Timeout for getting the keys from another control plane.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Watches the Secret until the watch ends, and notifies `new_keys` when a file has changed.
pub(super) async fn run(client: Client, host: Host, new_keys: Arc<Notify>) -> Result<()> {
    let Err(error) = watch(&client, &host, &new_keys).await else { return Ok(()) };
    // If this host joined during a rotation, its own API server may lack the key that decrypts the Secret.
    // It responds 503 if it cannot decrypt the revocation list either.
    if matches!(error.downcast_ref().and_then(client::Error::code), Some(500 | 503)) {
        for peer in host.cluster.control_planes.iter().filter(|one| **one != host.machine) {
            let client = api_servers::client(&host, peer)?;
            if let Ok(Ok(_)) = tokio::time::timeout(PEER_TIMEOUT, reconcile(&client, &host)).await {
                new_keys.notify_one();
                break;
            }
        }
    }
    Err(error)
}

async fn watch(client: &Client, host: &Host, new_keys: &Notify) -> Result<()> {
    let options =
        ListOptions { fields: format!("metadata.name={}", shared_keys::NAME), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<Secret>().in_namespace(NAMESPACE), &options).await?;
    loop {
        if reconcile(client, host).await? {
            new_keys.notify_one();
        }
        loop {
            match events.next().await.transpose()? {
                None => return Ok(()),
                Some(event) if event.kind == RawKind::Bookmark => {}
                Some(_) => break,
            }
        }
    }
}

async fn reconcile(client: &Client, host: &Host) -> Result<bool> {
    // Keys that cannot be read are replaced by the stored ones.
    if let Ok(own) = host.keys() {
        shared_keys::store_if_newer(client, &own).await?;
    }
    let (stored, _) = shared_keys::share_bundle(client, &Keys::read_sealing_keys(&host.path(PKI))?).await?;
    let (generation, host) = (stored.generation(), host.clone());
    // The balancer shares this thread, and must not wait for the disk.
    let write = move || {
        let changed = stored.write_rotated(&host.path(PKI))?;
        // Before the new keys can be reported as installed.
        store_user::refresh(&host).map(|()| changed)
    };
    let changed = tokio::task::spawn_blocking(write).await??;
    if changed {
        info!(generation, "installed the cluster's keys");
    }
    Ok(changed)
}
