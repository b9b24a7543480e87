//! The pod workers: one task for each pod, which admits, syncs and terminates it. Upstream: `podWorkers`.

pub(crate) mod admission;
pub(crate) mod allocation_manager;
pub(crate) mod disk_usage;
pub(crate) mod plan;
pub(crate) mod pleg;
pub(crate) mod trial;

mod error;
mod eviction;
mod exit_watcher;
mod hooks;
mod in_flight;
mod interrupt;
mod orphans;

mod pod_volumes;
mod resize;
mod sandbox;
mod start;
mod stop;
#[cfg(test)]
pub(crate) mod tests;
mod user_namespace;
mod worker;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{Cache, Change, Key, Object};
use k8s_openapi::api::core::v1::{Pod, Service};
use parking_lot::Mutex;
use process::Drain;
use tokio::sync::{Notify, watch};

use crate::cluster::events::Events;
use crate::cluster::{self, Cluster};
use crate::cri::Runtime;
use crate::devices::{DeviceManager, Workers};
use crate::images::ImageManager;
use crate::node::NodeState;
use crate::node::cgroups::CgroupManager;
use crate::settings::Settings;
use crate::spec::{DesiredState, has_terminal_phase, mirror};
use crate::status::eviction::Eviction;
use crate::status::manager::Report;
use crate::volumes::VolumeManager;
use crate::volumes::watches::ObjectWatches;

pub(crate) use allocation_manager::AllocationManager;
pub(crate) use eviction::{Evictions, PendingEviction};

/// The components that all pod workers share.
pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) events: Events,
    pub(crate) images: ImageManager,
    pub(crate) volumes: Arc<VolumeManager>,
    /// Watches of the ConfigMaps and Secrets that volumes project.
    pub(crate) watches: ObjectWatches,
    pub(crate) cgroups: CgroupManager,
    /// The Services from which environment variables are generated.
    pub(crate) services: Cache<Service>,
    pub(crate) node: NodeState,
    pub(crate) allocations: AllocationManager,
    pub(crate) devices: DeviceManager,
    pub(crate) evictions: Evictions,
}

struct Handle {
    desired: watch::Sender<DesiredState>,
    wake: Arc<Notify>,
    api_pod_changed: Arc<Notify>,
    reports: watch::Receiver<Report>,
    /// The pod came back during its removal, as after a restore. It gets a new worker afterwards.
    returned: Option<Arc<Pod>>,
}

/// All workers, by the uid of their pods. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PodWorkers {
    shared: Arc<Shared>,
    workers: Arc<Mutex<HashMap<String, Handle>>>,
    keeps_static_orphans: Arc<AtomicBool>,
    drain: Drain,
}

impl PodWorkers {
    pub(crate) fn new(shared: Arc<Shared>, drain: &Drain) -> Self {
        Self { shared, workers: Arc::default(), keeps_static_orphans: Arc::default(), drain: drain.clone() }
    }

    /// Dispatches a change from the pod informer. Upstream: `HandlePodAdditions`, `-Updates` and `-Removes`.
    pub(crate) fn changed(&self, change: &Change<Pod>) {
        if mirror::is_mirror(change.object()) {
            return self.mirror_changed(change);
        }
        match (&change.old, &change.new) {
            // A new pod of the same name: the old one's deletion was missed.
            (Some(old), Some(new)) if old.uid() != new.uid() => {
                self.update_pod(old.uid(), DesiredState::Remove(Some(old.clone())));
                self.update_pod(new.uid(), DesiredState::Run(new.clone()));
            }
            (_, Some(new)) => self.update_pod(new.uid(), DesiredState::Run(new.clone())),
            (Some(old), None) => self.update_pod(old.uid(), DesiredState::Remove(Some(old.clone()))),
            (None, None) => {}
        }
    }

