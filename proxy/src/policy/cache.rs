//! The parsed policies and their last evaluations. A change of a pod or namespace invalidates only the evaluations that
//! have read it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api::selector::Labels;
use client::{Change, Key, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicySpec};

use super::evaluate::{self, Allowed, Budget, Dependencies, PeerIndex};
use super::ingress::Identity;
use super::{BuiltIns, DIRECTIONS, Direction, Observed, PeerPod, peer};
use crate::nft::{Element, Family};
use crate::problems::Problem;

/// More changes of pods and namespaces than this invalidate all evaluations, which bounds the comparisons of one sync.
const MAX_CHANGES: usize = 64;

/// The policies of one namespace, the oldest first.
pub(super) type Policies = BTreeMap<SortKey, Policy>;
/// Creation time, name, and the object's address for those that have neither.
type SortKey = (Option<Timestamp>, String, usize);

/// What lasts from one rendering to the next.
#[derive(Debug, Default)]
pub(crate) struct PolicyCache {
    pub(super) by_namespace: BTreeMap<String, Policies>,
    /// Whether each pod of this node is isolated, by direction.
    isolation: BTreeMap<Key, [bool; 2]>,
    // The inputs of the last rendering.
    observed: Observed,
    node: String,
    built_ins: BuiltIns,
    identities: Vec<Identity>,
}

#[derive(Debug)]
pub(super) struct Policy {
    pub object: Arc<NetworkPolicy>,
    /// `None` if the selector is invalid.
    pods: Option<Labels>,
    /// Whether it applies to each of [`DIRECTIONS`]. The API server defaults `policyTypes`, so that is never empty.
    pub directions: [bool; 2],
    /// By family.
    pub states: [State; 2],
}

/// A policy's state in one family.
#[derive(Debug, Default)]
pub(super) struct State {
    /// `None` if the policy selects no pod of this node.
    pub evaluated: Option<Box<Evaluated>>,
    /// Whether nothing that the evaluation has read has changed since.
    pub is_current: bool,
    /// Whether the table has the elements of an earlier evaluation.
    pub needs_install: bool,
}

#[derive(Debug)]
pub(super) struct Evaluated {
    /// The addresses of the selected pods.
    pub targets: Vec<IpAddr>,
    pub outcome: Result<Verdict, Problem>,
}

/// The result of an evaluation that stayed within its budget.
#[derive(Debug)]
pub(super) struct Verdict {
    /// By direction, the pods that allow some traffic.
    pub allowed: [Vec<(IpAddr, Arc<Allowed>)>; 2],
    pub cost: Budget,
    pub dependencies: Dependencies,
}

impl PolicyCache {
    /// Makes the next rendering evaluate every policy.
    pub(crate) fn invalidate(&mut self) {
        for policy in self.by_namespace.values_mut().flat_map(Policies::values_mut) {
            policy.states.iter_mut().for_each(|state| state.is_current = false);
        }
    }

    /// Takes in new inputs, whose lists are in the order of their keys. Returns the removed or replaced policies that
    /// may have elements.
    pub(super) fn update(
        &mut self,
        observed: &Observed,
        node: &str,
        built_ins: &BuiltIns,
        index: &PeerIndex<'_>,
    ) -> Vec<Key> {
        let old = std::mem::replace(&mut self.observed, observed.clone());
        let pods = changes(&old.pods, &observed.pods, PeerPod::is_equivalent);
        let namespaces = changes(&old.namespaces, &observed.namespaces, |old, new| {
            old.metadata.labels == new.metadata.labels
        });

        if pods.len() + namespaces.len() > MAX_CHANGES
            || self.node != node
            || self.built_ins != *built_ins
            || self.identities != index.ingress_identities
        {
            node.clone_into(&mut self.node);
            self.built_ins.clone_from(built_ins);
            self.identities.clone_from(&index.ingress_identities);
            self.isolation.clear();
            self.invalidate();
        } else {
            namespaces.iter().for_each(|change| self.namespace_changed(change, &pods));
            for change in &pods {
                change.old.iter().for_each(|pod| self.pod_changed(pod, -1, index));
                change.new.iter().for_each(|pod| self.pod_changed(pod, 1, index));
            }
        }

        let policies = changes(&old.policies, &observed.policies, |_, _| false);
        let removed = policies.into_iter().filter_map(|change| self.policy_changed(change)).collect();

        for pod in observed.pods.iter().filter(|pod| pod.is_on(node)) {
            if !self.isolation.contains_key(&pod.key()) {
                let isolation = DIRECTIONS.each_ref().map(|direction| self.isolates(pod, direction));
                self.isolation.insert(pod.key(), isolation);
            }
        }
        removed
    }

