//! Claims, volumes and the objects about their drivers.

use std::sync::Arc;

use api::Gate;
use client::{Cache, Index, Key, Object};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};

use crate::node::PodInfo;
use crate::unserved;

/// The listers of storage objects.
#[derive(Debug)]
pub(crate) struct Volumes {
    pub(crate) claims: Cache<PersistentVolumeClaim>,
    pub(crate) volumes: Cache<PersistentVolume>,
    /// Volumes by the name of the claim that they are pre-bound to; available ones by the empty name.
    by_claim: Index<PersistentVolume>,
    pub(crate) classes: Cache<StorageClass>,
    pub(crate) drivers: Cache<CSIDriver>,
    pub(crate) csi_nodes: Cache<CSINode>,
    all_attachments: Cache<VolumeAttachment>,
    /// VolumeAttachments by node.
    pub(crate) attachments: Index<VolumeAttachment>,
    /// CSIStorageCapacities by storage class.
    pub(crate) capacities: Index<CSIStorageCapacity>,
    /// Whether the gate VolumeLimitScaling is on.
    pub(crate) scales_limits: bool,
}

impl Volumes {
    pub(crate) fn new(
        claims: Cache<PersistentVolumeClaim>,
        volumes: Cache<PersistentVolume>,
        classes: Cache<StorageClass>,
        drivers: Cache<CSIDriver>,
        csi_nodes: Cache<CSINode>,
        attachments: &Cache<VolumeAttachment>,
        capacities: &Cache<CSIStorageCapacity>,
    ) -> Self {
        let by_claim = volumes.index(|volume| {
            let claim = volume.spec.as_ref()?.claim_ref.as_ref();
            Some(claim.and_then(|claim| claim.name.as_deref()).unwrap_or_default())
        });
        let all_attachments = attachments.clone();
        let attachments = attachments.index(|attachment| Some(attachment.spec.node_name.as_str()));
        let capacities = capacities.index(|capacity| Some(capacity.storage_class_name.as_str()));
        Self {
            claims,
            volumes,
            by_claim,
            classes,
            drivers,
            csi_nodes,
            all_attachments,
            attachments,
            capacities,
            scales_limits: Gate::VolumeLimitScaling.is_enabled(),
        }
    }

    /// Whether the driver's volumes keep a pod off the nodes that lack the driver (KEP-5030).
    pub(crate) fn is_required(&self, driver: &str) -> bool {
        let opts_in = |driver: Arc<CSIDriver>| driver.spec.prevent_pod_scheduling_if_missing == Some(true);
        self.scales_limits && self.drivers.get(&Key::new("", driver)).is_some_and(opts_in)
    }

    /// Whether the node's CSINode lists the driver.
    pub(crate) fn has_driver(&self, node: &str, driver: &str) -> bool {
        let csi_node = self.csi_nodes.get(&Key::new("", node));
        csi_node.is_some_and(|csi_node| csi_node.spec.drivers.iter().any(|listed| listed.name == driver))
    }

    /// Whether the node has each required driver that the node `model` has.
    pub(crate) fn has_drivers_of(&self, node: &str, model: &str) -> bool {
        let Some(csi_node) = self.csi_nodes.get(&Key::new("", model)) else { return true };
        let mut required = csi_node.spec.drivers.iter().filter(|driver| self.is_required(&driver.name));
        required.all(|driver| self.has_driver(node, &driver.name))
    }

    /// Fails if an API is not served whose absence would lift a limit. A missing class or capacity only rejects nodes.
    pub(crate) fn require_limits(&self) -> Result<(), String> {
        unserved::require(&self.drivers)?;
        unserved::require(&self.csi_nodes)?;
        unserved::require(&self.all_attachments)
    }

    /// A claim that a pod needs; the error is for the pod's event.
    pub(crate) fn claim(&self, pod: &PodInfo, key: &Key) -> Result<Arc<PersistentVolumeClaim>, String> {
        let name = &key.name;
        self.claims.get(key).ok_or_else(|| {
            if pod.is_ephemeral(key) {
                return format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                );
            }
            format!("persistentvolumeclaim {name:?} not found")
        })
    }

    /// The volumes that are free, or set aside for a claim of this name.
    pub(crate) fn available_for(&self, claim: &PersistentVolumeClaim) -> Vec<Arc<PersistentVolume>> {
        // In this order, one that is set aside between the two reads is not missed.
        [self.by_claim.get(""), self.by_claim.get(claim.name())].concat()
    }
}

/// How a claim that waited for its first consumer gets a volume.
#[derive(Clone, Debug)]
pub(crate) struct Reservation {
    pub(crate) claim: Arc<PersistentVolumeClaim>,
    /// `None` if one is to be provisioned.
    pub(crate) volume: Option<Arc<PersistentVolume>>,
    pub(crate) node: String,
}
