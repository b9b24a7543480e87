//! `Cluster` as release 0.4.0 has it, and the released functions that work on a cluster.

use anyhow::Result;
use client::Client;
use serde::{Deserialize, Serialize};

use super::config::Config;
use crate::cluster::record::ClusterRecord;
use crate::config::ClusterConfig;
use crate::machine::Machine;

/// The cluster record: configuration, control planes, witnesses, CA bundle and generation of defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    pub config: Config,
    pub control_planes: Vec<Machine>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<Machine>,
    pub ca: String,
    #[serde(default)]
    pub defaults: u32,
}

impl Cluster {
    pub(super) fn view(record: ClusterRecord) -> Self {
        Self {
            config: Config::view(record.config),
            control_planes: record.control_planes,
            witnesses: record.witnesses,
            ca: record.ca,
            defaults: record.defaults,
        }
    }

    /// Completes the view with the fields of `stored` that it lacks.
    pub(super) fn over(self, stored: ClusterRecord) -> ClusterRecord {
        ClusterRecord {
            config: self.config.over(stored.config),
            control_planes: self.control_planes,
            witnesses: self.witnesses,
            ca: self.ca,
            defaults: self.defaults,
            raise: stored.raise,
        }
    }
}

/// Applies the objects that every Windlass cluster has. Idempotent.
pub async fn apply_manifests(client: &Client, config: &Config) -> Result<()> {
    crate::cluster::apply_builtins(client, &config.clone().over(ClusterConfig::default())).await
}

/// Fails unless the machine's node is Ready or, where that waits for the user's CNI plugin, registered. Labels a
/// control plane as such, which its kubelet may not.
pub async fn ensure_ready(client: &Client, machine: &Machine, config: &Config) -> Result<()> {
    crate::cluster::ensure_node_ready(client, machine, &config.clone().over(ClusterConfig::default())).await
}

/// Fails if the change from `before` to `after` reserves a name or address for which a worker has a serving certificate.
pub async fn ensure_reservable(client: &Client, before: &Cluster, after: &Cluster) -> Result<()> {
    let [before, after] = [before, after].map(|view| view.clone().over(ClusterRecord::default()));
    crate::agent::certs::check_reservable(client, &before, &after).await
}
