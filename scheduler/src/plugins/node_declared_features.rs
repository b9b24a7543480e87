//! The NodeDeclaredFeatures plugin.

use crate::cache::Cluster;
use crate::framework::{CycleState, Plugin, Status};
use crate::node::PodInfo;

/// Keeps a pod off nodes whose kubelet does not declare a feature that the pod uses.
pub(crate) struct NodeDeclaredFeatures;

impl Plugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }

    fn is_local(&self) -> bool {
        true
    }

    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, _cluster: &'a Cluster) -> Result<CycleState<'a>, String> {
        let required = pod.signature().required_features;
        if required.is_empty() {
            return Ok(CycleState::default());
        }
        Ok(CycleState::filter(move |node| {
            if required.is_subset(node.properties.features) {
                Status::Success
            } else {
                Status::unresolvable("node(s) didn't match Pod's required features")
            }
        }))
    }
}
