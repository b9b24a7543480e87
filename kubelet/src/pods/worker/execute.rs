//! Executes a pod's plan on the runtime. Upstream: `kubeGenericRuntimeManager.SyncPod`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use process::error_chain;
use tokio::time::Instant;
use tracing::debug;

use super::{PodWorker, affected, container};
use crate::cri::labels::{container_hash, format_pod};
use crate::cri::logs::rotate;
use crate::cri::message::PodSandboxConfig;
use crate::cri::observed::{Instance, Observed};
use crate::cri::{self, CriResult};
use crate::pods::error::{Result, SyncError};
use crate::pods::in_flight::InFlight;
use crate::pods::plan::{Plan, Start};
use crate::pods::sandbox;
use crate::pods::start::StartContext;
use crate::pods::stop::{StopOptions, Stopper};
use crate::spec::budget::truncated;
use crate::spec::{self, Role};
use crate::status::Failure;

/// The minimum time between two restarts of all containers. Crash back-off does not apply to removed containers.
const RESTART_ALL_INTERVAL: Duration = Duration::from_secs(2);
/// The limit on the waiting message of a container that could not be started.
const MAX_FAILURE_BYTES: usize = 16 << 10;
/// The limit on all waiting messages of a pod, in equal shares: its status must fit into the store.
const MAX_POD_FAILURE_BYTES: usize = 256 << 10;

impl PodWorker {
    /// Kills containers, creates the sandbox, and starts containers in order. Failed starts go to `failures`.
    pub(super) async fn execute_plan(
        &mut self,
        pod: &Arc<Pod>,
        observed: &Observed,
        plan: Plan,
    ) -> Result<()> {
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

    /// Performs `RestartAllContainers` (KEP-5532): kills and removes all init and main containers, without hooks.
    /// The next plan starts them again in the same sandbox.
    pub(super) async fn restart_all(&mut self, pod: &Arc<Pod>, observed: &Observed) -> CriResult<()> {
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

    async fn create_sandbox(&self, pod: &Pod, config: PodSandboxConfig) -> Result<String> {
        let _guard = self.uninterruptible.lock().await;
        sandbox::create(&self.shared, pod, config).await.inspect_err(|error| {
            self.shared.node.sandboxes.suspect();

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
}
