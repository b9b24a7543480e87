//! The scheduling plugins, under upstream's names, in the order in which they run.

pub(crate) mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_declared_features;
mod node_ports;
mod node_resources;
mod node_selection;
mod storage_capacity;
mod taint_toleration;
#[cfg(test)]
mod tests;
mod topology_spread;
mod unsupported;
mod volume_limits;
mod volume_restrictions;
mod volume_zone;
pub(crate) mod volumes;

use crate::framework::{Framework, Plugin};
use crate::profile::Profile;

/// The framework of upstream's default profile.
pub(crate) fn default_profile() -> Framework {
    framework(Profile::default())
}

/// The plugins that the profile enables, in upstream's order.
pub(crate) fn framework(profile: Profile) -> Framework {
    let plugins: Vec<Box<dyn Plugin>> = vec![
        Box::new(unsupported::UnsupportedFields),
        Box::new(node_selection::NodeUnschedulable),
        Box::new(node_selection::NodeName),
        Box::new(taint_toleration::TaintToleration),
        Box::new(node_selection::NodeAffinityPlugin(profile.added_affinity.clone().unwrap_or_default())),
        Box::new(node_ports::NodePorts),
        Box::new(node_resources::Fit::new(&profile)),
        Box::new(volume_restrictions::VolumeRestrictions),
        Box::new(volume_limits::NodeVolumeLimits),
        Box::new(volumes::VolumeBinding::new(&profile)),
        Box::new(volume_zone::VolumeZone),
        Box::new(topology_spread::PodTopologySpread::new(&profile)),
        Box::new(inter_pod_affinity::InterPodAffinity::new(&profile)),
        Box::new(dynamic_resources::DynamicResources),
        Box::new(node_resources::BalancedAllocation(profile.balanced_resources.clone())),
        Box::new(image_locality::ImageLocality),
        Box::new(node_declared_features::NodeDeclaredFeatures),
    ];
    Framework::new(profile, plugins)
}
