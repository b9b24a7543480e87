//! The machines behind Nodes. Upstream: `cloudprovider.InstancesV2`.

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
    /// The Node's machine exists.
    Found(Instance),
    /// The Node's machine belonged to the provider and no longer exists.
    Gone,
    /// The Node does not belong to the provider.
    Foreign,
}

/// A machine. Empty fields are unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Instance {
    /// The Node's `spec.providerID`, as `PROVIDER://ID`.
    pub provider_id: String,
    /// The addresses for the Node's status.
    pub addresses: Vec<NodeAddress>,
    /// The machine's size or model.
    pub instance_type: String,
    /// The value of the Node's region label.
    pub region: String,
    /// The value of the Node's zone label.
    pub zone: String,
    /// Whether the machine is powered off.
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
