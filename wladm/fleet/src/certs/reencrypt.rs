//! What a rotation of the Secrets encryption key needs of the API servers: to load each step, and to rewrite all
//! Secrets.

use anyhow::{Context, Result, ensure};
use client::{Client, ListOptions, Object, PatchKind, Target};
use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::Secret;
use serde_json::json;
use sha2::{Digest, Sha256};
use wladm_agent::certs::api_servers;
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::config::{BuiltIn, Component};
use wladm_host::node::host::Host;
use wladm_host::pki::keys::{ENCRYPTION, Keys};
use wladm_host::progress::Progress;

const METRIC: &str = "apiserver_encryption_config_controller_last_config_info";
const PAGE_SIZE: i64 = 100;
const MAX_CONCURRENT_WRITES: usize = 16;

/// Fails unless the API servers use wladm's encryption key.
pub(super) fn ensure_managed(cluster: &ClusterRecord) -> Result<()> {
    ensure!(cluster.config.has(BuiltIn::SecretsEncryption), "the configuration disables secrets-encryption");
    ensure!(
        cluster.config.extra_flag(Component::Apiserver, "encryption-provider-config").is_none(),
        "extraFlags names an --encryption-provider-config of your own: rotate the keys in that file"
    );
    Ok(())
}

/// The control planes whose API server does not use the encryption keys of `keys`, each with the reason.
pub(super) async fn behind(
    host: &Host,
    keys: &Keys,
    cluster: &ClusterRecord,
) -> Result<Vec<(String, &'static str)>> {
    let (hash, mut behind) = (wladm_host::text::hex(&Sha256::digest(keys.file(ENCRYPTION)?)), Vec::new());
    for machine in &cluster.control_planes {
        let why = match api_servers::metric(host, machine, METRIC).await {
            Ok(Some(series)) if series.contains(&hash) => continue,
            Ok(Some(_)) => "has an API server with another encryption.yaml than the cluster's",
            Ok(None) => "has an API server that does not reload its encryption keys: upgrade that host",
            Err(_) => "has an API server that does not respond",
        };
        behind.push((machine.name.clone(), why));
    }
    Ok(behind)
}

/// Sends an empty patch for every Secret. An API server rewrites those that an older key encrypts, and no other.
pub(super) async fn rewrite_secrets(client: &Client, progress: &mut Progress) -> Result<()> {
    // All names first: a continue token may expire during the writes.
    let (mut names, mut options) = (Vec::new(), ListOptions { limit: PAGE_SIZE, ..ListOptions::default() });
    loop {
        let list = async { Ok(client.list(&Target::of::<Secret>(), &options).await?) };
        let page = progress.step("Listing the Secrets", list).await?;
        for json in &page.items {
            names.push(client::decode::<Secret>(json)?.key());
        }
        if page.continue_token.is_empty() {
            break;
        }
        options.continue_token = page.continue_token;
    }
    let rewrite = async |key| match client.api::<Secret>().patch(key, PatchKind::Merge, &json!({})).await {
        Err(error) if error.is_not_found() => Ok(()),
        patched => patched
            .map(drop)
            .with_context(|| format!("cannot rewrite the Secret {key}, so the old key stays")),
    };
    let text = format!("Re-encrypting {} Secrets", names.len());
    for batch in names.chunks(MAX_CONCURRENT_WRITES) {
        progress.step(&text, try_join_all(batch.iter().map(&rewrite))).await?;
    }
    Ok(())
}
