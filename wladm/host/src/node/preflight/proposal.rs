//! The paths, addresses and host names that a user has typed, checked against a host and its network.
//!
//! A value that the host already runs with is not checked, so that it blocks no upgrade and no other edit.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{Findings, addresses, directories, names, other_cluster, restic};
use crate::config::{ClusterConfig, Component};
use crate::node::data_links;
use crate::node::host::Host;
use crate::node::settings::HostSettings;

/// What a host is to run with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Proposal {
    pub name: String,
    /// Empty if they are to be detected.
    pub addresses: Vec<IpAddr>,
    /// True for a witness too.
    pub control_plane: bool,
    pub settings: HostSettings,
    pub config: ClusterConfig,
    /// The cluster's configuration until now; `None` for a new cluster.
    pub running: Option<ClusterConfig>,
    /// The names of all hosts; empty if they are unknown.
    pub hosts: Vec<String>,
}

impl Proposal {
    pub fn of(host: &Host, running: Option<&ClusterConfig>) -> Self {
        Self {
            name: host.machine.name.clone(),
            addresses: host.addresses().collect(),
            control_plane: host.machine.control_plane,
            settings: host.settings.clone(),
            config: host.cluster.config.clone(),
            running: running.cloned(),
            hosts: Vec::new(),
        }
    }

    /// Checks the proposal on this host, and changes nothing. Blocks for a few seconds at most.
    pub fn examine(&self) -> Result<Findings> {
        let root = Path::new("/");
        let installed = Host::find(root)?;
        let running = self.running.clone().or_else(|| Some(installed.as_ref()?.cluster.config.clone()));
        let proposal = Self { running, ..self.clone() };

        let mut parts = Vec::new();
        if installed.is_none() {
            let first = data_links::inherited(self.settings.data_dir.clone());
            parts.push(other_cluster::examine(root, self));
            parts.push(data_links::problems(root, first.as_deref()).into());
        }

        parts.push(directories::examine(root, &proposal, installed.as_ref()));
        parts.push(addresses::examine(&proposal, installed.as_ref())?);
        parts.push(names::examine(&proposal));
        parts.push(restic::examine(&proposal, restic::ensure_installed));
        Ok(parts.into_iter().collect())
    }

    pub(super) fn has_api_server(&self) -> bool {
        self.control_plane && !self.settings.witness
    }

    /// Whether a host of this role may run `component`.
    pub(super) fn runs(&self, component: Component) -> bool {
        match component {
            Component::Store => self.control_plane,
            Component::Kubelet | Component::Proxy | Component::Ingress => !self.settings.witness,
            _ => self.has_api_server(),
        }
    }

    /// Whether `value` differs from that of the running cluster.
    pub(super) fn changes<'a, T: PartialEq>(&'a self, value: impl Fn(&'a ClusterConfig) -> T) -> bool {
        self.running.as_ref().is_none_or(|running| value(running) != value(&self.config))
    }

    /// The first control plane of a new cluster with these fields.
    #[cfg(test)]
    pub(super) fn example(fields: &str) -> Self {
        let config = serde_yaml::from_str(&format!("{{{fields}}}")).unwrap();
        Self { config, ..Self::of(&Host::example(Path::new("/nonexistent")), None) }
    }
}