    pub(super) fn isolates(&self, pod: &PeerPod, direction: &Direction) -> bool {
        if let Some(isolation) = self.isolation.get(&pod.key()) {
            return isolation[direction.index];
        }

        let mut policies = self.by_namespace.get(pod.namespace()).into_iter().flat_map(Policies::values);
        policies.any(|policy| policy.directions[direction.index] && policy.selects(pod))
    }

    /// Returns the key of the old version, if that may have elements.
    fn policy_changed(&mut self, change: Change<NetworkPolicy>) -> Option<Key> {
        let namespace = change.object().namespace();
        let policies = self.by_namespace.entry(namespace.to_owned()).or_default();
        let old = change.old.as_ref().and_then(|old| policies.remove(&sort_key(old)));
        policies.extend(change.new.iter().map(|new| (sort_key(new), Policy::new(new.clone()))));
        if policies.is_empty() {
            self.by_namespace.remove(namespace);
        }
        self.isolation.retain(|pod, _| pod.namespace != namespace);

        let has_elements = old?.states.iter().any(|state| state.evaluated.is_some());
        has_elements.then(|| change.object().key())
    }

    /// Accounts for a version of a pod that has come (`sign` is 1) or gone (-1).
    fn pod_changed(&mut self, pod: &PeerPod, sign: isize, index: &PeerIndex<'_>) {
        self.isolation.remove(&pod.key());
        let namespace_labels = index.namespaces.get(pod.namespace()).copied();

        for family in Family::ALL.into_iter().filter(|family| pod.address(*family).is_some()) {
            for (namespace, policies) in &mut self.by_namespace {
                let is_neighbour = namespace == pod.namespace();
                let may_be_target = is_neighbour && pod.is_on(&self.node);

                for policy in policies.values_mut() {
                    let is_target = may_be_target && policy.selects(pod);
                    policy.states[family as usize].revise(is_target, |dependencies| {
                        Some(sign * dependencies.steps_for_pod(pod, is_neighbour, namespace_labels)?)
                    });
                }
            }
        }
    }

    /// `pods` are the changes of the same update.
    fn namespace_changed(&mut self, change: &Change<Namespace>, pods: &[Change<PeerPod>]) {
        let name = change.object().name();
        let has_peers = name == PeerPod::cluster_dns().namespace()
            || self.observed.pods.iter().any(|pod| pod.namespace() == name)
            || pods.iter().any(|change| change.object().namespace() == name);
        let labels = [&change.old, &change.new].map(|side| Some(peer::labels(&side.as_ref()?.metadata)));
        let sign = isize::from(change.new.is_some()) - isize::from(change.old.is_some());

        for policy in self.by_namespace.values_mut().flat_map(Policies::values_mut) {
            for state in &mut policy.states {
                state.revise(false, |dependencies| {
                    Some(sign * dependencies.steps_for_namespace(labels, has_peers)?)
                });
            }
        }
    }
}

