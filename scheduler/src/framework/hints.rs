//! QueueingHints: which cluster events may make an unschedulable pod schedulable.

use super::{Attempt, ClusterEvent, EventContext, Filters, Framework};
use crate::cache::Cluster;
use crate::node::{NodeInfo, PodInfo};

/// The events that an unschedulable pod waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct QueueingHints {
    /// The events to look at, each with the only node on which it matters, if there is such a one.
    pub(crate) triggers: Vec<(ClusterEvent, Option<String>)>,
    /// Whether the pod's labels and owner decide what helps it, beside its signature.
    pub(crate) depends_on_labels: bool,
    /// The plugins that rejected it.
    rejected_by: Vec<&'static str>,
    /// Whether one of the rejecting plugins is local.
    has_local_rejection: bool,
    may_preempt: bool,
}

impl Framework {
    /// The hints for a pod that these plugins have just rejected.
    pub(crate) fn queueing_hints(
        &self,
        pod: &PodInfo,
        rejected_by: Vec<&'static str>,
        cluster: &Cluster,
    ) -> QueueingHints {
        let events = self.plugins(&rejected_by).flat_map(|plugin| plugin.events_to_register());
        let mut triggers: Vec<_> = events.map(|event| (*event, None)).collect();
        let depends_on_labels = triggers.contains(&(ClusterEvent::PodPlaced, None));
        let has_local_rejection = self.plugins(&rejected_by).any(|plugin| plugin.is_local());
        if has_local_rejection {
            let pinned = self.pinned(pod).filter(|names| names.len() == 1).and_then(|names| names.first());
            triggers
                .extend([ClusterEvent::Node, ClusterEvent::PodRemoved].map(|event| (event, pinned.cloned())));
        }
        triggers.sort();
        triggers.dedup();
        let may_preempt =
            self.profile.preempts && pod.signature().may_preempt && cluster.nomination(pod).is_none();
        QueueingHints { triggers, depends_on_labels, rejected_by, has_local_rejection, may_preempt }
    }

    /// Whether the event, which the cluster already shows, may let a pod of this signature and interest fit or preempt.
    pub(crate) fn should_requeue(
        &self,
        pod: &PodInfo,
        queueing_hints: &QueueingHints,
        context: &EventContext<'_>,
        cluster: &Cluster,
    ) -> bool {
        let mut concerned = self
            .plugins(&queueing_hints.rejected_by)
            .filter(|plugin| plugin.events_to_register().contains(&context.event));
        if concerned.any(|plugin| plugin.should_requeue(pod, context, cluster)) {
            return true;
        }
        let changed = context
            .node
            .filter(|_| queueing_hints.has_local_rejection && context.event != ClusterEvent::PodPlaced);
        changed.and_then(|name| cluster.node(name)).is_some_and(|node| {
            let attempt = Attempt::local(self, pod, cluster);
            let fits = |node: &NodeInfo| attempt.run_filters(node, Filters::Local).is_none();
            let has_victims = queueing_hints.may_preempt && !node.below(pod.priority).is_empty();
            fits(node) || has_victims && fits(&node.without_pods_below(pod.priority))
        })
    }

    /// The plugins that still reject these nodes, by index, once all pods of lower priority are gone. A node reports
    /// only its first rejection, so the diagnosis may lack them.
    pub(crate) fn against_preemption(
        &self,
        pod: &PodInfo,
        nodes: &[usize],
        cluster: &Cluster,
    ) -> Vec<&'static str> {
        let nodes = nodes.iter().map(|index| &cluster.nodes[*index]);
        let mut nodes = nodes.filter(|node| !node.below(pod.priority).is_empty()).peekable();
        let attempt = nodes.peek().and_then(|_| Attempt::pre_filter(self, pod, cluster).ok());
        let Some(attempt) = attempt.filter(|attempt| !attempt.has_only_local_filters()) else {
            return Vec::new();
        };
        let rejections = nodes
            .take_while(|_| attempt.check_time().is_ok())
            .filter_map(|node| attempt.run_filters(&node.without_pods_below(pod.priority), Filters::All));
        rejections.map(|(plugin, _)| plugin).collect()
    }

    /// Whether all local plugins accept a pod on its nominated node.
    pub(crate) fn fits_nominated_node(&self, nominee: &PodInfo, node: &NodeInfo, cluster: &Cluster) -> bool {
        let fits = || {
            Attempt::local(self, nominee, cluster).for_itself().run_filters(node, Filters::Local).is_none()
        };
        nominee.signature().size.is_ok()
            && process::contain_object(&nominee.quarantine_key(), fits).unwrap_or(false)
    }
}
