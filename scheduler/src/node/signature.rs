//! A pending pod's scheduling constraints, as upstream's `PodSignature`. Replicas share one value, and with it the
//! cached results of earlier attempts.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::selector::Labels;
use k8s_openapi::api::core::v1::{
    Affinity, NodeAffinity, NodeSelector, NodeSelectorTerm, Pod, PodSpec, PreferredSchedulingTerm,
    Toleration, TopologySpreadConstraint,
};

use super::digest;
use super::features::FeatureSet;
use crate::profile::DEFAULT_NAME;

/// Pods with the same `Arc<PodSignature>` also have the same namespace, priority and usage. What it reads of a pod must
/// be in `Projection::signature_text`.
#[derive(Debug)]
pub(crate) struct PodSignature {
    pub(crate) scheduler: String,
    pub(crate) is_gated: bool,
    pub(crate) may_preempt: bool,
    pub(crate) has_resource_claims: bool,
    pub(crate) required_features: FeatureSet,
    /// A spec with nothing but the node selector and the required node affinity, if there is either.
    pub(crate) admission: Option<Arc<PodSpec>>,
    /// The only nodes that the affinity can select, if it names them, as that of a DaemonSet's pod does.
    pub(crate) pinned: Option<BTreeSet<String>>,
    pub(crate) preferred_nodes: Vec<PreferredSchedulingTerm>,
    pub(crate) tolerations: Arc<[Toleration]>,
    pub(crate) spread: Vec<Constraint>,
    /// The digest of each container's and init container's image name.
    pub(crate) images: Vec<u64>,
    /// How many items each node is checked against, or why the pod is too large to be scheduled.
    pub(crate) size: Result<usize, String>,
}

impl PodSignature {
    pub(super) fn of(pod: &Pod) -> Self {
        let spec = pod.spec.clone().unwrap_or_default();
        let size = super::size::of(&spec);
        let required_features = FeatureSet::required_by(&spec);
        let affinity = spec.affinity.and_then(|affinity| affinity.node_affinity).unwrap_or_default();
        let required = affinity.required_during_scheduling_ignored_during_execution;
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let images = containers.filter_map(|container| container.image.as_deref());
        Self {
            size,
            required_features,
            scheduler: spec.scheduler_name.unwrap_or_else(|| DEFAULT_NAME.to_owned()),
            is_gated: spec.scheduling_gates.is_some_and(|gates| !gates.is_empty()),
            may_preempt: spec.preemption_policy.as_deref() != Some("Never"),
            has_resource_claims: spec.resource_claims.is_some_and(|claims| !claims.is_empty()),
            pinned: required.as_ref().and_then(pinned),
            admission: (spec.node_selector.is_some() || required.is_some()).then(|| {
                let node_affinity = Some(NodeAffinity {
                    required_during_scheduling_ignored_during_execution: required,
                    ..NodeAffinity::default()
                });
                let affinity = Some(Affinity { node_affinity, ..Affinity::default() });
                Arc::new(PodSpec { node_selector: spec.node_selector, affinity, ..PodSpec::default() })
            }),
            preferred_nodes: affinity
                .preferred_during_scheduling_ignored_during_execution
                .unwrap_or_default(),
            tolerations: spec.tolerations.unwrap_or_default().into(),
            spread: spec.topology_spread_constraints.iter().flatten().map(Constraint::new).collect(),
            images: images.map(|image| digest(&with_tag(image))).collect(),
        }
    }
}

/// A topology spread constraint with its selector parsed.
#[derive(Debug)]
pub(crate) struct Constraint {
    pub(crate) key: String,
    pub(crate) allowed_skew: i32,
    pub(crate) min_domain_count: usize,
    pub(crate) is_hard: bool,
    /// `None` selects no pods.
    pub(crate) selector: Option<Arc<Labels>>,
    /// Labels whose values the selected pods must share with the new one.
    pub(crate) label_keys: Vec<String>,
    pub(crate) honours_affinity: bool,
    pub(crate) honours_taints: bool,
}

impl Constraint {
    pub(crate) fn new(declared: &TopologySpreadConstraint) -> Self {
        let TopologySpreadConstraint {
            label_selector,
            match_label_keys,
            max_skew,
            min_domains,
            node_affinity_policy,
            node_taints_policy,
            topology_key,
            when_unsatisfiable,
        } = declared;
        Self {
            key: topology_key.clone(),
            allowed_skew: *max_skew,
            min_domain_count: min_domains.and_then(|least| usize::try_from(least).ok()).unwrap_or(1),
            is_hard: when_unsatisfiable == "DoNotSchedule",
            selector: label_selector.as_ref().and_then(|one| Labels::from_object(one).ok()).map(Arc::new),
            label_keys: match_label_keys.clone().unwrap_or_default(),
            honours_affinity: node_affinity_policy.as_deref() != Some("Ignore"),
            honours_taints: node_taints_policy.as_deref() == Some("Honor"),
        }
    }
}

fn pinned(required: &NodeSelector) -> Option<BTreeSet<String>> {
    let named = |term: &NodeSelectorTerm| {
        let mut fields = term.match_fields.iter().flatten();
        fields.find(|field| field.key == "metadata.name" && field.operator == "In")?.values.clone()
    };
    let names: Vec<_> = required.node_selector_terms.iter().map(named).collect::<Option<_>>()?;
    Some(names.into_iter().flatten().collect()).filter(|names: &BTreeSet<_>| !names.is_empty())
}

/// Nodes list images with their tag.
fn with_tag(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or(image);
    if name.contains([':', '@']) { image.to_owned() } else { format!("{image}:latest") }
}
