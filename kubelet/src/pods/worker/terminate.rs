//! Stops a pod and releases what it holds. Upstream: `SyncTerminatingPod` and `SyncTerminatedPod`.

use std::sync::Arc;
use std::time::Duration;

use client::Object;
use k8s_openapi::api::core::v1::Pod;
use process::error_chain;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{Next, PodWorker};
use crate::cri::logs::{self};
use crate::cri::message::{RemovePodSandboxRequest, StopContainerRequest};
use crate::cri::observed::Observed;
use crate::cri::{self, CriResult, ignore_not_found};
use crate::pods::error::{Result, SyncError};
use crate::pods::in_flight::InFlight;
use crate::pods::orphans;
use crate::pods::stop::{StopOptions, Stopper, stop_sandboxes};
use crate::spec::{self, DesiredState};
use crate::status::eviction::PREEMPTING;

/// The grace period in seconds of an orphaned pod's containers.
const ORPHAN_GRACE: i64 = 10;

impl PodWorker {
    /// Stops all containers within the grace period, which a later deletion may shorten, and reports the final
    /// status. Upstream: `SyncTerminatingPod`.
    pub(super) async fn sync_terminating_pod(&mut self, pod: &Arc<Pod>, observed: Observed) -> Result<Next> {
        self.terminate(pod, &observed).await?;
        let observed = self.observe().await?;
        if observed.is_running() {
            return Err(SyncError::StillRunning);
        }
        let pod = self.desired.borrow().pod_to_run().unwrap_or_else(|| pod.clone());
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
    pub(super) async fn release(&mut self, pod: &Arc<Pod>) -> Result<Next> {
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

    /// Stops the containers without ending the pod, whose restart policy applies when a later kubelet resumes it.
    pub(super) async fn suspend(&mut self, pod: &Pod, observed: &Observed) -> Result<Next> {
        if !observed.is_running() {
            return Ok(Next::Wait(None));
        }

        self.probes.only_readiness();
        let stopper = Stopper { shared: &self.shared, pod, observed };
        stopper.stop_containers(StopOptions::within(spec::grace_period(pod))).await?;
        Ok(Next::Now)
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
    pub(super) async fn recover(
        &mut self,
        desired: &DesiredState,
        failure: process::ObjectFailure,
    ) -> Result<Next> {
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
    pub(super) async fn remove(&mut self, pod: Option<&Pod>) -> Result<Next> {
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
    pub(super) async fn remove_containers(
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
        stop_sandboxes(&self.shared, observed).await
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
