//! The declared features that affect scheduling (KEP-5328), as upstream's `nodedeclaredfeatures` library.

use k8s_openapi::api::core::v1::PodSpec;

/// Whether a pod needs a feature. What it reads must be in `Projection::signature_text`.
type Inference = fn(&PodSpec) -> bool;

const FEATURES: [(&str, Inference); 2] = [
    ("RestartAllContainersOnContainerExits", |spec| {
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
        rules.any(|rule| rule.action == "RestartAllContainers")
    }),
    ("UserNamespacesHostNetworkSupport", |spec| {
        spec.host_network == Some(true) && spec.host_users == Some(false)
    }),
];

/// The features that a pod needs, or that a node declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FeatureSet([bool; FEATURES.len()]);

impl FeatureSet {
    pub(super) fn required_by(spec: &PodSpec) -> Self {
        Self(FEATURES.map(|(_, is_required)| is_required(spec)))
    }

    /// Reads a node's `status.declaredFeatures`.
    pub(super) fn declared(names: &[String]) -> Self {
        Self(FEATURES.map(|(feature, _)| names.iter().any(|name| name == feature)))
    }

    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    pub(crate) fn is_subset(self, other: Self) -> bool {
        self.0.into_iter().zip(other.0).all(|(own, other)| !own || other)
    }
}
