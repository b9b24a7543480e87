//! Detects a container's exit at once, through a pidfd of its first process.
//!
//! Many runtimes send no events. Without this, each init container would wait for the PLEG's next relist.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::cri::message::{ContainerState, ContainerStatusRequest};
use crate::cri::observed::Observed;
use crate::cri::{Runtime, container_status};
use crate::host::pidfd;

/// After the exit the runtime is polled, because it needs a moment to record it.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLLS: u32 = 200;

/// Watches the running containers of one pod for their exit.
pub(super) struct ExitWatcher {
    runtime: Arc<dyn Runtime>,
    wake: Arc<Notify>,
    tasks: HashMap<String, AbortOnDropHandle<()>>,
}

impl ExitWatcher {
    /// `wake` is notified of each exit.
    pub(super) fn new(runtime: Arc<dyn Runtime>, wake: Arc<Notify>) -> Self {
        Self { runtime, wake, tasks: HashMap::new() }
    }

    /// Starts and stops watches to match the running containers.
    pub(super) fn sync_watches(&mut self, observed: &Observed) {
        let running = |id: &String| observed.containers.iter().any(|one| one.id == *id && one.is_running());
        self.tasks.retain(|id, _| running(id));
        for instance in observed.containers.iter().filter(|one| one.is_running()) {
            self.tasks.entry(instance.id.clone()).or_insert_with(|| {
                let task = wait(self.runtime.clone(), instance.id.clone(), self.wake.clone());
                AbortOnDropHandle::new(tokio::spawn(task))
            });
        }
    }
}

async fn wait(runtime: Arc<dyn Runtime>, id: String, wake: Arc<Notify>) {
    let request = ContainerStatusRequest { container_id: id.clone(), verbose: true };
    let Ok(response) = runtime.container_status(request).await else { return };
    // The verbose status of containerd and CRI-O has the PID.
    let info = response.info.get("info").and_then(|info| serde_json::from_str::<Value>(info).ok());
    let pid = info.and_then(|info| i32::try_from(info["pid"].as_i64()?).ok());
    let Some(pid) = pid.filter(|pid| *pid > 0) else { return };
    // Without pidfds, the next relist detects the exit.
    if pidfd::wait(pid).await.is_err() {
        return;
    }
    let running = ContainerState::ContainerRunning as i32;
    for _ in 0..MAX_POLLS {
        match container_status(&*runtime, &id).await {
            Ok(Some(status)) if status.state == running => {}
            _ => break,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    wake.notify_one();
}
