//! The worker of one pod: it observes the runtime, plans, executes and reports in a loop. Upstream: `podWorkerLoop`
//! and `syncPod` (`Kubelet.SyncPod`).

use std::collections::HashMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use client::Object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use process::{Backoff, Drain, error_chain};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::admission::Admission;
use super::error::{Result, SyncError};
use super::exit_watcher::ExitWatcher;
use super::in_flight::InFlight;
use super::interrupt::{self, Uninterruptible};
use super::plan::{Plan, PlanInputs, Start, plan};
use super::pod_volumes::PodVolumes;
use super::resize::{self, ResizeActuator, ResizeRetry};
use super::start::StartContext;
use super::stop::{StopOptions, Stopper};
use super::{Shared, orphans, sandbox};
use crate::container::prober::ProbeManager;
use crate::cri::backoff::KeyedBackoff;
use crate::cri::labels::{container_hash, format_pod};
use crate::cri::logs::{self, rotate};
use crate::cri::message::{
    PodSandboxConfig, RemovePodSandboxRequest, StopContainerRequest, StopPodSandboxRequest,
};
use crate::cri::observed::{Instance, Observed, Observer};
use crate::cri::{self, CriResult, ignore_not_found};
use crate::metrics;
use crate::spec::budget::truncated;
use crate::spec::downward::DownwardContext;
use crate::spec::{self, DesiredState, Role, is_terminal_phase, mirror};
use crate::status::eviction::{Eviction, PREEMPTING};
use crate::status::manager::{Report, StatusManager};
use crate::status::{self, Failure, terminations};

/// The back-off after a failed sync.
const SYNC_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));
/// The delay between reads of the runtime during a slow operation.
const REPORT_RETRY: SignedDuration = SignedDuration::from_secs(1);
/// The retry delay after the pod's cgroup or resource claims could not be prepared.
const PREPARE_RETRY: SignedDuration = SignedDuration::from_secs(10);
/// The minimum time between two restarts of all containers. Crash back-off does not apply to removed containers.
const RESTART_ALL_INTERVAL: Duration = Duration::from_secs(2);
/// The grace period in seconds of an orphaned pod's containers.
const ORPHAN_GRACE: i64 = 10;
/// The limit on the waiting message of a container that could not be started.
const MAX_FAILURE_BYTES: usize = 16 << 10;
/// The limit on all waiting messages of a pod, in equal shares: its status must fit into the store.
const MAX_POD_FAILURE_BYTES: usize = 256 << 10;

/// When the worker syncs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// At once, to observe what this sync changed.
    Now,
    /// When woken, or at this time.
    Wait(Option<Timestamp>),
    /// Never: nothing is left of the pod.
    Done,
}

/// The worker of one pod.
pub(super) struct PodWorker {
    shared: Arc<Shared>,
    uid: String,
    desired: watch::Receiver<DesiredState>,
    wake: Arc<Notify>,
    pub(super) reports: watch::Sender<Report>,
    admission: Admission,
    observer: Observer,
    probes: ProbeManager,
    exits: ExitWatcher,
    /// The status generated last.
    status: Option<PodStatus>,
    /// Why containers could not be started, by name.
    failures: HashMap<String, Failure>,
    /// `CrashLoopBackOff`, by container name and hash.
    crashes: KeyedBackoff<(String, u32)>,
    storage: PodVolumes,
    /// Whether the pod has terminated and its final status is reported.
    ended: bool,
    /// Whether the terminated pod's volumes and cgroup are released.
    released: bool,
    /// Receives the request to evict the pod.
    eviction_requests: watch::Receiver<Option<Eviction>>,
    /// The accepted eviction. A pod that had already finished is not evicted.
    eviction: Option<Eviction>,
    resize_retry: Option<ResizeRetry>,
    /// When the grace period ends, once termination has begun. Nothing starts after that.
    kill_at: Option<Instant>,
    /// Whether the pod terminates because the node shuts down.
    is_shut_down: bool,
    /// The earliest time for the next restart of all containers.
    restart_all_at: Instant,
    uninterruptible: Arc<Uninterruptible>,
    /// The hash of each container's definition when it was last planned, by name.
    definitions: HashMap<String, u32>,
    seen_at: Instant,
}

