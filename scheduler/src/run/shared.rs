//! The cluster and the queue, as watch events change them.

use std::sync::Arc;

use client::{Change, Key, Object};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::NAME;
use crate::cache::{ClusterState, is_finished, node_of, nominated_node, offers_more};
use crate::devices::{Devices, allocation_of, consumers};
use crate::framework::Event;
use crate::node::PodInfo;
use crate::plugins::dynamic_resources::has_claim_names;
use crate::queue::Queue;

/// Whoever needs both locks takes `queue` first. A pod leaves the queue before `cluster` hears of it.
pub(super) struct Shared {
    pub(super) cluster: Mutex<ClusterState>,
    pub(super) queue: Mutex<Queue>,
    pub(super) news: Notify,
    /// Its own lock is taken last.
    pub(super) devices: Arc<Devices>,
}

impl Shared {
    pub(super) fn wake(&self, event: Event) {
        self.queue.lock().wake(event);
        self.news.notify_one();
    }

    /// Records a decision, unless the pod was bound, deleted or recreated while it was made.
    pub(super) fn while_taken<T>(
        &self,
        pod: &PodInfo,
        record: impl FnOnce(&mut ClusterState) -> T,
    ) -> Option<T> {
        let queue = self.queue.lock();
        queue.is_taken(pod).then(|| record(&mut self.cluster.lock()))
    }

    pub(super) fn namespace_changed(&self, change: &Change<Namespace>) {
        let labels = |namespace: &Option<Arc<Namespace>>| {
            Some(namespace.as_ref()?.metadata.labels.clone().unwrap_or_default())
        };
        if labels(&change.old) != labels(&change.new) {
            self.cluster.lock().set_namespace(change.object().name(), labels(&change.new));
            // To a namespaceSelector it is as if the namespace's pods had just been placed.
            self.wake(Event::PodPlaced);
        }
    }

    pub(super) fn node_changed(&self, change: &Change<Node>) {
        self.cluster.lock().set_node(change.object().name(), change.new.clone());
        // A deletion may help too: it can remove the emptiest topology domain.
        if change.old.as_ref().zip(change.new.as_ref()).is_none_or(|(old, new)| offers_more(old, new)) {
            self.wake(Event::Node);
        }
    }

    pub(super) fn slice_changed(&self, change: &Change<ResourceSlice>) {
        self.devices.inventory.write().set_slice(change.old.as_deref(), change.new.clone());
        self.wake(Event::Device);
    }

    pub(super) fn claim_changed(&self, change: &Change<ResourceClaim>) {
        let has_landed = self.devices.inventory.write().set_claim(change.object(), change.new.is_none());
        let may_help = change.old.as_ref().zip(change.new.as_ref()).is_none_or(|(old, new)| {
            allocation_of(old) != allocation_of(new)
                || consumers(old).len() > consumers(new).len()
                || old.metadata.owner_references != new.metadata.owner_references
        });
        if has_landed || may_help {
            self.wake(Event::Device);
        }
    }

    pub(super) fn pod_changed(&self, change: &Change<Pod>) {
        let key = change.object().key();
        let Some(pod) = change.new.as_ref().filter(|pod| !is_finished(pod)) else { return self.forget(&key) };
        match node_of(pod) {
            Some(node) => self.pod_bound(node, PodInfo::new(pod.clone())),
            None if is_ours(pod) => {
                // Only a restore takes a pod back to waiting.
                let old = change
                    .old
                    .as_deref()
                    .filter(|old| node_of(old).is_none() && is_ours(old) && !is_finished(old));
                if old.is_none() {
                    self.forget(&key);
                }
                self.pod_waits(old, Arc::new(PodInfo::new(pod.clone())));
            }
            None => self.forget(&key),
        }
    }

    fn forget(&self, key: &Key) {
        self.queue.lock().remove(key);
        if self.cluster.lock().remove(key) {
            self.wake(Event::PodGone);
        }
    }

    fn pod_bound(&self, node: &str, info: PodInfo) {
        self.queue.lock().remove(&info.key);
        let mut cluster = self.cluster.lock();
        let may_free_room = match cluster.placed(&info.key) {
            Some((_, known)) if same_for_us(known, &info) => return,
            Some((before, known)) => before != node || node_of(&known.pod).is_some(),
            None => cluster.nominate(None, &info),
        };
        cluster.place(node, Arc::new(info));
        drop(cluster);
        self.wake(if may_free_room { Event::PodGone } else { Event::PodPlaced });
    }

    fn pod_waits(&self, old: Option<&Pod>, info: Arc<PodInfo>) {
        // An unchanged status may be older than our own nomination.
        let nominated = nominated_node(&info.pod);
        if old.and_then(nominated_node) != nominated && self.cluster.lock().nominate(nominated, &info) {
            self.wake(Event::PodGone);
        }
        if old.is_none_or(|old| waits_differently(old, &info.pod)) {
            self.queue.lock().set(info);
            self.news.notify_one();
        } else {
            self.queue.lock().refresh(info);
        }
    }
}

/// Whether a placed pod has changed in nothing that decisions about others look at.
fn same_for_us(known: &PodInfo, now: &PodInfo) -> bool {
    known.pod.uid() == now.pod.uid()
        && node_of(&known.pod) == node_of(&now.pod)
        && known.labels() == now.labels()
        && known.requests == now.requests
        && known.pod.is_terminating() == now.pod.is_terminating()
}

/// Whether a waiting pod changed in something that decisions look at: worth a new attempt.
fn waits_differently(old: &Pod, new: &Pod) -> bool {
    let claims = |pod: &Pod| pod.status.as_ref().and_then(|status| status.resource_claim_statuses.clone());
    old.uid() != new.uid()
        || old.metadata.labels != new.metadata.labels
        || old.spec != new.spec
        || claims(old) != claims(new)
}

/// A pod that asks for this scheduler, may start, has its resource claims and is not on its way out.
fn is_ours(pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    !pod.is_terminating()
        && spec.scheduler_name.as_deref().unwrap_or(NAME) == NAME
        && spec.scheduling_gates.as_ref().is_none_or(Vec::is_empty)
        && has_claim_names(pod)
}
