//! The last part of a pod's life: ending it, and removing what is left.

use std::sync::Arc;

use client::Object;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;
use tracing::{info, warn};

use super::observed::Observed;
use super::reporting::InFlight;
use super::stop::{self, Manner};
use super::worker::{Next, Worker};
use super::{Wish, leftovers};
use crate::cri::message::{
    RemoveContainerRequest, RemovePodSandboxRequest, StopContainerRequest, StopPodSandboxRequest,
};
use crate::cri::{RuntimeError, gone_is_fine};

/// Seconds that a container gets whose pod nobody remembers.
const ORPHAN_GRACE: i64 = 10;

/// Waits until the pod is to end sooner than at `kill_at`.
async fn hurried(wishes: &mut watch::Receiver<Wish>, kill_at: Instant) -> Instant {
    loop {
        if let Wish::Run(pod) | Wish::Remove(Some(pod)) = &*wishes.borrow_and_update()
            && pod.is_terminating()
            && let sooner = Instant::now() + stop::grace(pod)
            && sooner < kill_at
        {
            return sooner;
        }
        if wishes.changed().await.is_err() {
            // Without a sender there is nobody to hurry us.
            std::future::pending::<()>().await;
        }
    }
}

impl Worker {
    /// Ends all containers, with the grace that the pod's deletion gives; a later deletion may cut
    /// it short. Then writes the final status.
    pub(super) async fn end(&mut self, pod: &Arc<Pod>, observed: Observed) -> Result<Next, RuntimeError> {
        self.terminate(pod, &observed).await?;
        let observed = self.look().await?;
        if observed.is_running() {
            let message = "containers still run after they were stopped".to_owned();
            return Err(RuntimeError { code: Code::Internal, message });
        }
        let pod = match &*self.wishes().borrow() {
            Wish::Run(newest) => newest.clone(),
            Wish::Remove(_) => pod.clone(),
        };
        let status = self.observe(&pod, &observed);
        self.probes.clear();
        if let Err(error) = self.shared.volumes.release(&self.uid) {
            warn!(pod = %pod.key(), %error, "cannot take away the pod's volumes");
        }
        if let Err(error) = self.shared.cgroups.remove(&self.uid).await {
            warn!(pod = %pod.key(), %error, "cannot remove the pod's cgroup");
        }
        self.finish(&pod, status);
        Ok(Next::Wait(None))
    }

    /// Stops containers and sandboxes. Hooks run once and the grace period only shrinks, however often
    /// the pod is deleted or the runtime fails.
    async fn terminate(&mut self, pod: &Pod, observed: &Observed) -> Result<(), RuntimeError> {
        self.probes.only_readiness();
        let (shared, mut wishes) = (self.shared.clone(), self.wishes());
        let in_flight = InFlight::new(Vec::new(), observed);
        loop {
            let (now, first) = (Instant::now(), self.kill_at.is_none());
            let own = self.kill_at.unwrap_or(now + stop::grace(pod));
            let of_shutdown = shared.node.shutdown.deadline(pod);
            let kill_at = *self.kill_at.insert(of_shutdown.map_or(own, |deadline| deadline.min(own)));
            let shutdown = async {
                if shared.node.shutdown.due(pod).await >= kill_at {
                    std::future::pending::<()>().await;
                }
            };
            let manner = Manner { grace: kill_at.saturating_duration_since(now), first };
            tokio::select! {
                stopped = self.while_reporting(&in_flight, stop::pod(&shared, pod, observed, manner)) => return stopped,
                sooner = hurried(&mut wishes, kill_at) => self.kill_at = Some(sooner),
                () = shutdown => {}
            }
        }
    }

    /// Leaves nothing of the pod: containers, sandboxes, volumes, cgroup, logs.
    pub(super) async fn remove(&mut self, pod: Option<&Pod>) -> Result<Next, RuntimeError> {
        self.probes.clear();
        let observed = self.observer.look().await?;
        match pod {
            Some(pod) => self.terminate(pod, &observed).await?,
            None => self.stop_orphan(&observed).await?,
        }
        let runtime = &self.shared.runtime;
        for instance in &observed.containers {
            let request = RemoveContainerRequest { container_id: instance.id.clone() };
            gone_is_fine(runtime.remove_container(request).await)?;
        }
        for sandbox in &observed.sandboxes {
            let request = RemovePodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
            gone_is_fine(runtime.remove_pod_sandbox(request).await)?;
        }
        leftovers::remove(&self.shared, &self.uid).await;
        self.shared.ledger.release(&self.uid);
        info!(uid = self.uid, pod = pod.map(|pod| pod.key().to_string()), "pod is gone");
        Ok(Next::Done)
    }

    async fn stop_orphan(&self, observed: &Observed) -> Result<(), RuntimeError> {
        let runtime = &self.shared.runtime;
        for instance in &observed.containers {
            let request = StopContainerRequest { container_id: instance.id.clone(), timeout: ORPHAN_GRACE };
            gone_is_fine(runtime.stop_container(request).await)?;
        }
        for sandbox in &observed.sandboxes {
            let request = StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
            gone_is_fine(runtime.stop_pod_sandbox(request).await)?;
        }
        Ok(())
    }
}
