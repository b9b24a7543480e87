//! The scheduling plugins, one concern a file, in the order in which they are asked.

mod image_locality;
mod node_basics;
mod node_ports;
mod node_resources;
mod node_taints;
mod pod_affinity;
mod topology_spread;
mod unsupported;
mod volume_restrictions;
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
        Box::new(volumes::VolumeBinding),
        Box::new(topology_spread::PodTopologySpread),
        Box::new(pod_affinity::InterPodAffinity),
        Box::new(node_resources::Balance),
        Box::new(image_locality::ImageLocality),
    ]
}