impl PodWorker {
    pub(super) fn new(
        shared: Arc<Shared>,
        uid: &str,
        desired: watch::Receiver<DesiredState>,
        wake: Arc<Notify>,
    ) -> Self {
        let node_address = shared.node.addresses.first().cloned().unwrap_or_default();
        let reports = watch::Sender::new(Report::default());
        let directory = shared.settings.pod_directory(uid);
        let eviction_requests = shared.evictions.connect(uid, &directory, wake.clone(), reports.subscribe());
        let (runtime, events) = (shared.runtime.clone(), shared.events.clone());
        let eviction = eviction_requests.borrow().clone();
        Self {
            observer: Observer::new(shared.runtime.clone(), uid),
            probes: ProbeManager::new(runtime, events, node_address, wake.clone()),
            exits: ExitWatcher::new(shared.runtime.clone(), wake.clone()),
            uid: uid.to_owned(),
            admission: Admission::default(),
            status: None,
            failures: HashMap::new(),
            crashes: KeyedBackoff::default(),
            storage: PodVolumes::new(wake.clone()),
            ended: false,
            released: false,
            resize_retry: None,
            kill_at: None,
            is_shut_down: false,
            restart_all_at: Instant::now(),
            uninterruptible: Arc::default(),
            definitions: HashMap::new(),
            seen_at: Instant::now(),
            reports,
            eviction_requests,
            eviction,
            shared,
            desired,
            wake,
        }
    }

    /// Syncs the pod until it is removed.
    pub(super) async fn run(mut self, api_pod_changed: Arc<Notify>, drain: &Drain) {
        let status_manager = StatusManager {
            cluster: self.shared.cluster.clone(),
            reports: self.reports.subscribe(),
            desired: self.desired.clone(),
            api_pod_changed,
        };
        drain.spawn_until_drain("pod status", status_manager.run());
        let mut delay = SYNC_RETRY.initial;
        loop {
            let desired = self.desired.borrow_and_update().clone();
            let (start_time, kind) = (Instant::now(), if self.status.is_none() { "create" } else { "sync" });
            // `contained` boxes, so that a waiting worker does not keep the 40 KiB that a sync needs.
            let (next, kind) = match &desired {
                DesiredState::Run(pod) => {
                    (process::contained_object(("sync", &pod.metadata.uid), self.sync_pod(pod)).await, kind)
                }
                DesiredState::Remove(pod) => (
                    process::contained_object(("removal", self.uid.clone()), self.remove(pod.as_deref()))
                        .await,
                    "kill",
                ),
            };
            let next = match next {
                Ok(next) => next,
                Err(failure) => {
                    let recovered = process::contained(self.recover(&desired, failure)).await;
                    recovered.unwrap_or_else(|again| Err(process::ObjectFailure::from(again).into()))
                }
            };
            metrics::POD_WORKER_SECONDS
                .with_label_values(&[kind])
                .observe(start_time.elapsed().as_secs_f64());
            let next = match next {
                Ok(next) => {
                    delay = SYNC_RETRY.initial;
                    next
                }
                Err(error) => {
                    warn!(uid = self.uid, error = error_chain(&error), "cannot sync the pod");
                    let until = Timestamp::now() + delay;
                    delay = SYNC_RETRY.next(delay);
                    Next::Wait(Some(until))
                }
            };
            match next {
                Next::Now => {}
                Next::Wait(until) => self.wait(until).await,
                Next::Done => return self.shared.evictions.disconnect(&self.uid),
            }
        }
    }

    async fn wait(&mut self, until: Option<Timestamp>) {
        tokio::select! {
            // The sender lives until this worker ends.
            _ = self.desired.changed() => {}
            () = self.wake.notified() => {}
            () = interrupt::sleep_until(until) => {}
        }
    }

