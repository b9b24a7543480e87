//! The state of hosts and of their cluster, from which the plan is made.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use client::{ListOptions, Object};
use k8s_openapi::api::core::v1::Node;
use serde::{Deserialize, Serialize};

use super::labels::{self, NodeMetadata};
use crate::cluster::record::{self, Cluster};
use crate::config::{Component, Config};
use crate::node::settings::HostSettings;
use crate::node::{Host, release};
use crate::orders::action::Running;
use crate::orders::staging::Manifest;

/// Exists from the start of an `init` or `join` of `wladm apply` until it has succeeded.
pub(super) const INSTALLING: &str = "/etc/windlass/installing";

/// A host that has host state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Member {
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub control_plane: bool,
    /// False on the host of `wladm init`.
    pub joined: bool,
    /// The pins of the CAs that it trusts; none at the very start of `wladm init`.
    pub cas: Vec<String>,
    pub settings: HostSettings,
    /// Whether `init` or `join` has yet to succeed.
    pub is_unfinished: bool,
    /// Whether its services may lack its configuration or settings.
    pub is_stale: bool,
    pub release: ReleaseState,
}

/// How a host's binaries relate to those that are applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum ReleaseState {
    #[default]
    Same,
    /// Another build, an earlier version, or an interrupted upgrade.
    Other,
    Newer,
}

/// The cluster as a control plane sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ClusterView {
    pub config: Config,
    /// Also the control planes that have no Node.
    pub nodes: BTreeMap<String, NodeView>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NodeView {
    pub control_plane: bool,
    pub is_ready: bool,
    pub present: NodeMetadata,
    pub applied: NodeMetadata,
}

impl Member {
    /// Observes `host`, on which the wladm of `wanted` runs this.
    pub(super) fn of(host: &Host, wanted: &Manifest) -> Result<Self> {
        // An interrupted reset leaves a host without binaries.
        let release = match Running::of(host) {
            Ok(running) if running.version > release::version(env!("CARGO_PKG_VERSION")) => {
                ReleaseState::Newer
            }
            Ok(running) if running.manifest.runs_as(wanted) && !crate::releases::is_pending(host)? => {
                ReleaseState::Same
            }
            _ => ReleaseState::Other,
        };
        let has_kubelet = host.supervisor.observe()?.iter().any(|one| one.name == Component::Kubelet.name());
        let cas = process::tls::certificates(host.cluster.ca.as_bytes()).unwrap_or_default();
        Ok(Self {
            name: host.machine.name.clone(),
            addresses: host.addresses().collect(),
            control_plane: host.machine.control_plane,
            joined: host.joined,
            cas: cas.iter().map(|ca| crate::pki::pin(ca)).collect::<Result<_>>()?,
            settings: host.settings.clone(),
            is_unfinished: !has_kubelet || Path::new(INSTALLING).exists(),
            is_stale: !host.is_converged()?,
            release,
        })
    }
}

impl ClusterView {
    pub(super) async fn fetch(host: &Host) -> Result<Self> {
        let client = host.connect().await?;
        let (cluster, applied) =
            (Cluster::fetch(&client).await?, record::read_secret(&client, labels::APPLIED).await?);
        let mut nodes = BTreeMap::new();
        for node in client.api::<Node>().list("", &ListOptions::default()).await? {
            let view = NodeView {
                control_plane: false,
                is_ready: crate::cluster::is_ready(&node),
                present: NodeMetadata::of(&node),
                applied: NodeMetadata::applied(&applied, node.name())?,
            };
            nodes.insert(node.name().to_owned(), view);
        }
        for machine in cluster.control_planes {
            nodes.entry(machine.name).or_default().control_plane = true;
        }
        Ok(Self { config: cluster.config, nodes })
    }
}
