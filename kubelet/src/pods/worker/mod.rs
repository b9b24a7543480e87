//! The worker of one pod: it observes the runtime, plans, executes and reports in a loop. Upstream: `podWorkerLoop`
//! and `syncPod` (`Kubelet.SyncPod`).

mod execute;
mod report;
mod terminate;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::Object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use process::{Backoff, Drain, error_chain};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::warn;

use super::Shared;
use super::admission::Admission;
use super::error::Result;
use super::exit_watcher::ExitWatcher;
use super::interrupt::{self, Uninterruptible};
use super::plan::{Plan, PlanInputs, Start, plan};
use super::pod_volumes::PodVolumes;
use super::resize::{self, ResizeActuator, ResizeRetry};
use crate::container::prober::ProbeManager;
use crate::cri::CriResult;
use crate::cri::backoff::KeyedBackoff;
use crate::cri::labels::container_hash;
use crate::cri::observed::{Observed, Observer};
use crate::metrics;
use crate::spec::downward::DownwardContext;
use crate::spec::{self, DesiredState, Role, is_terminal_phase, mirror};
use crate::status::eviction::Eviction;
use crate::status::manager::{Report, StatusManager};
use crate::status::{self, Failure};

/// The back-off after a failed sync.
const SYNC_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(16));
/// The retry delay after the pod's cgroup or resource claims could not be prepared.
const PREPARE_RETRY: SignedDuration = SignedDuration::from_secs(10);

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
            crashes: KeyedBackoff::with_max(shared.settings.max_container_restart_period),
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
            let span = self.span(&desired);
            // `contained` boxes, so that a waiting worker does not keep the 40 KiB that a sync needs.
            let (next, kind) = match &desired {
                DesiredState::Run(pod) => {
                    let sync = process::contained_object(("sync", &pod.metadata.uid), self.sync_pod(pod));
                    (span.scope(sync).await, kind)
                }
                DesiredState::Remove(pod) => {
                    let key = ("removal", self.uid.clone());
                    (span.scope(process::contained_object(key, self.remove(pod.as_deref()))).await, "kill")
                }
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
                    span.fail(&error);
                    let until = Timestamp::now() + delay;
                    delay = SYNC_RETRY.next(delay);
                    Next::Wait(Some(until))
                }
            };
            drop(span);
            match next {
                Next::Now => {}
                Next::Wait(until) => self.wait(until).await,
                Next::Done => return self.shared.evictions.disconnect(&self.uid),
            }
        }
    }

    /// Starts the OpenTelemetry span of one sync.
    fn span(&self, desired: &DesiredState) -> telemetry::Span {
        let name = if matches!(desired, DesiredState::Run(_)) { "syncPod" } else { "syncTerminatedPod" };
        let span = telemetry::Span::internal(name);
        span.set("k8s.pod.uid", &self.uid);
        if let Some(pod) = desired.pod() {
            span.set("k8s.pod.name", pod.name());
            span.set("k8s.namespace.name", pod.namespace());
        }
        span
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
        if self.shared.settings.suspend_pods {
            return self.suspend(pod, &observed).await;
        }
        let (updates, calls) = (self.desired.clone(), self.uninterruptible.clone());
        let evictions = self.eviction_requests.clone();
        let next = tokio::select! {
            biased;
            () = interrupt::wait(updates, start_time, shutdown.due(pod), evictions, &calls) => Next::Now,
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
            if plan.create_sandbox.is_some() {
                self.shared.node.sandboxes.suspect();
            }
            if self.storage.exceeds_attach_limit() && !observed.is_running() {
                self.fail_at_attach_limit(pod, observed);
                return Ok(Next::Now);
            }
            return Ok(Next::Wait(Some(retry_at)));
        }

        let creates_user_namespace = plan.create_sandbox.is_some() && spec::of(pod).host_users == Some(false);
        let executed = self.execute_plan(pod, observed, plan).await;
        if creates_user_namespace {
            // A runtime may reject the ID mappings only when it creates a container.
            let has_failed = executed.is_err() || !self.failures.is_empty();
            metrics::STARTED_USER_NAMESPACED_PODS.inc();
            metrics::STARTED_USER_NAMESPACED_PODS_ERRORS.inc_by(has_failed.into());
        }
        executed.map(|()| Next::Now)
    }

    /// Fails a pod whose volume cannot be attached here, so that its controller replaces it on another node.
    fn fail_at_attach_limit(&mut self, pod: &Arc<Pod>, observed: &Observed) {
        const REASON: &str = "VolumeAttachmentLimitExceeded";
        const MESSAGE: &str = "Pod was rejected: Node has reached its volume attachment limit";

        let mut status = self.generate_status(pod, observed);
        status::fail(pod, &mut status, REASON, MESSAGE, Timestamp::now());
        self.shared.events.warning(pod, REASON, MESSAGE);
        self.report(status, true);
    }

    /// Removes the starts that are in back-off from the plan. Returns when the first of them is due.
    fn defer_backed_off_starts(&self, pod: &Pod, plan: &mut Plan, now: Timestamp) -> Option<Timestamp> {
        let retry_at = |name: &str| {
            Some(self.failures.get(name)?.retry_at).filter(|at| crate::clock::is_pending(*at, now))
        };
        let deferred_until = |start: &Start| retry_at(&container(pod, *start)?.name);
        let earliest = plan.start.iter().filter_map(deferred_until).min();
        plan.start.retain(|start| deferred_until(start).is_none());
        // A container in an unknown state is killed along with its restart, not in a loop before it.
        plan.kill.retain(|kill| kill.probe.is_some() || retry_at(&kill.name).is_none());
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

    /// Reads the pod from the runtime. Its primary address is of the node's primary IP family.
    async fn observe(&mut self) -> CriResult<Observed> {
        let mut observed = self.observer.observe().await?;
        let prefers_v6 = self.shared.node.addresses.first().is_some_and(|address| address.contains(':'));
        for sandbox in &mut observed.sandboxes {
            sandbox.addresses.sort_by_key(|address| address.contains(':') != prefers_v6);
        }
        Ok(observed)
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
