//! What controllers read from a node.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition};

use crate::taints;

pub(crate) fn conditions(node: &Node) -> &[NodeCondition] {
    node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// Whether the node is ready; `None` before its first report.
pub(crate) fn readiness(node: &Node) -> Option<bool> {
    conditions(node).iter().find(|condition| condition.type_ == "Ready").map(|ready| ready.status == "True")
}

pub(crate) fn is_ready(node: &Node) -> bool {
    readiness(node) == Some(true)
}

/// When the node last became ready; `None` while it is not.
pub(crate) fn ready_since(node: &Node) -> Option<Timestamp> {
    let ready = conditions(node).iter().find(|one| one.type_ == "Ready" && one.status == "True")?;
    Some(ready.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0))
}

/// Whether an administrator has declared that the node is shut down (KEP-2268).
pub(crate) fn has_out_of_service_taint(node: &Node) -> bool {
    taints::of(node).iter().any(|taint| taint.key == taints::OUT_OF_SERVICE)
}