    /// Syncs a pod that is desired on this node: admits it, reports its status, and runs or terminates it.
    async fn sync_pod(&mut self, pod: &Arc<Pod>) -> Result<Next> {
        if self.ended {
            return self.release(pod).await;
        }
        let observed = self.observe().await?;
        let published = pod.status.clone().unwrap_or_default();
        let at_rest = !observed.is_running() && !observed.sandboxes.iter().any(|sandbox| sandbox.ready);
        let is_over = is_terminal_phase(published.phase.as_deref());
        if self.status.is_none() && is_over && at_rest && !status::shows_running(&published) {
            // The pod terminated before this kubelet started, so the stored status stands.
            self.report_terminal(published);
            return Ok(Next::Now);
        }
        let shutdown = self.shared.node.shutdown.clone();
        let shutdown_changed = shutdown.changed();
        // An evicted pod that has lost its sandbox must not be admitted again.
        self.admission.is_evicted = self.eviction.is_some();
        let reviewed = tokio::select! {
            biased;
            reviewed = self.admission.review(&self.shared, pod, &observed, &self.wake) => reviewed,
            // A deletion must not wait for the Node.
            Ok(()) = self.desired.changed() => return Ok(Next::Now),
            () = shutdown_changed => return Ok(Next::Now),
        };
        let pod = &match reviewed {
            Ok(allocated) => allocated,
            Err(rejected) => {
                self.report_terminal(*rejected);
                return Ok(Next::Now);
            }
        };
        self.forget_outdated_failures(pod);
        let mut status = self.generate_status(pod, &observed);
        let start_time = status.start_time.as_ref().map_or_else(Timestamp::now, |time| time.0);
        let deadline = interrupt::active_deadline(pod, start_time);
        // A pod that finished before its deadline keeps its phase, even if the kubelet sees that only later.
        let active_until = if is_terminal_phase(status.phase.as_deref()) {
            observed.last_exit(spec::of(pod))
        } else {
            Some(Timestamp::now())
        };
        let is_late = deadline.zip(active_until).is_some_and(|(deadline, until)| deadline <= until);
        if is_late && !is_over && self.kill_at.is_none() {
            self.shared.events.normal(pod, "DeadlineExceeded", status::DEADLINE);
            status::fail(pod, &mut status, "DeadlineExceeded", status::DEADLINE, Timestamp::now());
        }
        if !is_terminal_phase(status.phase.as_deref()) {
            self.accept_eviction(pod);
        }
        if let Some(eviction) = &self.eviction {
            status::disruption::mark_evicted(pod, &mut status, eviction, Timestamp::now());
        }
        let probe_results = &|id: &str| self.probes.results(id);
        let plan = plan(&PlanInputs { pod, observed: &observed, status: &status, probe_results });
        let is_done =
            is_terminal_phase(status.phase.as_deref()) || (plan.stop_pod && plan.create_sandbox.is_none());
        self.is_shut_down |= !is_done && shutdown.deadline(pod).is_some();
        self.report(status, true);
        if is_done || self.is_ending(pod) {
            return self.sync_terminating_pod(pod, observed).await;
        }
        let (updates, calls) = (self.desired.clone(), self.uninterruptible.clone());
        let ordered = interrupt::shutdown_or_eviction(shutdown.due(pod), self.eviction_requests.clone());
        let next = tokio::select! {
            biased;
            () = interrupt::wait(updates, start_time, ordered, &calls) => Next::Now,
            next = self.sync_containers(pod, &observed, plan) => next?,
        };
        Ok(match next {
            Next::Wait(until) => Next::Wait(until.into_iter().chain(deadline).min()),
            other => other,
        })
    }

    /// Whether no container will be started any more.
    fn is_ending(&self, pod: &Pod) -> bool {
        self.kill_at.is_some() || self.is_shut_down || self.eviction.is_some() || pod.is_terminating()
    }

    /// Accepts an eviction, and checkpoints it unless the pod is static: the next kubelet admits that again.
    fn accept_eviction(&mut self, pod: &Pod) {
        let order = self.eviction_requests.borrow().clone();
        if let Some(order) = order.filter(|order| self.eviction.as_ref() != Some(order)) {
            if !mirror::is_static(pod) {
                order.save(&self.shared.settings.pod_directory(&self.uid));
            }
            self.eviction = Some(order);
        }
    }

    /// Drops the start failures of changed containers, so that a new image skips the old one's back-off.
    fn forget_outdated_failures(&mut self, pod: &Pod) {
        for (_, container) in spec::all_containers(spec::of(pod)) {
            let hash = container_hash(&container);
            if self.definitions.insert(container.name.clone(), hash) != Some(hash) {
                self.failures.remove(&container.name);
            }
        }
    }

    /// Resizes, mounts and executes the plan for a pod that is to run.
    async fn sync_containers(&mut self, pod: &Arc<Pod>, observed: &Observed, mut plan: Plan) -> Result<Next> {
        if plan.restart_all {
            self.restart_all(pod, observed).await?;
            return Ok(Next::Now);
        }
        let resize = ResizeActuator { shared: &self.shared, admission: &mut self.admission, pod, observed };
        let resize_at = match resize.step(&mut self.resize_retry, &mut plan, &mut self.crashes).await {
            Ok(true) => return Ok(Next::Now),
            waiting => waiting.err(),
        };
        let now = Timestamp::now();
        let wake_at = self.defer_backed_off_starts(pod, &mut plan, now).into_iter().chain(resize_at).min();
        if plan == Plan::default() {
            let downward = self.downward_context(observed.addresses());
            let renew_at = self.storage.refresh(&self.shared, pod, &downward).await;
            return Ok(Next::Wait(wake_at.into_iter().chain(renew_at).min()));
        }
        if let Some(problem) =
            self.shared.node.network_problem().filter(|_| !spec::on_host_network(spec::of(pod)))
        {
            self.shared.events.warning(pod, "NetworkNotReady", format!("network is not ready: {problem}"));
            return Ok(Next::Wait(Some(now + SignedDuration::from_secs(10))));
        }
        if let Err(retry_at) = self.prepare(pod, observed).await {
            return Ok(Next::Wait(Some(retry_at)));
        }
        self.execute_plan(pod, observed, plan).await?;
        Ok(Next::Now)
    }

