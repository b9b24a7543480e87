//! The `RestartAllContainers` action (KEP-5532): the pod starts over in the same sandbox and volumes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::time::Instant;

use super::stop::{self, Manner};
use super::worker::Worker;
use crate::cri::message::RemoveContainerRequest;
use crate::cri::{RuntimeError, gone_is_fine};
use crate::logs::rotate;
use crate::observed::{Instance, Observed};
use crate::spec::{self, Role};

/// The least time between two restarts. Crash back-off does not apply to removed containers.
const INTERVAL: Duration = Duration::from_secs(2);

impl Worker {
    /// Kills and removes all init and main containers, without hooks. The next plan starts them anew.
    pub(super) async fn restart_all(
        &mut self,
        pod: &Arc<Pod>,
        observed: &Observed,
    ) -> Result<(), RuntimeError> {
        let container = |one: &Instance| {
            spec::find(spec::of(pod), &one.name).filter(|(role, _)| *role != Role::Ephemeral)
        };
        let mut affected = observed.clone();
        affected.containers.retain(|one| container(one).is_some());
        stop::containers(&self.shared, pod, &affected, Manner::within(Duration::ZERO)).await?;
        let stopped = self.look().await?;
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
            let request = RemoveContainerRequest { container_id: instance.id.clone() };
            gone_is_fine(self.shared.runtime.remove_container(request).await)?;
            self.failures.remove(&instance.name);
        }
        self.restart_all_at = Instant::now() + INTERVAL;
        Ok(())
    }
}
