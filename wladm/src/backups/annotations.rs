//! Writes the Node annotations of backups: the schedules' reports, and invitations to transfer a volume.

use std::time::Duration;

use anyhow::Result;
use client::{Client, Key, PatchKind};
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::health::backups::{Report, Series, annotation};
use crate::node::host::Host;

const PATCH_TIMEOUT: Duration = Duration::from_secs(15);

/// Stores the report of `host`, or removes it.
pub(crate) async fn publish(
    client: &Client,
    host: &Host,
    series: Series,
    report: Option<&Report>,
) -> Result<()> {
    annotate(client, &host.machine.name, &annotation(series), report.map(serde_json::to_string).transpose()?)
        .await
}

/// Sets or removes an annotation of a Node.
pub(crate) async fn annotate(client: &Client, node: &str, name: &str, value: Option<String>) -> Result<()> {
    let (key, patch) = (Key::new("", node), json!({"metadata": {"annotations": {name: value}}}));
    tokio::time::timeout(PATCH_TIMEOUT, client.api::<Node>().patch(&key, PatchKind::Merge, &patch)).await??;
    Ok(())
}
