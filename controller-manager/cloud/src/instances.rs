//! The machines behind Nodes.

use k8s_openapi::api::core::v1::{Node, NodeAddress};

use crate::error::Result;

/// Keeps pods off a Node until its provider has described it.
pub const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";

/// A provider's machines.
#[tonic::async_trait]
pub trait Instances: Send + Sync {
    /// The machine of a Node, by `provider_id` unless that is empty. Never served from a cache.
    async fn get(&self, node_name: &str, provider_id: &str) -> Result<Lookup>;
}

/// What a provider knows of a Node.
#[derive(Clone, Debug, PartialEq)]
pub enum Lookup {
    /// Its machine exists.
    Found(Instance),
    /// Its machine was the provider's, and no longer exists.
    Gone,
    /// It is not the provider's.
    Foreign,
}

/// A machine. Empty fields are unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Instance {
    /// As `PROVIDER://ID`.
    pub provider_id: String,
    /// For the Node's status.
    pub addresses: Vec<NodeAddress>,
    /// Its size or model.
    pub instance_type: String,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// Whether it is powered off.
    pub is_shut_down: bool,
}

impl Instance {
    /// The well-known labels of its Node.
    pub fn labels(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let all = [
            ("node.kubernetes.io/instance-type", self.instance_type.as_str()),
            ("topology.kubernetes.io/region", self.region.as_str()),
            ("topology.kubernetes.io/zone", self.zone.as_str()),
        ];
        all.into_iter().filter(|(_, value)| !value.is_empty())
    }
}

/// A Node's provider ID; empty if it has none.
pub fn provider_id(node: &Node) -> &str {
    node.spec.as_ref().and_then(|spec| spec.provider_id.as_deref()).unwrap_or_default()
}
