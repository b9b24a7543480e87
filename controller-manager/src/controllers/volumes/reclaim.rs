//! Whether a released volume's reclaim policy can be carried out. The binder itself erases nothing.

use client::Object;
use k8s_openapi::api::core::v1::PersistentVolume;

use super::plan::{PROVISIONED_BY, reclaim_policy};
use crate::annotations;

/// The reason and message of the event for a volume that no provisioner will reclaim.
pub(super) fn failure(volume: &PersistentVolume) -> Option<(&'static str, String)> {
    let has_deleter = volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some())
        || annotations::get(volume, "pv.kubernetes.io/migrated-to").is_some()
        || annotations::get(volume, PROVISIONED_BY).is_some_and(|name| !name.starts_with("kubernetes.io/"));
    match reclaim_policy(volume) {
        "Recycle" => Some(("VolumeFailedRecycle", "No recycler plugin found for the volume!".to_owned())),
        "Delete" if !has_deleter => {
            let (name, why) = (volume.name(), "no deletable volume plugin matched");
            Some((
                "VolumeFailedDelete",
                format!("error getting deleter volume plugin for volume {name:?}: {why}"),
            ))
        }
        _ => None,
    }
}

/// The `status.reason` of a volume that enters `phase`. The kubelet erases no data for a built-in volume that was never
/// bound, such as one that an administrator has recreated with the UID of a deleted claim.
pub(super) fn reason(volume: &PersistentVolume, phase: &str) -> Option<&'static str> {
    let before = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let is_built_in = super::local::volume::node(volume).is_some();
    (is_built_in && phase == "Released" && before != Some("Bound")).then_some("NeverBound")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_built_in_volume_that_is_released_without_a_binding_says_so() {
        for (provisioner, before, phase, expected) in [
            ("windlass.dev/local", "Pending", "Released", Some("NeverBound")),
            ("windlass.dev/local", "Bound", "Released", None),
            ("windlass.dev/local", "Released", "Available", None),
            ("example.com/disks", "Pending", "Released", None),
        ] {
            let annotations = json!({PROVISIONED_BY: provisioner, "local.windlass.dev/node": "n1"});
            let volume = json!({"metadata": {"annotations": annotations}, "status": {"phase": before}});
            assert_eq!(reason(&serde_json::from_value(volume).unwrap(), phase), expected);
        }
    }

    #[test]
    fn a_policy_that_nobody_carries_out_is_a_failure() {
        for (policy, source, annotations, reason) in [
            ("Retain", "hostPath", json!({}), None),
            ("Delete", "csi", json!({}), None),
            ("Delete", "local", json!({PROVISIONED_BY: "example.com/disks"}), None),
            (
                "Delete",
                "hostPath",
                json!({PROVISIONED_BY: "kubernetes.io/host-path"}),
                Some("VolumeFailedDelete"),
            ),
            ("Delete", "nfs", json!({}), Some("VolumeFailedDelete")),
            ("Recycle", "nfs", json!({}), Some("VolumeFailedRecycle")),
        ] {
            let volume = json!({
                "metadata": {"annotations": annotations},
                "spec": {"persistentVolumeReclaimPolicy": policy, source: {}},
            });
            let found = failure(&serde_json::from_value(volume.clone()).unwrap());
            assert_eq!(found.map(|(reason, _)| reason), reason, "{volume}");
        }
    }
}