    /// Removes the starts that are in back-off from the plan. Returns when the first of them is due.
    fn defer_backed_off_starts(&self, pod: &Pod, plan: &mut Plan, now: Timestamp) -> Option<Timestamp> {
        let mut earliest: Option<Timestamp> = None;
        plan.start.retain(|start| {
            let failure = container(pod, *start).and_then(|container| self.failures.get(&container.name));
            let Some(failure) = failure.filter(|failure| failure.retry_at > now) else { return true };
            earliest = Some(earliest.map_or(failure.retry_at, |earliest| earliest.min(failure.retry_at)));
            false
        });
        // A container in an unknown state is killed along with its restart, not in a loop before it.
        let waits = |name: &str| self.failures.get(name).is_some_and(|failure| failure.retry_at > now);
        plan.kill.retain(|kill| kill.probe.is_some() || !waits(&kill.name));
        earliest
    }

    /// Creates the pod's cgroup, and prepares its resource claims and volumes. The error is when to retry.
    async fn prepare(&mut self, pod: &Arc<Pod>, observed: &Observed) -> Result<(), Timestamp> {
        let linux = resize::pod_settings(&self.shared, pod, &self.admission.unactuated);
        let mut ensured = self.shared.cgroups.ensure(pod, &linux, self.shared.settings.pod_max_pids).await;
        // An older kubelet's containers may use huge pages without having asked for them.
        if !observed.is_running() {
            ensured = ensured.and_then(|()| self.shared.cgroups.limit_huge_pages(pod));
        }
        if let Err(error) = ensured {
            let message = format!("unable to ensure pod container exists: {error}");
            self.shared.events.warning(pod, "FailedCreatePodContainer", message);
            return Err(Timestamp::now() + PREPARE_RETRY);
        }
        if let Err(error) = self.shared.devices.prepare(pod).await {
            self.shared.events.warning(pod, "FailedPrepareDynamicResources", error_chain(&error));
            return Err(Timestamp::now() + PREPARE_RETRY);
        }
        let downward = self.downward_context(observed.addresses());
        self.storage.prepare(&self.shared, pod, &downward).await
    }

    fn downward_context(&self, addresses: &[String]) -> DownwardContext {
        let node = &self.shared.node;
        let addresses = if addresses.is_empty() { &node.addresses } else { addresses };
        DownwardContext {
            addresses: addresses.to_vec(),
            node_addresses: node.addresses.clone(),
            allocatable: node.allocatable.clone(),
        }
    }

    /// Reports the final status of a pod whose containers have all stopped.
    fn finish(&mut self, pod: &Pod, mut status: PodStatus) {
        let now = Timestamp::now();
        status::terminate(pod, &mut status, now);
        if let Some(eviction) = &self.eviction {
            status::disruption::mark_evicted(pod, &mut status, eviction, now);
        } else if self.is_shut_down {
            status::disruption::mark_shutdown(pod, &mut status, now);
        }
        info!(pod = %pod.key(), phase = status.phase, "pod terminated");
        self.report_terminal(status);
    }

    /// Reports a terminal status and releases the pod's allocation.
    fn report_terminal(&mut self, status: PodStatus) {
        self.shared.allocations.release(&self.uid);
        self.ended = true;
        self.storage = PodVolumes::new(self.wake.clone());
        self.report(status, false);
    }

