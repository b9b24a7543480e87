//! Groups of identical machines, which the node autoscaler resizes. The counterpart is cluster-autoscaler's NodeGroup.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;

use crate::error::Result;

/// Marks a Node that is being drained for removal.
pub const TO_BE_DELETED_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

/// A provider's node groups. A change returns once the target size shows it; the machines follow.
#[tonic::async_trait]
pub trait NodeGroups: Send + Sync {
    /// All groups, as they are now.
    async fn list(&self) -> Result<Vec<Group>>;

    /// The group of a node, if it has one.
    async fn group_of(&self, node: &NodeRef) -> Result<Option<Group>>;

    /// How many machines the group is meant to have.
    async fn target_size(&self, group: &str) -> Result<usize>;

    /// The machines of a group.
    async fn members(&self, group: &str) -> Result<Vec<Member>>;

    /// Asks for `count` more machines.
    async fn increase(&self, group: &str, count: usize) -> Result<()>;

    /// Gives up `count` machines that were asked for and do not exist.
    async fn decrease(&self, group: &str, count: usize) -> Result<()>;

    /// Destroys these machines and lowers the target size.
    async fn delete(&self, group: &str, nodes: &[NodeRef]) -> Result<()>;

    /// What a new Node would look like, if the provider can tell.
    async fn template(&self, group: &str) -> Result<Option<Node>>;

    /// The group's own options.
    async fn options(&self, _group: &str, defaults: Options) -> Result<Options> {
        Ok(defaults)
    }
}

/// A node group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group's name.
    pub id: String,
    /// The minimum size for scale-down.
    pub min: usize,
    /// The maximum size for scale-up.
    pub max: usize,
}

/// A machine of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The `spec.providerID` of the machine's Node.
    pub provider_id: String,
    /// The machine's lifecycle state.
    pub state: State,
}

/// The stage of a machine's life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The machine is being created.
    Creating,
    /// Creating the machine failed for this reason.
    Failed(String),
    /// The machine exists.
    Running,
    /// The machine is being destroyed.
    Deleting,
}

/// The fields of a Node that are sent to a provider.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRef {
    /// The Node's `spec.providerID`; empty if it has none.
    pub provider_id: String,
    /// The Node's name; the provider ID for a machine that never registered.
    pub name: String,
    /// The Node's labels.
    pub labels: BTreeMap<String, String>,
    /// The Node's annotations.
    pub annotations: BTreeMap<String, String>,
}

impl From<&Node> for NodeRef {
    fn from(node: &Node) -> Self {
        Self {
            provider_id: crate::instances::provider_id(node).to_owned(),
            name: node.metadata.name.clone().unwrap_or_default(),
            labels: node.metadata.labels.clone().unwrap_or_default(),
            annotations: node.metadata.annotations.clone().unwrap_or_default(),
        }
    }
}

/// The autoscaler's settings that a provider may set for each group.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Options {
    /// A node is under-used below this share of its CPU and memory.
    pub utilization_threshold: f64,
    /// A node with GPUs or other extended resources is under-used below this share of them.
    pub gpu_utilization_threshold: f64,
    /// How long a ready node must be unneeded before it is removed.
    pub unneeded_time: Duration,
    /// How long an unready node must be unneeded before it is removed.
    pub unready_time: Duration,
    /// How long a machine may take to become a ready node.
    pub provision_time: Duration,
    /// Whether DaemonSet pods are left out of the utilization.
    pub ignores_daemon_sets: bool,
}
