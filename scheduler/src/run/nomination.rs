//! Writes of `status.nominatedNodeName` alone (KEP-5278). The field is a hint, so a failed write stops nothing.

use process::features::Feature;
use serde_json::json;
use tracing::warn;

use super::Scheduler;
use super::failure::patch_status;
use crate::groups::group_of;
use crate::node::PodInfo;

impl Scheduler {
    /// Tells autoscalers and the next leader where a pod will go once its volumes, devices or group are ready.
    /// Upstream: `NominatedNodeNameForExpectation`.
    pub(super) async fn publish_nomination(&self, pod: &PodInfo, node: &str) {
        if Feature::NominatedNodeNameForExpectation.is_enabled() && pod.nominated() != Some(node) {
            let _permit = self.calls.acquire().await;
            self.patch_nomination(pod, Some(node)).await;
        }
    }

    /// Clears the nominations that a preemptor outranks on its node, so that those pods look for another.
    /// Upstream: `clearNominatedNodeName`.
    pub(super) async fn clear_lower_nominations(&self, preemptor: &PodInfo, node: &str) {
        let nominees = self.shared.lock().cluster.view().node(node).map(|node| node.nominees().to_vec());
        let group = group_of(preemptor);
        for pod in nominees.unwrap_or_default() {
            if pod.priority < preemptor.priority && (group.is_none() || group_of(&pod) != group) {
                self.patch_nomination(&pod, None).await;
            }
        }
    }

    async fn patch_nomination(&self, pod: &PodInfo, node: Option<&str>) {
        let patch = json!({"metadata": {"uid": pod.uid}, "status": {"nominatedNodeName": node}});
        if let Err(error) = patch_status(self, pod, &patch).await
            && !error.is_not_found()
        {
            warn!(pod = %pod.key, %error, "cannot update the pod's nominated node");
        }
    }
}