    /// Performs `RestartAllContainers` (KEP-5532): kills and removes all init and main containers, without hooks.
    /// The next plan starts them again in the same sandbox.
    async fn restart_all(&mut self, pod: &Arc<Pod>, observed: &Observed) -> CriResult<()> {
        let container = |one: &Instance| {
            spec::find_container(spec::of(pod), &one.name).filter(|(role, _)| *role != Role::Ephemeral)
        };
        let mut affected = observed.clone();
        affected.containers.retain(|one| container(one).is_some());
        let stopper = Stopper { shared: &self.shared, pod, observed: &affected };
        stopper.stop_containers(StopOptions::within(Duration::ZERO)).await?;
        let stopped = self.observe().await?;
        self.report_observed(pod, &stopped);
        tokio::time::sleep_until(self.restart_all_at).await;
        // The trigger goes last, so that a kubelet that is restarted halfway finds it and carries on.
        affected.containers.reverse();
        affected
            .containers
            .sort_by_key(|one| container(one).is_some_and(|(_, container)| one.restarts_all(&container)));
        for instance in &affected.containers {
            // Only the newest log stays: housekeeping finds logs through their containers.
            if let Some(previous) = instance.restarts.checked_sub(1).filter(|_| !instance.log_path.is_empty())
            {
                rotate::remove(&Path::new(&instance.log_path).with_file_name(format!("{previous}.log")));
            }
            cri::remove_container(&*self.shared.runtime, &instance.id).await?;
            self.failures.remove(&instance.name);
        }
        self.restart_all_at = Instant::now() + RESTART_ALL_INTERVAL;
        Ok(())
    }

    /// Stops all containers within the grace period, which a later deletion may shorten, and reports the final
    /// status. Upstream: `SyncTerminatingPod`.
    async fn sync_terminating_pod(&mut self, pod: &Arc<Pod>, observed: Observed) -> Result<Next> {
        self.terminate(pod, &observed).await?;
        let observed = self.observe().await?;
        if observed.is_running() {
            return Err(SyncError::StillRunning);
        }
        let pod = match &*self.desired.borrow() {
            DesiredState::Run(newest) => newest.clone(),
            DesiredState::Remove(_) => pod.clone(),
        };
        let status = self.generate_status(&pod, &observed);
        self.probes.clear();
        // The final phase tells the scheduler that the pod's devices are free.
        if let Err(error) = self.release_devices(&pod).await {
            self.report(status, true);
            return Err(error);
        }
        self.finish(&pod, status);
        Ok(Next::Now)
    }

    /// Releases the devices, volumes and cgroup of a terminated pod. Only then may it be deleted from the API.
    /// Upstream: `SyncTerminatedPod`.
    async fn release(&mut self, pod: &Arc<Pod>) -> Result<Next> {
        if self.released {
            return Ok(Next::Wait(None));
        }
        self.release_devices(pod).await?;
        if self.eviction.as_ref().is_some_and(|eviction| eviction.reason != PREEMPTING) {
            // Their writable layers and logs may be what fills the disk.
            let observed = self.observer.observe().await?;
            self.remove_containers(&observed, |_| true).await?;
            if let Err(error) = logs::remove(&self.shared.settings.pod_logs_dir, &self.uid) {
                warn!(pod = %pod.key(), %error, "cannot remove the logs of an evicted pod");
            }
        }
        let released = self.shared.volumes.release(&self.uid).await.map_err(SyncError::ReleaseVolumes);
        released.inspect_err(|error| self.shared.events.warning(pod, "FailedUnmount", error_chain(error)))?;
        if let Err(error) = self.shared.cgroups.remove(&self.uid).await {
            warn!(pod = %pod.key(), %error, "cannot remove the pod's cgroup");
        }
        self.released = true;
        self.reports.send_modify(|report| report.finished = true);
        Ok(Next::Wait(None))
    }

    async fn release_devices(&self, pod: &Pod) -> Result<()> {
        self.shared.devices.release(&self.uid).await.map_err(|error| {
            self.shared.events.warning(pod, "FailedUnprepareDynamicResources", error_chain(&error));
            SyncError::ReleaseDevices(error)
        })
    }

    /// Stops containers and sandboxes. Hooks run once and the grace period only shrinks, however often
    /// the pod is deleted or the runtime fails.
    async fn terminate(&mut self, pod: &Pod, observed: &Observed) -> CriResult<()> {
        self.probes.only_readiness();
        let (shared, mut updates) = (self.shared.clone(), self.desired.clone());
        let in_flight = InFlight::new(Vec::new(), observed);
        let stopper = Stopper { shared: &shared, pod, observed };
        let mut eviction_requests = self.eviction_requests.clone();
        loop {
            let (now, first) = (Instant::now(), self.kill_at.is_none());
            let grace = eviction_requests.borrow_and_update().as_ref().map(|order| order.grace_of(pod));
            let own = self.kill_at.unwrap_or(now + spec::grace_period(pod));
            let own = grace.map_or(own, |grace| own.min(now + grace));
            let of_shutdown = shared.node.shutdown.deadline(pod);
            let kill_at = *self.kill_at.insert(of_shutdown.map_or(own, |deadline| deadline.min(own)));
            let shutdown = async {
                if shared.node.shutdown.due(pod).await >= kill_at {
                    std::future::pending::<()>().await;
                }
            };
            let mut options =
                StopOptions { first, ..StopOptions::within(kill_at.saturating_duration_since(now)) };
            if grace.is_some_and(|grace| grace.is_zero()) {
                // The node could run out of memory even within the minimum grace period.
                options.min_grace = Duration::ZERO;
            }
            tokio::select! {
                stopped = self.while_reporting(&in_flight, stopper.stop_pod(options)) => return stopped,
                sooner = grace_shortened(&mut updates, kill_at) => self.kill_at = Some(sooner),
                () = shutdown => {}
                Ok(()) = eviction_requests.changed() => self.accept_eviction(pod),
            }
        }
    }

