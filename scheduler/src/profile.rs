//! The scheduler's settings and profiles, as in a `KubeSchedulerConfiguration`. The defaults are upstream's.

use std::collections::BTreeMap;
use std::time::Duration;

use api::Gate;
use k8s_openapi::api::core::v1::{NodeAffinity, TopologySpreadConstraint};
use tracing::warn;

use crate::extenders::Extenders;

/// The scheduler that pods ask for when they name none.
pub(crate) const DEFAULT_NAME: &str = "default-scheduler";

/// The plugins that filter nodes.
pub(crate) const FILTERS: [&str; 14] = [
    "NodeUnschedulable",
    "NodeName",
    "TaintToleration",
    "NodeAffinity",
    "NodePorts",
    "NodeResourcesFit",
    "VolumeRestrictions",
    "NodeVolumeLimits",
    "VolumeBinding",
    "VolumeZone",
    "PodTopologySpread",
    "InterPodAffinity",
    "DynamicResources",
    "NodeDeclaredFeatures",
];

/// The plugins that score nodes, with their default weights.
pub(crate) const SCORES: [(&str, i64); 9] = [
    ("TaintToleration", 3),
    ("NodeAffinity", 2),
    ("NodeResourcesFit", 1),
    ("VolumeBinding", 1),
    ("PodTopologySpread", 2),
    ("InterPodAffinity", 2),
    ("DynamicResources", 2),
    ("NodeResourcesBalancedAllocation", 1),
    ("ImageLocality", 1),
];

/// The default `shape` of VolumeBinding, which prefers the node with the most free storage.
const STORAGE_SHAPE: [(i64, i64); 2] = [(0, 10), (100, 0)];

/// The profiles, and the queue and extenders that they share.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) profiles: Vec<Profile>,
    /// The back-off after a pod's first failed attempt; it doubles up to `max_backoff`.
    pub(crate) initial_backoff: Duration,
    pub(crate) max_backoff: Duration,
    pub(crate) extenders: Extenders,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            profiles: vec![Profile::default()],
            initial_backoff: Duration::from_secs(1),
            max_backoff: Duration::from_secs(10),
            extenders: Extenders::default(),
        }
    }
}

/// Which nodes `NodeResourcesFit` prefers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    LeastAllocated,
    MostAllocated,
    /// Points of utilization in percent and score from 0 to 10, by rising utilization.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

/// How the pods of one `schedulerName` are placed.
#[derive(Clone, Debug)]
pub(crate) struct Profile {
    pub(crate) name: String,
    /// The enabled ones of [`FILTERS`].
    pub(crate) filters: Vec<&'static str>,
    /// The enabled ones of [`SCORES`], with their weights.
    pub(crate) scores: BTreeMap<&'static str, i64>,
    pub(crate) preempts: bool,
    /// The search ends once this share of the nodes is found to fit; 0 adapts it to the cluster's size.
    pub(crate) percentage_of_nodes: usize,
    pub(crate) strategy: Strategy,
    /// The resources that the strategy scores, with their weights.
    pub(crate) scored_resources: Vec<(String, i64)>,
    pub(crate) balanced_resources: Vec<String>,
    /// Extended resources that need not fit, by name and by the part before the slash.
    pub(crate) ignored_resources: Vec<String>,
    pub(crate) ignored_resource_groups: Vec<String>,
    pub(crate) added_affinity: Option<NodeAffinity>,
    /// The spread constraints of pods that have none; `None` prefers different nodes and zones.
    pub(crate) default_constraints: Option<Vec<TopologySpreadConstraint>>,
    /// What a placed pod's required affinity weighs as a preference.
    pub(crate) hard_pod_affinity_weight: i64,
    pub(crate) ignores_preferred_terms_of_existing_pods: bool,
    /// Preemption chooses among this share of the nodes, but at least among so many.
    pub(crate) min_candidate_nodes_percentage: usize,
    pub(crate) min_candidate_nodes_absolute: usize,
    /// The scores of storage utilization, in the form of [`Strategy::RequestedToCapacityRatio`].
    pub(crate) storage_shape: Vec<(i64, i64)>,
    /// How long a pod's volumes may take to be made, and its devices to become ready.
    pub(crate) volume_timeout: Duration,
    pub(crate) device_timeout: Duration,
    /// Whether the Coscheduling plugin is enabled; if not, pod group labels are ignored.
    pub(crate) places_groups: bool,
    /// How long a group waits at the permit stage, and stays partial before it may evict another or be evicted.
    pub(crate) group_timeout: Duration,
}

impl Profile {
    /// Warns of settings whose gate is off. The file is read before the release and the gates are known.
    pub(crate) fn warn_of_gated_settings(&self) {
        let has_weight = self.scores.get("VolumeBinding").is_some_and(|weight| *weight > 1);
        if !Gate::StorageCapacityScoring.is_enabled() && (has_weight || self.storage_shape != STORAGE_SHAPE) {
            warn!(
                profile = self.name,
                "--config: VolumeBinding's shape and weight have no effect: the feature gate StorageCapacityScoring is off"
            );
        }
    }
}

impl Default for Profile {
    fn default() -> Self {
        let resources = ["cpu", "memory"].map(str::to_owned);
        Self {
            name: DEFAULT_NAME.to_owned(),
            filters: FILTERS.into(),
            scores: SCORES.into(),
            preempts: true,
            percentage_of_nodes: 0,
            strategy: Strategy::LeastAllocated,
            scored_resources: resources.clone().map(|name| (name, 1)).into(),
            balanced_resources: resources.into(),
            ignored_resources: Vec::new(),
            ignored_resource_groups: Vec::new(),
            added_affinity: None,
            default_constraints: None,
            hard_pod_affinity_weight: 1,
            ignores_preferred_terms_of_existing_pods: false,
            min_candidate_nodes_percentage: 10,
            min_candidate_nodes_absolute: 100,
            storage_shape: STORAGE_SHAPE.into(),
            volume_timeout: Duration::from_secs(600),
            device_timeout: Duration::from_secs(600),
            places_groups: true,
            group_timeout: Duration::from_secs(60),
        }
    }
}
