//! The scheduling plugins, one concern a file, in the order in which they are asked.

pub(crate) mod dynamic_resources;
mod image_locality;
mod node_basics;
mod node_ports;
mod node_resources;
mod node_taints;
mod pod_affinity;
mod storage_capacity;
#[cfg(test)]
mod storage_tests;
mod topology_spread;
mod unsupported;
mod volume_limits;
mod volume_restrictions;
mod volume_zone;
pub(crate) mod volumes;

use crate::framework::Plugin;

/// The plugins, in the order and with the weights of upstream's default profile.
pub(crate) fn default_profile() -> Vec<Box<dyn Plugin>> {
    vec![
        Box::new(unsupported::UnsupportedFields),
        Box::new(node_basics::Unschedulable),
        Box::new(node_basics::Name),
        Box::new(node_taints::TaintToleration),
        Box::new(node_basics::Affinity),
        Box::new(node_ports::NodePorts),
        Box::new(node_resources::Fit),
        Box::new(volume_restrictions::VolumeRestrictions),
        Box::new(volume_limits::NodeVolumeLimits),
        Box::new(volumes::VolumeBinding),
        Box::new(volume_zone::VolumeZone),
        Box::new(topology_spread::PodTopologySpread),
        Box::new(pod_affinity::InterPodAffinity),
        Box::new(dynamic_resources::DynamicResources),
        Box::new(node_resources::Balance),
        Box::new(image_locality::ImageLocality),
    ]
}
