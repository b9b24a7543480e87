//! Writes the Node annotations by which control planes and agents reach each other.

use std::time::Duration;

use anyhow::Result;
use client::{Client, Key, PatchKind};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

const PATCH_TIMEOUT: Duration = Duration::from_secs(15);

/// Sets or removes an annotation of a Node.
pub(crate) async fn annotate(client: &Client, node: &str, name: &str, value: Option<String>) -> Result<()> {
    let (key, patch) = (Key::new("", node), json!({"metadata": {"annotations": {name: value}}}));
    tokio::time::timeout(PATCH_TIMEOUT, client.api::<Node>().patch(&key, PatchKind::Merge, &patch)).await??;
    Ok(())
}
