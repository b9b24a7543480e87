//! Pods and nodes in the form that plugins need, as upstream's `NodeInfo` and `PodInfo`: amounts as numbers, terms
//! parsed once, nothing else kept.

mod features;
mod pod;
mod properties;
mod requests;
mod signature;
mod size;
pub(crate) mod terms;
mod usage;
mod wire;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use k8s_openapi::api::core::v1::{Node, Taint, Toleration};

pub(crate) use self::pod::{Detail, PodInfo};
pub(crate) use self::properties::NodeProperties;
pub(crate) use self::signature::{Constraint, PodSignature};
pub(crate) use self::size::MAX_AFFINITY_TERMS;
pub(crate) use self::usage::Resources;

pub(crate) type LabelSet = BTreeMap<String, String>;
/// The labels of each namespace.
pub(crate) type Namespaces = BTreeMap<String, LabelSet>;

/// A hash for lookups in which a collision costs time or shifts a score, but breaks no rule.
pub(crate) fn digest<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A node with the pods on it, assumed ones included.
#[derive(Clone, Debug)]
#[repr(C)] // Keeps the first three fields, which a search reads of every node, side by side.
pub(crate) struct NodeInfo {
    /// Names this state of the node among all states of all nodes; never 0.
    generation: u64,
    /// The node's position in the cluster.
    pub(crate) index: usize,
    /// In a trial copy, the pods that were added (1) or removed (-1): the cluster's counts do not show these.
    pub(crate) changes: Vec<(Arc<PodInfo>, i32)>,
    /// The pending pods that are nominated for this node.
    nominees: Vec<Arc<PodInfo>>,
    pub(crate) properties: Arc<NodeProperties>,
    pub(crate) requested: Resources,
    /// Upstream's `NonZeroRequested`: CPU and memory for scoring, with defaults for pods that request none.
    pub(crate) non_zero_requested: (i64, i64),
    /// The node's pods, in the order of [`PodInfo::rank`].
    pub(crate) pods: Vec<Arc<PodInfo>>,
}

impl NodeInfo {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self::of(NodeProperties::new(node))
    }

    pub(crate) fn of(properties: NodeProperties) -> Self {
        Self {
            generation: next_generation(),
            index: 0,
            changes: Vec::new(),
            nominees: Vec::new(),
            properties: Arc::new(properties),
            requested: Resources::default(),
            non_zero_requested: (0, 0),
            pods: Vec::new(),
        }
    }

    /// This node without its pods and nominated pods.
    pub(crate) fn emptied(&self) -> Self {
        Self { properties: self.properties.clone(), ..Self::of(NodeProperties::default()) }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn set_properties(&mut self, properties: NodeProperties) {
        if !self.properties.filters_as(&properties) || self.properties.images != properties.images {
            self.generation = next_generation();
        }
        self.properties = Arc::new(properties);
    }

    pub(crate) fn name(&self) -> &str {
        &self.properties.name
    }

    /// The whole Node; see [`NodeProperties::object`].
    pub(crate) fn object(&self) -> &Arc<Node> {
        self.properties.object()
    }

    pub(crate) fn labels(&self) -> &LabelSet {
        &self.properties.labels
    }

    pub(crate) fn label(&self, key: &str) -> Option<&str> {
        self.labels().get(key).map(String::as_str)
    }

    pub(crate) fn allocatable(&self) -> &Resources {
        &self.properties.allocatable
    }

    /// The taints that these tolerations do not cover.
    pub(crate) fn untolerated(&self, tolerations: &[Toleration]) -> impl Iterator<Item = &Taint> {
        let taints = self.properties.taints.iter();
        taints.filter(|taint| !tolerations.iter().any(|toleration| api::node::tolerates(toleration, taint)))
    }

    /// The first taint that keeps a pod with these tolerations away.
    pub(crate) fn untolerated_taint(&self, tolerations: &[Toleration]) -> Option<&Taint> {
        self.untolerated(tolerations)
            .find(|taint| taint.effect == "NoSchedule" || taint.effect == "NoExecute")
    }

    pub(crate) fn nominees(&self) -> &[Arc<PodInfo>] {
        &self.nominees
    }

    pub(crate) fn nominees_mut(&mut self) -> &mut Vec<Arc<PodInfo>> {
        self.generation = next_generation();
        &mut self.nominees
    }

    /// The pods of a lower priority than this.
    pub(crate) fn below(&self, priority: i32) -> &[Arc<PodInfo>] {
        &self.pods[self.pods.partition_point(|pod| pod.priority >= priority)..]
    }

    pub(crate) fn add(&mut self, pod: Arc<PodInfo>) {
        self.count(&pod, 1);
        let place = self.pods.partition_point(|other| other.rank() <= pod.rank());
        self.pods.insert(place, pod);
    }

    pub(crate) fn remove(&mut self, pod: &Arc<PodInfo>) {
        if let Some(place) = self.pods.iter().rposition(|other| Arc::ptr_eq(other, pod)) {
            self.pods.remove(place);
            self.subtract(std::slice::from_ref(pod));
        }
    }

    /// Applies a new state of a pod that [`PodInfo::counts_as`] the old one.
    pub(crate) fn refresh(&mut self, old: &Arc<PodInfo>, new: Arc<PodInfo>) {
        let has_moved = old.rank() != new.rank();
        if let Some(slot) = self.pods.iter_mut().find(|pod| Arc::ptr_eq(pod, old)) {
            *slot = new;
        }
        if has_moved {
            self.pods.sort_by_key(|pod| pod.rank());
        }
    }

    /// Adds (1) or removes (-1) a pod in a trial copy.
    pub(crate) fn try_change(&mut self, pod: &Arc<PodInfo>, by: i32) {
        match self.changes.iter().position(|(other, _)| Arc::ptr_eq(other, pod)) {
            Some(undone) => drop(self.changes.swap_remove(undone)),
            None => self.changes.push((pod.clone(), by)),
        }
        if by > 0 { self.add(pod.clone()) } else { self.remove(pod) }
    }

    /// A trial copy without the pods of a lower priority than this.
    pub(crate) fn without_pods_below(&self, priority: i32) -> Self {
        let mut trial = self.clone();
        let removed = trial.pods.split_off(self.pods.len() - self.below(priority).len());
        trial.subtract(&removed);
        trial.changes.extend(removed.into_iter().map(|pod| (pod, -1)));
        trial
    }

    /// Subtracts pods that are no longer in the list. A sum that has saturated is recomputed.
    fn subtract(&mut self, removed: &[Arc<PodInfo>]) {
        let is_lost = |pod: &Arc<PodInfo>| self.requested.is_saturated_by(&pod.usage.requests);
        if self.non_zero_requested.0.max(self.non_zero_requested.1) < i64::MAX && !removed.iter().any(is_lost)
        {
            return removed.iter().for_each(|pod| self.count(pod, -1));
        }
        (self.requested, self.non_zero_requested, self.generation) =
            (Resources::default(), (0, 0), next_generation());
        self.pods.clone().iter().for_each(|pod| self.count(pod, 1));
    }

    fn count(&mut self, pod: &PodInfo, sign: i64) {
        self.generation = next_generation();
        self.requested.change(&pod.usage.requests, sign);
        self.non_zero_requested = (
            self.non_zero_requested.0.saturating_add(sign * pod.usage.non_zero_requested.0),
            self.non_zero_requested.1.saturating_add(sign * pod.usage.non_zero_requested.1),
        );
    }
}

fn next_generation() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
