//! The scheduling framework: the plugin trait, with upstream's PreFilter, Filter, Score and QueueingHint extension
//! points. It does no I/O, and reads the clock only to end an attempt that takes too long.

mod attempt;
mod diagnosis;
mod hints;
mod result_cache;
pub(crate) mod search;

use std::borrow::Cow;
use std::collections::BTreeSet;

use parking_lot::Mutex;

pub(crate) use self::attempt::{Attempt, Filters, first_fit};
pub(crate) use self::diagnosis::Diagnosis;
pub(crate) use self::hints::QueueingHints;
pub(crate) use self::search::{ScheduleResult, rank, schedule_pod};
use crate::cache::Cluster;
use crate::node::{NodeInfo, PodInfo};
use crate::profile::{FILTERS, Profile};

/// The highest score a node can get from one plugin.
pub(crate) const MAX_NODE_SCORE: i64 = 100;

pub(crate) const DYNAMIC_RESOURCES: &str = "DynamicResources";
pub(crate) const NODE_AFFINITY: &str = "NodeAffinity";

/// The result of one plugin's Filter on one node, as upstream's `framework.Status`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Status {
    Success,
    /// The pod does not fit. Reasons are counted over the nodes; `is_resolvable` is whether preemption could help.
    Unschedulable {
        reason: Cow<'static, str>,
        more: Vec<Cow<'static, str>>,
        is_resolvable: bool,
    },
    /// The plugin failed, which ends the attempt for all nodes.
    Error(String),
}

impl Status {
    /// Upstream's `UnschedulableAndUnresolvable`: preemption cannot help on this node.
    pub(crate) fn unresolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::Unschedulable { reason: reason.into(), more: Vec::new(), is_resolvable: false }
    }

    /// Upstream's `Unschedulable`: preemption may help on this node.
    pub(crate) fn unschedulable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::Unschedulable { reason: reason.into(), more: Vec::new(), is_resolvable: true }
    }

    pub(crate) fn reasons(&self) -> Vec<Cow<'static, str>> {
        match self {
            Self::Success => Vec::new(),
            Self::Unschedulable { reason, more, .. } => [reason].into_iter().chain(more).cloned().collect(),
            Self::Error(why) => vec![why.clone().into()],
        }
    }
}

/// A change in the cluster that may make a pending pod schedulable, as upstream's `ClusterEvent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum ClusterEvent {
    /// A node was added or deleted, or its allocatable resources, labels, taints or cordon changed.
    Node,
    /// A pod left its node or lost its nomination. A pod that changes is removed and placed again.
    PodRemoved,
    /// A pod was assigned to a node.
    PodPlaced,
    /// A namespace has other labels.
    Namespace,
    /// A Service selects other pods.
    Service,
    /// A CSI driver or an existing storage class changed. Claims, volumes and capacities requeue their own pods.
    Volume,
    /// A volume was detached, or a node's limits on volumes changed.
    Attachment,
    /// A ResourceSlice changed, a ResourceClaim gave up its devices, or an allocation in flight ended.
    Device,
    /// A DeviceClass changed.
    DeviceClass,
}

/// A cluster event with the node and the pod that it is about.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventContext<'a> {
    pub(crate) event: ClusterEvent,
    /// The node, for an event about a node or a pod.
    pub(crate) node: Option<&'a str>,
    pub(crate) pod: Option<&'a PodInfo>,
}

type Filter<'a> = Box<dyn Fn(&NodeInfo) -> Status + 'a>;

/// How raw scores are mapped to 0 to [`MAX_NODE_SCORE`], as upstream's NormalizeScore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Normalization {
    /// The scores are in range already.
    Identity,
    /// The highest becomes [`MAX_NODE_SCORE`].
    HigherIsBetter,
    /// The highest becomes 0.
    LowerIsBetter,
    /// The lowest becomes 0 and the highest [`MAX_NODE_SCORE`]: for scores that may be negative.
    MinMax,
}

