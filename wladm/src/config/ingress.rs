//! The `ingress` section of the cluster's configuration. See docs/network/ingress-configuration.md.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use crate::network::is_dns_name;

/// Every replica's address goes into every Ingress's status.
const MAX_NODES: usize = 64;

/// Where the built-in ingress runs, and at which addresses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct IngressConfig {
    /// The nodes that serve traffic; if empty, the control planes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes: BTreeSet<String>,
    /// If unset, that depends on the cluster's age and its `loadBalancerRange`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway_addresses: Option<GatewayAddresses>,
}

/// The ingress's `--gateway-addresses`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GatewayAddresses {
    Shared,
    Dedicated,
}

impl IngressConfig {
    pub(super) fn validate(&self) -> Result<()> {
        ensure!(self.nodes.len() <= MAX_NODES, "nodes may have at most {MAX_NODES} entries");
        for name in &self.nodes {
            ensure!(is_dns_name(name), "nodes: {name:?} is not a node name");
        }
        Ok(())
    }
}
