//! Upstream's unschedulablePods, grouped into classes that the same events requeue, so that a QueueingHint runs once
//! for each class however many pods it has.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use client::Key;

use crate::framework::{ClusterEvent, EventContext, QueueingHints};
use crate::node::PodInfo;

/// The total size of the pods whose hints are evaluated for one event. Further classes are requeued unchecked.
const MAX_EVENT_COST: usize = 1_000_000;
/// What a class costs beside its size.
const CLASS_COST: usize = 50;

/// What the pods of a class have in common. Addresses stand for shared values, which the class's example keeps alive.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct EquivalenceClass {
    signature: usize,
    labels: Option<(usize, Option<String>)>,
    queueing_hints: QueueingHints,
}

#[derive(Debug)]
struct Members {
    example: Arc<PodInfo>,
    keys: BTreeSet<Key>,
}

#[derive(Debug, Default)]
pub(super) struct UnschedulablePods {
    classes: HashMap<Arc<EquivalenceClass>, Members>,
    by_trigger: HashMap<(ClusterEvent, Option<String>), HashSet<Arc<EquivalenceClass>>>,
}

impl UnschedulablePods {
    pub(super) fn add(&mut self, pod: &Arc<PodInfo>, queueing_hints: QueueingHints) -> Arc<EquivalenceClass> {
        let labels = queueing_hints
            .depends_on_labels
            .then(|| (Arc::as_ptr(&pod.labels).addr(), pod.owner().map(str::to_owned)));
        let entry = self.classes.entry(Arc::new(EquivalenceClass {
            signature: Arc::as_ptr(pod.signature()).addr(),
            labels,
            queueing_hints,
        }));
        let class = entry.key().clone();
        let members = entry.or_insert_with(|| {
            for trigger in &class.queueing_hints.triggers {
                self.by_trigger.entry(trigger.clone()).or_default().insert(class.clone());
            }
            Members { example: pod.clone(), keys: BTreeSet::new() }
        });
        members.keys.insert(pod.key.clone());
        class
    }

    pub(super) fn remove(&mut self, key: &Key, class: &EquivalenceClass) {
        if !self
            .classes
            .get_mut(class)
            .is_some_and(|members| members.keys.remove(key) && members.keys.is_empty())
        {
            return;
        }
        self.classes.remove(class);
        for trigger in &class.queueing_hints.triggers {
            if self
                .by_trigger
                .get_mut(trigger)
                .is_some_and(|classes| classes.remove(class) && classes.is_empty())
            {
                self.by_trigger.remove(trigger);
            }
        }
    }

    pub(super) fn awaits(&self, event: ClusterEvent) -> bool {
        self.by_trigger.contains_key(&(event, None))
    }

    /// The pods of the classes whose example the event helps.
    pub(super) fn pods_to_requeue(
        &self,
        context: &EventContext<'_>,
        helps: &dyn Fn(&PodInfo, &QueueingHints) -> bool,
    ) -> Vec<Key> {
        if self.classes.is_empty() {
            return Vec::new();
        }
        let triggers = [None].into_iter().chain(context.node.map(|node| Some(node.to_owned())));
        let classes = triggers.filter_map(|node| self.by_trigger.get(&(context.event, node))).flatten();
        let mut cost = 0;
        let mut should_requeue = |example: &PodInfo, queueing_hints: &QueueingHints| {
            cost += CLASS_COST + example.signature().size.as_ref().map_or(MAX_EVENT_COST, |size| *size);
            cost > MAX_EVENT_COST
                || process::contain_object(&example.quarantine_key(), || helps(example, queueing_hints))
                    .unwrap_or(true)
        };
        let pods_to_requeue = classes
            .map(|class| (class, &self.classes[class]))
            .filter(|(class, members)| should_requeue(&members.example, &class.queueing_hints));
        pods_to_requeue.flat_map(|(_, members)| members.keys.iter().cloned()).collect()
    }
}