    /// Recovers from a panic or a stall in a sync. A terminating pod is removed like an orphan, without reading its spec; any
    /// other is left as it is, and synced again after a back-off.
    async fn recover(&mut self, desired: &DesiredState, failure: process::ObjectFailure) -> Result<Next> {
        if let DesiredState::Run(pod) | DesiredState::Remove(Some(pod)) = desired {
            self.shared.events.panicked(pod, "syncing the pod");
        }
        let DesiredState::Run(pod) = desired else { return self.remove(None).await };
        self.accept_eviction(pod);
        if !self.ended && !self.is_ending(pod) && !spec::has_terminal_phase(pod) {
            return Err(failure.into());
        }
        self.remove(None).await?;
        self.released = true;
        self.finish(pod, self.status.clone().or_else(|| pod.status.clone()).unwrap_or_default());
        Ok(Next::Wait(None))
    }

    /// Removes everything of the pod: containers, sandboxes, volumes, cgroup and logs.
    async fn remove(&mut self, pod: Option<&Pod>) -> Result<Next> {
        self.probes.clear();
        let observed = self.observer.observe().await?;
        match pod {
            Some(pod) => self.terminate(pod, &observed).await?,
            None => self.stop_orphan(&observed).await?,
        }
        self.remove_containers(&observed, |_| true).await?;
        let runtime = &self.shared.runtime;
        for sandbox in &observed.sandboxes {
            let request = RemovePodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
            ignore_not_found(runtime.remove_pod_sandbox(request).await)?;
        }
        self.shared.allocations.release(&self.uid);
        orphans::remove(&self.shared, &self.uid).await?;
        info!(uid = self.uid, pod = pod.map(|pod| pod.key().to_string()), "pod removed");
        Ok(Next::Done)
    }

    /// Removes the instances of the containers whose name `is_selected`.
    async fn remove_containers(
        &self,
        observed: &Observed,
        is_selected: impl Fn(&str) -> bool,
    ) -> CriResult<()> {
        for instance in observed.containers.iter().filter(|one| is_selected(&one.name)) {
            cri::remove_container(&*self.shared.runtime, &instance.id).await?;
        }
        Ok(())
    }

    async fn stop_orphan(&self, observed: &Observed) -> CriResult<()> {
        let runtime = &self.shared.runtime;
        for instance in &observed.containers {
            let request = StopContainerRequest { container_id: instance.id.clone(), timeout: ORPHAN_GRACE };
            ignore_not_found(runtime.stop_container(request).await)?;
        }
        for sandbox in &observed.sandboxes {
            let request = StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
            ignore_not_found(runtime.stop_pod_sandbox(request).await)?;
        }
        Ok(())
    }

    /// Kills containers, creates the sandbox, and starts containers in order. Failed starts go to `failures`.
    async fn execute_plan(&mut self, pod: &Arc<Pod>, observed: &Observed, plan: Plan) -> Result<()> {
        let (shared, uninterruptible) = (self.shared.clone(), self.uninterruptible.clone());
        let in_flight = InFlight::new(affected(pod, &plan), observed);
        let stopper = Stopper { shared: &shared, pod, observed };
        if plan.stop_pod {
            let message = "Pod sandbox changed, it will be killed and re-created.";
            shared.events.normal(pod, "SandboxChanged", message);
            let options = StopOptions::within(spec::grace_period(pod));
            self.while_reporting(&in_flight, stopper.stop_pod(options)).await?;
        }
        for kill in &plan.kill {
            self.while_reporting(&in_flight, stopper.kill_container(kill)).await?;
        }
        let newest = observed.sandboxes.first();
        let attempt = plan.create_sandbox.or(newest.map(|sandbox| sandbox.attempt)).unwrap_or_default();
        let config = sandbox::config(&shared, pod, attempt).inspect_err(|error| {
            let message = format!("Failed to create pod sandbox: {}", error_chain(error));
            shared.events.warning(pod, "FailedCreatePodSandBox", message);
        })?;
        let (id, observed) = if plan.create_sandbox.is_some() {
            // Ended init containers would make the new sandbox look initialized.
            let is_init =
                |name: &str| spec::init_containers(spec::of(pod)).iter().any(|one| one.name == name);
            self.remove_containers(observed, is_init).await?;
            let id = self.create_sandbox(pod, config.clone()).await?;
            let observed = in_flight.mask(self.observe().await?);
            self.report_observed(pod, &observed);
            (id, observed)
        } else {
            (newest.map(|sandbox| sandbox.id.clone()).unwrap_or_default(), observed.clone())
        };
        let downward = self.downward_context(observed.addresses());
        let mounted = self.storage.mounted();
        let context = StartContext {
            shared: &shared,
            pod,
            sandbox: &id,
            sandbox_config: &config,
            volumes: &mounted,
            downward: &downward,
            observed: &observed,
            status: &self.status.clone().unwrap_or_default(),
            uninterruptible: &uninterruptible,
        };
        self.start_all(&context, &plan.start, &in_flight).await;
        Ok(())
    }

