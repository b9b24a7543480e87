//! The cache and the queue, and the event handlers that change them, as upstream's `eventhandlers.go`. Pure.

use std::collections::HashSet;
use std::sync::Arc;

use client::Key;

use crate::cache::{ClusterState, Placed, Volumes};
use crate::devices::Devices;
use crate::framework::{ClusterEvent, Diagnosis, EventContext, Framework};
use crate::groups::Groups;
use crate::node::{LabelSet, NodeProperties, PodInfo};
use crate::plugins::{self, dynamic_resources::has_claim_names};
use crate::profile::Settings;
use crate::queue::Queue;

/// The scheduler's mutable state. An assumed pod is in the cache, and in flight in the queue, until the watch shows
/// it bound.
pub(super) struct State {
    pub(super) cluster: ClusterState,
    pub(super) queue: Queue,
    pub(super) frameworks: Frameworks,
    pub(super) groups: Groups,
    /// The UIDs of the pods at the permit stage.
    pub(super) at_permit: HashSet<Box<str>>,
    pub(super) attempt_resources: AttemptResources,
}

/// What the present attempt holds beside its pod, so that it can be given back after a panic.
#[derive(Default)]
pub(super) struct AttemptResources {
    pub(super) siblings: Vec<Arc<PodInfo>>,
    pub(super) placeholders: Vec<Key>,
    pub(super) devices: plugins::dynamic_resources::Plan,
}

/// The framework of each profile.
#[derive(Clone)]
pub(super) struct Frameworks(Arc<[Framework]>);

impl Frameworks {
    /// The position of the profile that a pod without a node asks for.
    pub(super) fn position(&self, pod: &PodInfo) -> Option<usize> {
        self.0.iter().position(|framework| framework.profile.name == pod.signature().scheduler)
    }

    /// The framework of a pod that was in the queue.
    pub(super) fn of(&self, pod: &PodInfo) -> &Framework {
        &self.0[self.position(pod).expect("only the pods of our profiles are queued")]
    }
}

impl State {
    pub(super) fn new(settings: &Settings, volumes: Arc<Volumes>, devices: Arc<Devices>) -> Self {
        Self {
            cluster: ClusterState::new(volumes, devices),
            queue: Queue::new(settings),
            frameworks: Frameworks(settings.profiles.iter().cloned().map(plugins::framework).collect()),
            groups: Groups::default(),
            at_permit: HashSet::new(),
            attempt_resources: AttemptResources::default(),
        }
    }

    /// Requeues the pods that the event, which the cluster already shows, may help.
    pub(super) fn requeue(&mut self, event: ClusterEvent, node: Option<&str>, pod: Option<&PodInfo>) {
        self.requeue_unschedulable(&EventContext { event, node, pod });
        let (cluster, frameworks) = (self.cluster.view(), &self.frameworks);
        let Some(node) =
            node.filter(|_| event != ClusterEvent::PodPlaced).and_then(|name| cluster.node(name))
        else {
            return;
        };
        // Victims were evicted for these pods, so they skip their back-off.
        for nominee in node.nominees() {
            if frameworks.of(nominee).fits_nominated_node(nominee, node, cluster) {
                self.queue.activate(&nominee.key);
            } else {
                self.queue.requeue_pod(&nominee.key);
            }
        }
    }

    /// Requeues the pods that may use the capacity which a pod has given up, if it has.
    pub(super) fn requeue_for_freed(&mut self, placement: Option<Placed>) {
        if let Some(Placed { node, info }) = placement {
            self.requeue(ClusterEvent::PodRemoved, Some(&node), Some(&info));
        }
    }

    /// Requeues pods for capacity that an attempt held only while it called extenders. Unlike [`Self::requeue_for_freed`] it
    /// activates no nominated pod, which may be a member of that attempt and would start the next at once.
    pub(super) fn requeue_for_released(&mut self, placement: Option<Placed>) {
        if let Some(Placed { node, info }) = placement {
            self.requeue_unschedulable(&EventContext {
                event: ClusterEvent::PodRemoved,
                node: Some(&node),
                pod: Some(&info),
            });
        }
    }

    fn requeue_unschedulable(&mut self, context: &EventContext<'_>) {
        let (cluster, frameworks) = (self.cluster.view(), &self.frameworks);
        self.queue.requeue(context, &|pod, queueing_hints| {
            frameworks.of(pod).should_requeue(pod, queueing_hints, context, cluster)
        });
    }

    pub(super) fn namespace_changed(&mut self, name: &str, labels: Option<LabelSet>) {
        if self.cluster.view().namespaces.get(name) != labels.as_ref() {
            self.cluster.set_namespace(name, labels);

            // Labels matter only through the namespace's pods, and a new namespace has none.
            if self.queue.awaits(ClusterEvent::Namespace)
                && self.cluster.keys().chain(self.queue.keys()).any(|pod| pod.namespace == name)
            {
                self.requeue(ClusterEvent::Namespace, None, None);
            }
        }
    }