/// A plugin's Score function for one pod.
pub(crate) struct Scorer<'a> {
    pub(crate) score: Box<dyn Fn(&NodeInfo) -> i64 + 'a>,
    pub(crate) normalization: Normalization,
}

/// One plugin's Filter and Score for one pod. The closures hold what upstream keeps in its `CycleState`.
#[derive(Default)]
pub(crate) struct CycleState<'a> {
    pub(crate) filter: Option<Filter<'a>>,
    pub(crate) scorer: Option<Scorer<'a>>,
    /// For a local plugin, a hash of whatever else its closures depend on; cached results need the same one.
    pub(crate) stamp: u64,
}

impl<'a> CycleState<'a> {
    /// A state with only a Filter.
    pub(crate) fn filter(filter: impl Fn(&NodeInfo) -> Status + 'a) -> Self {
        Self { filter: Some(Box::new(filter)), ..Self::default() }
    }

    /// Adds a Score function.
    pub(crate) fn scored(
        mut self,
        normalization: Normalization,
        score: impl Fn(&NodeInfo) -> i64 + 'a,
    ) -> Self {
        self.scorer = Some(Scorer { score: Box::new(score), normalization });
        self
    }
}

/// A scheduling plugin.
pub(crate) trait Plugin: Send + Sync {
    fn name(&self) -> &'static str;

    /// Whether the plugin reads only the pod's signature and one node with its pods. Its results are then cached for
    /// all replicas until that node changes, and a pod that it rejected is requeued once a changed node fits.
    fn is_local(&self) -> bool {
        false
    }

    /// The events that may make a pod schedulable that this plugin rejected, beyond those implied by `is_local`.
    fn events_to_register(&self) -> &'static [ClusterEvent] {
        &[]
    }

    /// Upstream's `QueueingHintFn`: whether this registered event may make the pod schedulable. It may read only the
    /// pod's signature, labels and owner.
    fn should_requeue(&self, _pod: &PodInfo, _context: &EventContext<'_>, _cluster: &Cluster) -> bool {
        true
    }

    /// PreFilter and PreScore: runs once for each attempt, and returns the Filter and Score for the pod. An error
    /// makes the pod unschedulable on every node.
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, cluster: &'a Cluster) -> Result<CycleState<'a>, String>;
}

struct EnabledPlugin {
    plugin: Box<dyn Plugin>,
    filters: bool,
    /// 0 if it does not score.
    weight: i64,
}

/// The enabled plugins of one profile, and the state that their searches share.
pub(crate) struct Framework {
    pub(crate) profile: Profile,
    plugins: Vec<EnabledPlugin>,
    search: Mutex<search::Search>,
}

impl Framework {
    /// Keeps the plugins that the profile enables. A filter that upstream lacks cannot be disabled.
    pub(crate) fn new(profile: Profile, plugins: Vec<Box<dyn Plugin>>) -> Self {
        let plugins = plugins.into_iter().map(|plugin| EnabledPlugin {
            filters: profile.filters.contains(&plugin.name()) || !FILTERS.contains(&plugin.name()),
            weight: profile.scores.get(plugin.name()).copied().unwrap_or(0),
            plugin,
        });
        let plugins = plugins.filter(|one| one.filters || one.weight != 0).collect();
        Self { profile, plugins, search: Mutex::default() }
    }

    /// The only nodes that the pod can go to, if it names them.
    fn pinned<'a>(&self, pod: &'a PodInfo) -> Option<&'a BTreeSet<String>> {
        pod.signature().pinned.as_ref().filter(|_| self.profile.filters.contains(&NODE_AFFINITY))
    }

    /// The enabled plugins that have these names.
    fn plugins(&self, names: &[&'static str]) -> impl Iterator<Item = &dyn Plugin> {
        self.plugins.iter().map(|one| &*one.plugin).filter(|plugin| names.contains(&plugin.name()))
    }
}
