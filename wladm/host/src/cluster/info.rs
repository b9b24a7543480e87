//! The ConfigMap `kube-public/cluster-info`, in which add-ons find the API server. Upstream: kubeadm's `clusterinfo`.

use std::net::{IpAddr, SocketAddr};

use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use client::{Client, Key, ListOptions, RawKind, Target};
use futures_util::TryStreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;

use super::record::ClusterRecord;
use super::{MANAGED_BY, apply, apply_manifest, discovery, is_managed};
use crate::machine::API_PORT;

const NAMESPACE: &str = "kube-public";
const NAME: &str = "cluster-info";
const RBAC: &str = include_str!("../../../../deploy/manifests/cluster-info.yaml");

/// Creates or updates the ConfigMap, and keeps the bootstrap signer's entries. One that somebody else created is left
/// alone.
pub async fn publish(client: &Client, cluster: &ClusterRecord) -> Result<()> {
    let virtual_ip = cluster.config.virtual_ip.map(|address| SocketAddr::new(address, API_PORT));
    let Some(server) = virtual_ip.or(cluster.api_servers().first().copied()) else { return Ok(()) };
    let present = get(client).await?;
    match &present {
        Some(present) if !is_managed(&present.metadata) => return Ok(()),
        // Only with a new ConfigMap, so that an administrator can withdraw the permission.
        None if !cluster.config.is_hardened() => match apply_manifest(client, RBAC).await {
            Err(error)
                if error
                    .downcast_ref::<client::Error>()
                    .is_some_and(|error| matches!(error.code(), Some(400 | 403 | 422))) =>
            {
                tracing::warn!("anonymous clients cannot read cluster-info: {error:#}");
            }
            result => result?,
        },
        _ => {}
    }
    let entry = json!({
        "server": format!("https://{server}"),
        "certificate-authority-data": BASE64_STANDARD.encode(&cluster.ca),
    });
    let kubeconfig =
        json!({"apiVersion": "v1", "kind": "Config", "clusters": [{"name": "", "cluster": entry}]});
    let kubeconfig = serde_yaml::to_string(&kubeconfig)?;
    if present.and_then(|present| present.data?.remove("kubeconfig")).as_ref() == Some(&kubeconfig) {
        return Ok(());
    }
    let config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": NAMESPACE, "name": NAME, "labels": {MANAGED_BY: "wladm"}},
        "data": {"kubeconfig": kubeconfig},
    });
    apply(client, &config_map).await
}

/// Returns when the ConfigMap is missing, or its watch ends. Updates do not count: two agents with different records
/// would overwrite each other's without pause.
pub async fn until_deleted(client: &Client) -> Result<()> {
    let options = ListOptions { fields: format!("metadata.name={NAME}"), ..ListOptions::default() };
    let mut events = client.watch(&Target::of::<ConfigMap>().in_namespace(NAMESPACE), &options).await?;
    // It may have been deleted before the watch began.
    if get(client).await?.is_some() {
        while events.try_next().await?.is_some_and(|event| !matches!(event.kind, RawKind::Deleted)) {}
    }
    Ok(())
}

/// The ConfigMap's UID, as the API server at `address` shows it to anyone. It outlasts restores and CA rotations.
pub(crate) async fn public_uid(address: IpAddr) -> Option<String> {
    let client = discovery::unverified_client(address).await.ok()?;
    get(&client).await.ok()??.metadata.uid
}

async fn get(client: &Client) -> Result<Option<ConfigMap>> {
    Ok(client.api().get(&Key::new(NAMESPACE, NAME)).await?)
}
