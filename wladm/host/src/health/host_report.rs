//! What an agent says of its host in a Node annotation, so that `wladm status` sees drift on other hosts. A worker
//! writes its own, so it leads only to warnings.

use std::time::Duration;

use anyhow::Result;
use client::{Client, Object, PatchKind};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::round::bounded;
use crate::cluster::witness;
use crate::node::host::Host;

const ANNOTATION: &str = "windlass.dev/host";
const MAX_BYTES: usize = 256;
/// How often a witness rereads its state. Only a change reaches the API.
const WITNESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostReport {
    /// The agent's version.
    pub release: String,
    /// Whether the services run with the cluster's configuration.
    pub configured: bool,
}

impl HostReport {
    pub fn read(node: &Node) -> Option<Self> {
        let text =
            node.metadata.annotations.as_ref()?.get(ANNOTATION).filter(|text| text.len() <= MAX_BYTES)?;
        serde_json::from_str(text).ok()
    }

    /// Updates the annotation of this host's `node`, if it differs.
    pub async fn publish(client: &Client, node: &Node) -> Result<()> {
        let report = Self::current()?;
        if Self::read(node).as_ref() != Some(&report) {
            let patch = json!({ "metadata": { "annotations": { ANNOTATION: json!(report).to_string() } } });
            bounded(client.api::<Node>().patch(&node.key(), PatchKind::Merge, &patch)).await?;
        }
        Ok(())
    }

    /// Keeps the report of the witness `name` up to date.
    pub async fn run_on_witness(client: Client, name: String) -> Result<()> {
        let mut published = String::new();
        loop {
            let report = serde_json::to_string(&Self::current()?)?;
            if report != published {
                witness::annotate(&client, &name, ANNOTATION, &report).await?;
                published = report;
            }
            tokio::time::sleep(WITNESS_INTERVAL).await;
        }
    }

    fn current() -> Result<Self> {
        // From the disk: the agent keeps the settings that it started with.
        Ok(Self { release: env!("CARGO_PKG_VERSION").to_owned(), configured: Host::open()?.is_converged()? })
    }
}