    async fn create_sandbox(&self, pod: &Pod, config: PodSandboxConfig) -> Result<String> {
        let _guard = self.uninterruptible.lock().await;
        sandbox::create(&self.shared, pod, config).await.inspect_err(|error| {
            let cause = match error {
                SyncError::Runtime(error) => error.with_code(),
                other => cri::RuntimeError::internal(error_chain(other)).with_code(),
            };
            let message = format!("Failed to create pod sandbox: {cause}");
            self.shared.events.warning(pod, "FailedCreatePodSandBox", message);
        })
    }

    async fn start_all(&mut self, context: &StartContext<'_>, starts: &[Start], in_flight: &InFlight<'_>) {
        for start in starts {
            let Some(container) = container(context.pod, *start) else { continue };
            let result = match self.check_crash_backoff(context, start.role, &container) {
                Some(failure) => Err(failure),
                None => self.while_reporting(in_flight, context.start(start.role, &container)).await,
            };
            match result {
                Ok(()) => _ = self.failures.remove(&container.name),
                Err(mut failure) => {
                    let share = MAX_POD_FAILURE_BYTES / spec::container_count(spec::of(context.pod)).max(1);
                    failure.message = truncated(failure.message, share.min(MAX_FAILURE_BYTES));
                    debug!(container = container.name, reason = failure.reason, "container not started");
                    self.failures.insert(container.name.clone(), failure);
                    if start.role == Role::Init && !spec::is_sidecar(&container) {
                        return;
                    }
                }
            }
        }
    }

    /// Returns `CrashLoopBackOff` if the container may not be restarted yet; otherwise records the attempt.
    fn check_crash_backoff(
        &mut self,
        context: &StartContext<'_>,
        role: Role,
        container: &Container,
    ) -> Option<Failure> {
        let mut instances = context.observed.containers.iter();
        let ended = instances.find(|one| one.name == container.name && one.has_exited())?;
        let key = (container.name.clone(), container_hash(container));
        let now = Timestamp::now();
        let Some(waiting) = self.crashes.waiting(&key, ended.finished_at, now) else {
            self.crashes.attempt(key, ended.finished_at, now);
            return None;
        };
        let (name, pod) = (&container.name, format_pod(context.pod));
        let message = format!("Back-off restarting failed container {name} in pod {pod}");
        context.shared.events.for_container(context.pod, role, name).warning("BackOff", message);
        Some(Failure {
            reason: "CrashLoopBackOff",
            message: format!(
                "back-off {} restarting failed container={name} pod={pod}",
                api::duration::format(waiting.delay)
            ),
            retry_at: waiting.until,
        })
    }

    /// Reads the pod from the runtime. Its primary address is of the node's primary IP family.
    async fn observe(&mut self) -> CriResult<Observed> {
        let mut observed = self.observer.observe().await?;
        let prefers_v6 = self.shared.node.addresses.first().is_some_and(|address| address.contains(':'));
        for sandbox in &mut observed.sandboxes {
            sandbox.addresses.sort_by_key(|address| address.contains(':') != prefers_v6);
        }
        Ok(observed)
    }

