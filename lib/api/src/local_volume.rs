//! What the components record on the objects of the built-in provisioner. Hosts of different releases must agree on it.

use std::fmt;

use k8s_openapi::api::core::v1::PersistentVolume;

/// The provisioner's name in a StorageClass.
pub const PROVISIONER: &str = "windlass.dev/local";
/// Keeps a PersistentVolume until its data is removed.
pub const FINALIZER: &str = "windlass.dev/local-volume";
/// The annotation of a PersistentVolume that names the node with its data.
pub const NODE: &str = "local.windlass.dev/node";
/// Followed by a volume's name, this is the Node annotation with an order to the kubelet.
pub const ORDER_PREFIX: &str = "local.windlass.dev/";
/// The annotation of a PersistentVolume for which new pods wait. Its value names the node that they will run on.
pub const MOVING_TO: &str = "local.windlass.dev/moving-to";
/// The annotation with the [`Hold::reason`] of [`MOVING_TO`]. Earlier releases set none.
pub const HELD_FOR: &str = "local.windlass.dev/held-for";

/// Why the scheduler and the kubelet make new pods of a volume wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The data is moving to another node.
    Move,
    /// A backup has stopped the pods.
    Backup,
    /// The cluster was restored, and another node may have newer data.
    Restore,
}

impl Hold {
    const ALL: [Self; 3] = [Self::Move, Self::Backup, Self::Restore];

    /// The hold on a volume, if it has one. An unknown reason counts as a move.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        let annotations = volume.metadata.annotations.as_ref().filter(|all| all.contains_key(MOVING_TO))?;
        let reason = annotations.get(HELD_FOR).map(String::as_str);
        Some(Self::ALL.into_iter().find(|hold| reason == Some(hold.reason())).unwrap_or(Self::Move))
    }

    /// The hold that a pod's condition or Event reports. A namespace's users cannot read the PersistentVolume.
    pub fn in_message(message: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|hold| message.contains(&format!("({})", hold.reason())))
    }

    /// The stable name in annotations and messages.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Move => "VolumeMove",
            Self::Backup => "VolumeBackup",
            Self::Restore => "VolumeVerification",
        }
    }
}

/// Completes a sentence whose subject is the volume or its claim.
impl fmt::Display for Hold {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let predicate = match self {
            Self::Move => "is moving to another node",
            Self::Backup => "is being copied for a backup",
            Self::Restore => "is being compared with the nodes' disks after a restore",
        };
        write!(formatter, "{predicate} ({})", self.reason())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_hold_is_read_back_from_its_annotations_and_its_message() {
        let of = |annotations| {
            Hold::of(&serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap())
        };
        for hold in Hold::ALL {
            assert_eq!(of(json!({MOVING_TO: "w1", HELD_FOR: hold.reason()})), Some(hold));
            assert_eq!(Hold::in_message(&format!("0/3 nodes are available: \"data\" {hold}.")), Some(hold));
        }

        assert_eq!(of(json!({MOVING_TO: "w1"})), Some(Hold::Move), "an earlier release has set it");
        assert_eq!(of(json!({HELD_FOR: "VolumeBackup"})), None, "an earlier release has ended it");
    }
}