impl Policy {
    fn new(object: Arc<NetworkPolicy>) -> Self {
        let spec = object.spec.as_ref();
        let types = spec.and_then(|spec| spec.policy_types.as_deref()).unwrap_or_default();
        Self {
            pods: spec.and_then(|spec| evaluate::selector(spec.pod_selector.as_ref())),
            directions: DIRECTIONS.map(|direction| types.iter().any(|name| name == direction.policy_type)),
            states: Default::default(),
            object,
        }
    }

    /// Whether the policy selects a pod of its namespace.
    pub(super) fn selects(&self, pod: &PeerPod) -> bool {
        self.pods.as_ref().is_some_and(|selector| selector.matches(pod.labels()))
    }

    /// The spec, if the policy applies to `direction`.
    pub(super) fn spec(&self, direction: &Direction) -> Option<&NetworkPolicySpec> {
        self.object.spec.as_ref().filter(|_| self.directions[direction.index])
    }
}

impl State {
    /// Takes the cost of the last evaluation from `budget`, if a new one would have the same result.
    pub(super) fn reuse(&self, budget: &mut Budget) -> bool {
        self.is_current
            && self.evaluated.as_ref().is_none_or(|evaluated| {
                let verdict = evaluated.outcome.as_ref();
                verdict.is_ok_and(|verdict| budget.charge(&verdict.cost, &verdict.dependencies))
            })
    }

    pub(super) fn set(&mut self, evaluated: Option<Evaluated>) {
        self.needs_install |= self.evaluated.is_some() || evaluated.is_some();
        self.evaluated = evaluated.map(Box::new);
        self.is_current = true;
    }

    /// `extra_steps` returns what a change adds to the evaluation's cost, or `None` if it may alter the result.
    fn revise(&mut self, has_other_targets: bool, extra_steps: impl FnOnce(&Dependencies) -> Option<isize>) {
        self.is_current &= !has_other_targets;
        if self.is_current
            && let Some(Evaluated { outcome: Ok(verdict), .. }) = self.evaluated.as_deref_mut()
        {
            match extra_steps(&verdict.dependencies) {
                Some(steps) => verdict.cost.steps = verdict.cost.steps.saturating_add_signed(steps),
                None => self.is_current = false,
            }
        }
    }
}

impl Verdict {
    /// The elements that need no merging with those of other policies.
    pub(super) fn elements(&self) -> Vec<Element> {
        let mut elements = Vec::new();
        for (direction, pods) in DIRECTIONS.iter().zip(&self.allowed) {
            for (pod, allowed) in pods {
                elements.extend(allowed.pods.iter().map(|peer| direction.pod_element(*peer, *pod)));
                elements.extend(allowed.ports.iter().flat_map(|port| direction.port_elements(*port, *pod)));
            }
        }
        elements
    }
}

fn sort_key(policy: &Arc<NetworkPolicy>) -> SortKey {
    let created = policy.metadata.creation_timestamp.as_ref().map(|time| time.0);
    (created, policy.name().to_owned(), Arc::as_ptr(policy).addr())
}

/// The differences between two lists in the order of their keys. An unchanged object costs one comparison of pointers.
fn changes<K: Object>(old: &[Arc<K>], new: &[Arc<K>], is_equivalent: fn(&K, &K) -> bool) -> Vec<Change<K>> {
    let mut old = old.iter().peekable();
    let mut new = new.iter().peekable();
    let mut changes = Vec::new();

    loop {
        let order = match (old.peek(), new.peek()) {
            (Some(old), Some(new)) if Arc::ptr_eq(old, new) => Ordering::Equal,
            (Some(old), Some(new)) => (old.namespace(), old.name()).cmp(&(new.namespace(), new.name())),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return changes,
        };

        match (old.next_if(|_| order.is_le()), new.next_if(|_| order.is_ge())) {
            (Some(old), Some(new)) if Arc::ptr_eq(old, new) || is_equivalent(old, new) => {}
            (old, new) => changes.push(Change { old: old.cloned(), new: new.cloned() }),
        }
    }
}
