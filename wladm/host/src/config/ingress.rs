//! The `ingress` section of the cluster's configuration. See docs/network/ingress-configuration.md.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use crate::network::is_dns_name;

/// Every replica's address goes into every Ingress's status.
const MAX_NODES: usize = 64;
const MAX_ALIASES: usize = 16;
const MAX_ALIAS_LABELS: usize = 16;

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
    /// Whether NetworkPolicies see the ingress as a pod. If unset, they do in a new cluster, and with aliases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_policy_identity: Option<bool>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub network_policy_aliases: Vec<PolicyAlias>,
}

/// A pod that the ingress counts as for NetworkPolicies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PolicyAlias {
    pub namespace: String,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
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
        let aliases = &self.network_policy_aliases;
        ensure!(
            aliases.is_empty() || self.network_policy_identity != Some(false),
            "networkPolicyAliases has no effect with networkPolicyIdentity: false"
        );
        ensure!(
            aliases.len() <= MAX_ALIASES
                && aliases.iter().all(|alias| alias.labels.len() <= MAX_ALIAS_LABELS),
            "networkPolicyAliases may have at most {MAX_ALIASES} entries of {MAX_ALIAS_LABELS} labels"
        );
        for PolicyAlias { namespace, labels } in aliases {
            ensure!(
                is_dns_name(namespace) && !namespace.contains('.'),
                "networkPolicyAliases: {namespace:?} is not the name of a namespace"
            );
            for (key, value) in labels {
                let selector = api::selector::Labels::parse(&format!("{key}={value}"));
                ensure!(
                    selector.is_ok_and(|selector| selector.matches(labels)),
                    "networkPolicyAliases: {key:?}: {value:?} is not a valid label"
                );
            }
        }
        Ok(())
    }

    /// `None` if the configuration leaves it to the cluster's age.
    pub(crate) fn wants_policy_identity(&self) -> Option<bool> {
        self.network_policy_identity.or((!self.network_policy_aliases.is_empty()).then_some(true))
    }
}
