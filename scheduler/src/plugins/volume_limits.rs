//! The NodeVolumeLimits plugin: how many volumes of one CSI driver a node can have.

use std::collections::BTreeSet;

use client::Key;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::volumes::volume_name;
use crate::cache::{Cluster, Volumes};
use crate::framework::{ClusterEvent, CycleState, EventContext, Plugin, Status};
use crate::node::{NodeInfo, PodInfo};

/// Filters out nodes where the pod's volumes would exceed `allocatable.count` of their driver in the CSINode, and
/// nodes that lack a driver with `preventPodSchedulingIfMissing`.
pub(crate) struct NodeVolumeLimits;

/// What identifies a volume within its driver.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Handle(String),
    /// One that is yet to be provisioned.
    Claim(Key),
}

/// A driver's name and one of its volumes.
type Volume = (String, Identity);

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        "NodeVolumeLimits"
    }

    fn events_to_register(&self) -> &'static [ClusterEvent] {
        &[ClusterEvent::PodRemoved, ClusterEvent::Attachment, ClusterEvent::Volume, ClusterEvent::Node]
    }

    fn should_requeue(&self, _pod: &PodInfo, context: &EventContext<'_>, _cluster: &Cluster) -> bool {
        context.pod.is_none_or(|gone| !gone.claims.is_empty())
    }

    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cluster: &'a Cluster) -> Result<CycleState<'a>, String> {
        let mut wanted = BTreeSet::new();
        for key in &pod.claims {
            wanted.extend(of_claim(key, &*cluster.volumes.claim(pod, key)?, &cluster.volumes));
        }
        if wanted.is_empty() {
            return Ok(CycleState::default());
        }

        let drivers = wanted.iter().map(|(driver, _)| driver.clone());
        let required: BTreeSet<_> = drivers.filter(|driver| cluster.volumes.is_required(driver)).collect();
        Ok(CycleState::filter(move |node| {
            let Some(csi_node) = node.properties.csi_node.as_deref() else { return Status::Success };
            if let Some(driver) = required.iter().find(|driver| !cluster.volumes.has_driver(csi_node, driver))
            {
                return Status::unschedulable(format!("{driver} CSI driver is not installed on the node"));
            }
            if exceeds(&wanted, node, csi_node, &cluster.volumes) {
                return Status::unschedulable("node(s) exceed max volume count");
            }
            Status::Success
        }))
    }
}

fn exceeds(wanted: &BTreeSet<Volume>, node: &NodeInfo, csi_node: &str, volumes: &Volumes) -> bool {
    let Some(csi_node) = volumes.csi_nodes.get(&Key::new("", csi_node)) else { return false };
    let mut present = None;
    csi_node.spec.drivers.iter().any(|driver| {
        let limit = driver.allocatable.as_ref().and_then(|allocatable| allocatable.count);
        let is_of_driver = |volume: &&Volume| volume.0 == driver.name;
        let Some(limit) = limit.filter(|_| wanted.iter().any(|volume| is_of_driver(&volume))) else {
            return false;
        };
        let present = present.get_or_insert_with(|| on_node(node, volumes));
        let new = wanted.difference(present).filter(is_of_driver).count();
        new > 0 && new + present.iter().filter(is_of_driver).count() > usize::try_from(limit).unwrap_or(0)
    })
}

/// The volumes of the node's pods, and those that are still attached to it.
fn on_node(node: &NodeInfo, volumes: &Volumes) -> BTreeSet<Volume> {
    let claimed = node
        .pods
        .iter()
        .flat_map(|pod| &pod.claims)
        .filter_map(|key| of_claim(key, &*volumes.claims.get(key)?, volumes));
    let attached = volumes.attachments.get(node.name()).into_iter();
    let attached = attached
        .filter_map(|attachment| named(attachment.spec.source.persistent_volume_name.as_ref()?, volumes)?);
    claimed.chain(attached).collect()
}

fn of_claim(key: &Key, claim: &PersistentVolumeClaim, volumes: &Volumes) -> Option<Volume> {
    volume_name(claim).and_then(|name| named(name, volumes)).unwrap_or_else(|| {
        let class = volumes.classes.get(&Key::new("", api::volume::class(claim)?))?;
        Some((class.provisioner.clone(), Identity::Claim(key.clone())))
    })
}

/// `None` if there is no such PersistentVolume, `Some(None)` if it is not of a CSI driver.
fn named(name: &str, volumes: &Volumes) -> Option<Option<Volume>> {
    let volume = volumes.volumes.get(&Key::new("", name))?;
    let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    Some(csi.map(|csi| (csi.driver.clone(), Identity::Handle(csi.volume_handle.clone()))))
}
