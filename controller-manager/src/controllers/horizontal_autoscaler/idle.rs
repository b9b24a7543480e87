//! Autoscalers that cannot act until their target or one of its pods changes. These wait for the change, where upstream
//! polls them in every period.

use std::sync::Arc;
use std::time::Duration;

use client::{Change, Index, Key, Object, WorkQueue};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::core::v1::ReplicationController;
use parking_lot::Mutex;

use super::selector_index::SelectorIndex;
use super::target;
use crate::caches::Shared;
use crate::pods::{self, Pod};
use crate::setup::Setup;

/// How often an idle autoscaler is synced without a change, which keeps its Events from expiring.
pub(super) const RESYNC_PERIOD: Duration = Duration::from_mins(10);

/// The key of a scale target in the index of autoscalers.
pub(super) fn target_key(namespace: &str, (group, kind, name): (&str, &str, &str)) -> String {
    [namespace, group, kind, name].join("/")
}

/// Whether [`watch`] sees the changes of the autoscaler's target.
pub(super) fn is_target_watched(autoscaler: &HorizontalPodAutoscaler) -> bool {
    matches!(
        target(autoscaler),
        ("apps", "Deployment" | "ReplicaSet" | "StatefulSet", _) | ("", "ReplicationController", _)
    )
}

/// Whether all metrics are measured on pods, and none of these has started.
pub(super) fn waits_for_pods(autoscaler: &HorizontalPodAutoscaler, pods: &[Arc<Pod>]) -> bool {
    let mut metrics = autoscaler.spec.metrics.iter().flatten();
    metrics.all(|metric| matches!(metric.type_.as_str(), "Resource" | "ContainerResource" | "Pods"))
        && !pods.iter().any(|pod| has_started(pod))
}

/// Syncs an autoscaler within a period once its target changes or gets a started pod. An active autoscaler is due
/// earlier anyway, and so keeps its pace.
pub(super) fn watch(
    setup: &mut Setup,
    queue: &WorkQueue<Key>,
    by_target: &Index<HorizontalPodAutoscaler>,
    selectors: Arc<Mutex<SelectorIndex>>,
) {
    watch_targets::<Deployment>(setup, queue, by_target.clone());
    watch_targets::<ReplicaSet>(setup, queue, by_target.clone());
    watch_targets::<StatefulSet>(setup, queue, by_target.clone());
    watch_targets::<ReplicationController>(setup, queue, by_target.clone());

    let period = setup.flags.horizontal_autoscaler.sync_period;
    setup.watch(queue, move |change: &Change<Pod>, queue, _| {
        let [old, new] = [&change.old, &change.new].map(|pod| pod.as_deref().filter(|pod| has_started(pod)));
        if let Some(pod) = new.filter(|new| old.is_none_or(|old| old.labels != new.labels)) {
            let autoscalers = selectors.lock().candidates(pod.namespace(), &pod.labels);
            autoscalers.into_iter().for_each(|key| queue.add_after(key, period));
        }
    });
}

fn watch_targets<K: Object + Shared>(
    setup: &mut Setup,
    queue: &WorkQueue<Key>,
    by_target: Index<HorizontalPodAutoscaler>,
) {
    let period = setup.flags.horizontal_autoscaler.sync_period;
    setup.watch(queue, move |change: &Change<K>, queue, _| {
        let workload = change.object();
        for autoscaler in
            by_target.get(&target_key(workload.namespace(), (K::GROUP, K::KIND, workload.name())))
        {
            queue.add_after(autoscaler.key(), period);
        }
    });
}

fn has_started(pod: &Pod) -> bool {
    pods::phase(pod) != "Pending"
}