    /// Recreates a deleted mirror pod, and deletes one that has no static pod.
    fn mirror_changed(&self, change: &Change<Pod>) {
        let mirror = change.object().clone();
        let workers = self.workers.lock();
        let shows =
            |desired: &DesiredState| matches!(desired, DesiredState::Run(pod) if pod.key() == mirror.key());
        if let Some(handle) = workers.values().find(|handle| shows(&handle.desired.borrow())) {
            if change.new.as_ref().is_none_or(|new| new.is_terminating()) {
                handle.desired.send_modify(|_| {});
            } else {
                handle.api_pod_changed.notify_one();
            }
        } else if change.new.is_some() {
            let cluster = self.shared.cluster.clone();
            self.drain.spawn_until_drain("mirror", async move {
                cluster::delete_mirror(&*cluster, &mirror).await;
            });
        }
    }

    /// Sets a pod's desired state, and spawns its worker if it has none. Upstream: `UpdatePod`. The worker is woken
    /// only by changes that need a sync, since its own status updates come back through the watch.
    pub(crate) fn update_pod(&self, uid: &str, desired: DesiredState) {
        if matches!(desired, DesiredState::Remove(_)) {
            // Released at once: its replacement may be admitted next, and a rejection is final.
            self.shared.allocations.release(uid);
        }
        let mut workers = self.workers.lock();
        // Readers wait for the lock, and so see what follows.
        self.shared.node.pods_changed.send_replace(());
        let Some(handle) = workers.get_mut(uid) else {
            workers.insert(uid.to_owned(), self.spawn(uid, desired));
            return;
        };
        handle.returned = None;
        let is_removing = matches!(*handle.desired.borrow(), DesiredState::Remove(_));
        if is_removing && let DesiredState::Run(pod) = desired {
            handle.returned = Some(pod);
            return;
        }
        let woken = handle.desired.send_if_modified(|current| {
            let needs_sync = needs_sync(current, &desired);
            *current = desired;
            needs_sync
        });
        if !woken {
            handle.api_pod_changed.notify_one();
        }
    }

    /// Removes what is left of an unknown pod, unless the pod has got a worker since the caller looked.
    fn remove_orphan(&self, uid: &str) {
        self.workers
            .lock()
            .entry(uid.to_owned())
            .or_insert_with(|| self.spawn(uid, DesiredState::Remove(None)));
    }

    fn spawn(&self, uid: &str, desired: DesiredState) -> Handle {
        let desired = watch::Sender::new(desired);
        let wake = Arc::new(Notify::new());
        let worker = worker::PodWorker::new(self.shared.clone(), uid, desired.subscribe(), wake.clone());
        let reports = worker.reports.subscribe();
        let handle = Handle { desired, wake, api_pod_changed: Arc::default(), reports, returned: None };
        let (pods, uid, api_pod_changed) = (self.clone(), uid.to_owned(), handle.api_pod_changed.clone());
        self.drain.spawn_until_drain("pod", async move {
            worker.run(api_pod_changed, &pods.drain).await;
            let mut workers = pods.workers.lock();
            if let Some(pod) = workers.remove(&uid).and_then(|handle| handle.returned) {
                workers.insert(uid.clone(), pods.spawn(&uid, DesiredState::Run(pod)));
            }
        });
        handle
    }

    /// Whether a pod of this name is being removed.
    pub(crate) fn is_being_removed(&self, key: &Key) -> bool {
        let leaves =
            |desired: &DesiredState| matches!(desired, DesiredState::Remove(Some(pod)) if pod.key() == *key);
        self.workers.lock().values().any(|handle| leaves(&handle.desired.borrow()))
    }

    /// Sets whether unknown static pods are left alone, because an unreadable manifest may be theirs.
    pub(crate) fn keep_static_orphans(&self, spare: bool) {
        self.keeps_static_orphans.store(spare, Ordering::SeqCst);
    }

    fn keeps_orphan(&self, uid: &str) -> bool {
        uid == trial::UID || mirror::is_static_uid(uid) && self.keeps_static_orphans.load(Ordering::SeqCst)
    }

    /// Whether the pod has a worker.
    fn has_worker(&self, uid: &str) -> bool {
        self.workers.lock().contains_key(uid)
    }

    /// Triggers a sync of the pod; false if it has no worker.
    pub(crate) fn wake(&self, uid: &str) -> bool {
        let workers = self.workers.lock();
        workers.get(uid).map(|handle| handle.wake.notify_one()).is_some()
    }