    pub(super) fn service_changed(&mut self, key: &Key, selector: Option<LabelSet>) {
        if self.cluster.view().services.get(key) != selector.as_ref() {
            self.cluster.set_service(key, selector);
            self.requeue(ClusterEvent::Service, None, None);
        }
    }

    pub(super) fn node_changed(&mut self, node: NodeProperties) {
        let name = node.name.clone();
        if self.cluster.set_node(node) {
            self.requeue(ClusterEvent::Node, Some(&name), None);
        }
    }

    pub(super) fn node_deleted(&mut self, name: &str) {
        for nominee in self.cluster.remove_node(name) {
            self.queue.requeue_pod(&nominee.key);
        }
        // It may have been the emptiest topology domain, or have held a pod that kept others away.
        self.requeue(ClusterEvent::Node, Some(name), None);
    }

    /// Handles the addition or update of any pod.
    pub(super) fn pod_changed(&mut self, pod: Arc<PodInfo>) {
        for member in self.groups.set_and_unpark(&pod) {
            self.queue.requeue_pod(&member);
        }
        match pod.node.clone() {
            _ if pod.is_finished => self.remove_pod(&pod.key),
            Some(node) => self.pod_bound(&node, pod),
            None if self.is_schedulable(&pod) => self.pod_pending(pod),
            None => self.remove_pod(&pod.key),
        }
    }

    pub(super) fn pod_deleted(&mut self, key: &Key) {
        self.groups.remove(key);
        self.remove_pod(key);
    }

    /// Removes a pod that is neither ours to schedule nor uses a node.
    fn remove_pod(&mut self, key: &Key) {
        self.queue.remove(key);
        let placement = self.cluster.remove(key);
        self.requeue_for_freed(placement);
    }

    /// Nominates an in-flight pod for this node, or for none.
    pub(super) fn nominate(&mut self, node: Option<&str>, pod: &Arc<PodInfo>) {
        let placement = self.cluster.nominate(node, pod);
        self.requeue_for_freed(placement);
    }

    /// From now on, an event that may change the diagnosis requeues the in-flight pod.
    pub(super) fn register_hints(&mut self, pod: &Arc<PodInfo>, diagnosis: &Diagnosis) {
        if !diagnosis.plugins.is_empty() {
            let by = diagnosis.plugins.iter().copied().collect();
            self.queue
                .register_hints(pod, self.frameworks.of(pod).queueing_hints(pod, by, self.cluster.view()));
        }
    }

    /// Upstream's `ForgetPod`: undoes an assumption, unless the watch has since shown where the pod is.
    pub(super) fn forget_assumed(&mut self, pod: &Arc<PodInfo>) -> bool {
        let is_assumed = self.cluster.is_assumed(pod);
        if is_assumed {
            self.queue.demote(&pod.key);
            let placement = self.cluster.remove(&pod.key);
            self.requeue_for_freed(placement);
        }
        is_assumed
    }

    /// Counts a pod on this node and on no other.
    pub(super) fn move_to(&mut self, node: &str, pod: Arc<PodInfo>) {
        let placement = self.cluster.remove(&pod.key);
        self.cluster.place(node, pod.clone());
        self.requeue_for_freed(placement);
        self.requeue(ClusterEvent::PodPlaced, Some(node), Some(&pod));
    }

    fn pod_bound(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.queue.remove(&pod.key);
        let known =
            self.cluster.placed(&pod.key).filter(|known| *known.node == *node && known.info.counts_as(&pod));
        let Some(was_assumed) = known.map(|known| known.info.node.is_none()) else {
            return self.move_to(node, pod);
        };
        self.cluster.refresh(pod.clone());
        if was_assumed {
            self.requeue(ClusterEvent::PodPlaced, Some(node), Some(&pod));
        }
    }

    fn pod_pending(&mut self, pod: Arc<PodInfo>) {
        let old = self.queue.get(&pod.key).filter(|old| old.uid == pod.uid).cloned();
        if old.is_none() {
            // A recreated pod, or the pod itself before a restore took it back to waiting.
            self.remove_pod(&pod.key);
        }
        let is_same = old
            .as_ref()
            .is_some_and(|old| Arc::ptr_eq(old.signature(), pod.signature()) && old.counts_as(&pod));
        // An unchanged status may be older than our own nomination.
        if old.as_ref().and_then(|old| old.nominated()) != pod.nominated() {
            if self.cluster.view().nomination(&pod) != pod.nominated() {
                // The pod's last attempt did not make this change, so its queueing hints are outdated.
                self.queue.requeue_pod(&pod.key);
            }
            self.nominate(pod.nominated(), &pod);
        } else if !is_same && let Some(node) = self.cluster.view().nomination(&pod).map(str::to_owned) {
            self.nominate(Some(&node), &pod);
        }
        if is_same { self.queue.refresh(pod) } else { self.queue.set(pod) }
    }

    /// Whether the pod names one of our profiles, has no gates, has its resource claims and is not terminating.
    fn is_schedulable(&self, pod: &PodInfo) -> bool {
        !pod.is_terminating
            && !pod.signature().is_gated
            && self.frameworks.position(pod).is_some()
            && has_claim_names(pod)
    }
}