    /// Syncs probes and exit watches with the running containers, and generates the pod's status.
    fn generate_status(&mut self, pod: &Arc<Pod>, observed: &Observed) -> PodStatus {
        let published = pod.status.clone().unwrap_or_default();
        let old = self.status.as_ref().unwrap_or(&published);
        let ended = self.is_ending(pod);
        if ended {
            self.probes.only_readiness();
        }
        self.exits.sync_watches(observed);
        self.probes.sync_workers(pod, observed, old);
        let mut status = status::generate(&status::StatusInputs {
            pod: &self.admission.allocated(pod),
            old,
            unactuated: &self.admission.unactuated,
            observed,
            failures: &self.failures,
            probe_results: &|id| self.probes.results(id),
            node_addresses: &self.shared.node.addresses,
            runtime: &self.shared.node.runtime,
            ended,
            now: Timestamp::now(),
        });
        self.admission.add_conditions(&mut status);
        self.shared.devices.add_status(pod, &mut status);
        terminations::count(old, &status);
        status
    }

    /// Passes a status to the status manager.
    fn report(&mut self, status: PodStatus, may_run: bool) {
        let runs = |status: Option<&PodStatus>| {
            status.is_some_and(|status| status.phase.as_deref() == Some("Running"))
        };
        if self.status.is_some() && runs(Some(&status)) && !runs(self.status.as_ref()) {
            metrics::POD_START_SECONDS.observe(self.seen_at.elapsed().as_secs_f64());
        }
        self.status = Some(status.clone());
        let finished = self.released;
        self.reports.send_replace(Report { status: Some(status), may_run, finished });
    }

    /// Reports the status of a pod whose containers may still run.
    fn report_observed(&mut self, pod: &Arc<Pod>, observed: &Observed) {
        let status = self.generate_status(pod, observed);
        self.report(status, true);
    }

    /// Keeps the status current during a slow operation. Consumes wake-ups, so the caller must sync again.
    async fn while_reporting<T>(
        &mut self,
        in_flight: &InFlight<'_>,
        operation: impl Future<Output = T>,
    ) -> T {
        tokio::select! {
            biased;
            result = operation => result,
            never = self.report_changes(in_flight) => match never {},
        }
    }

    async fn report_changes(&mut self, in_flight: &InFlight<'_>) -> Infallible {
        let (mut updates, mut retry_at) = (self.desired.clone(), None);
        loop {
            if in_flight.instances().any(|one| one.is_running()) {
                // No event marks the end of `QUICK_RESTART`.
                retry_at = Some(Timestamp::now() + REPORT_RETRY);
            }
            tokio::select! {
                Ok(()) = updates.changed() => {}
                () = self.wake.notified() => {}
                () = interrupt::sleep_until(retry_at.take()) => {}
            }
            let DesiredState::Run(pod) = updates.borrow_and_update().clone() else { continue };
            if self.is_ending(&pod) && !in_flight.is_empty() {
                // The operation is about to be interrupted; a masked view must not decide the final phase.
                continue;
            }
            match self.observe().await {
                Ok(observed) => {
                    // A new generation counts as observed only together with the response to its resize.
                    self.admission.defer_resize(&pod);
                    let pod = self.admission.shared_allocated(&pod);
                    self.report_observed(&pod, &in_flight.mask(observed));
                }
                Err(error) => {
                    warn!(uid = self.uid, %error, "cannot read the pod from the runtime");
                    retry_at = Some(Timestamp::now() + REPORT_RETRY);
                }
            }
        }
    }
}

/// Waits until a deletion moves the deadline before `kill_at`, and returns the new one.
async fn grace_shortened(updates: &mut watch::Receiver<DesiredState>, kill_at: Instant) -> Instant {
    loop {
        if let DesiredState::Run(pod) | DesiredState::Remove(Some(pod)) = &*updates.borrow_and_update()
            && pod.is_terminating()
            && let sooner = Instant::now() + spec::grace_period(pod)
            && sooner < kill_at
        {
            return sooner;
        }
        if updates.changed().await.is_err() {
            // Without a sender the deadline cannot change.
            std::future::pending::<()>().await;
        }
    }
}

/// Names of the containers that a plan kills or starts.
fn affected(pod: &Pod, plan: &Plan) -> Vec<String> {
    if plan.stop_pod {
        return spec::all_containers(spec::of(pod)).map(|(_, container)| container.name.clone()).collect();
    }
    let started = plan.start.iter().filter_map(|start| Some(container(pod, *start)?.name));
    started.chain(plan.kill.iter().map(|kill| kill.name.clone())).collect()
}

/// The container that a plan wants started.
fn container(pod: &Pod, start: Start) -> Option<Container> {
    let pod_spec = spec::of(pod);
    match start.role {
        Role::Init => spec::init_containers(pod_spec).get(start.index).cloned(),
        Role::Main => pod_spec.containers.get(start.index).cloned(),
        Role::Ephemeral => {
            pod_spec.ephemeral_containers.as_ref()?.get(start.index).map(spec::ephemeral_container)
        }
    }
}