    /// Triggers a sync of every pod, as after the network has become ready.
    pub(crate) fn wake_all(&self) {
        self.workers.lock().values().for_each(|handle| handle.wake.notify_one());
    }

    /// The pods that are to run here, in the order of their names.
    pub(crate) fn list(&self) -> Vec<Arc<Pod>> {
        let workers = self.workers.lock();
        let pods = workers.values().filter_map(|handle| handle.desired.borrow().pod_to_run());
        let mut pods: Vec<_> = pods.collect();
        pods.sort_by_key(|pod| pod.key());
        pods
    }

    /// The pods that are to run here, each with its worker's latest report.
    pub(crate) fn reports(&self) -> Vec<(Arc<Pod>, Report)> {
        let report = |handle: &Handle| {
            let pod = handle.desired.borrow().pod_to_run()?;
            Some((pod, handle.reports.borrow().clone()))
        };
        self.workers.lock().values().filter_map(report).collect()
    }

    /// The admitted pods whose containers may run, terminating ones included, with their allocated resources.
    pub(crate) fn active(&self) -> Vec<Arc<Pod>> {
        let workers = self.workers.lock();
        let active = workers.values().filter(|handle| handle.reports.borrow().may_run);
        let pods = active.filter_map(|handle| handle.desired.borrow().pod_to_run());
        let pods: Vec<_> = pods.collect();
        drop(workers);
        let Shared { events, allocations, .. } = &*self.shared;
        pods.iter()
            .filter_map(|pod| {
                events.contain(pod, "reading the pod's resources", || allocations.allocated(pod))
            })
            .collect()
    }

    /// Ends the pod as `Failed`, whether or not the result is awaited. That is true once its containers, logs
    /// and volumes are removed, and false for an unknown pod or long after the grace period.
    pub(crate) fn evict(&self, uid: &str, eviction: Eviction) -> impl Future<Output = bool> + use<> {
        let pod = self.workers.lock().get(uid).and_then(|handle| handle.desired.borrow().pod());
        let evicting = pod.and_then(|pod| self.shared.evictions.order(&pod, eviction));
        async move {
            let Some(mut evicting) = evicting else { return false };
            evicting.until(|report| report.finished).await
        }
    }

    /// The pods of which something may still run; `None` for one whose specification is unknown.
    pub(crate) fn unfinished(&self) -> Vec<Option<Arc<Pod>>> {
        let workers = self.workers.lock();
        let unfinished = workers.values().filter(|handle| !handle.reports.borrow().finished);
        let pods = unfinished.map(|handle| handle.desired.borrow().pod());
        pods.collect()
    }

    /// Stops all workers, as the kubelet's exit does. Containers keep running.
    #[cfg(test)]
    pub(crate) fn stop(&self) {
        self.drain.begin();
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }
}

/// Whether a change of the desired state requires a sync.
fn needs_sync(old: &DesiredState, new: &DesiredState) -> bool {
    let (DesiredState::Run(old), DesiredState::Run(new)) = (old, new) else { return true };
    let (before, after) = (&old.metadata, &new.metadata);
    let gates = new.spec.as_ref().and_then(|spec| spec.readiness_gates.as_ref());
    let has_gates = gates.is_some_and(|gates| !gates.is_empty());
    let conditions = |pod: &Pod| pod.status.as_ref().and_then(|status| status.conditions.clone());
    before.deletion_timestamp != after.deletion_timestamp
        || before.deletion_grace_period_seconds != after.deletion_grace_period_seconds
        || before.labels != after.labels
        || before.annotations != after.annotations
        || before.generation != after.generation
        || old.spec != new.spec
        || has_terminal_phase(old) != has_terminal_phase(new)
        || (has_gates && conditions(old) != conditions(new))
}

impl Workers for PodWorkers {
    fn list(&self) -> Vec<Arc<Pod>> {
        PodWorkers::list(self)
    }

    fn wake(&self, uid: &str) {
        PodWorkers::wake(self, uid);
    }
}
