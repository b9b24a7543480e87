//! Notices the end of a container at once: the kernel tells when its first process is gone.
//!
//! Many runtimes tell no events; without this, each step of a pod whose init containers run one
//! after the other would wait for the next look at the runtime.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::process_end;
use crate::cri::Runtime;
use crate::cri::message::{ContainerState, ContainerStatusRequest};
use crate::observed::{Life, Observed};

/// The runtime hears of the end about when we do, and needs a moment to note it.
const LOOK: Duration = Duration::from_millis(5);
const LOOKS: u32 = 200;

/// The running containers of one pod whose end is waited for.
pub(super) struct Exits {
    runtime: Arc<dyn Runtime>,
    wake: Arc<Notify>,
    tasks: HashMap<String, AbortOnDropHandle<()>>,
}

impl Exits {
    /// `wake` hears of each end.
    pub(super) fn new(runtime: Arc<dyn Runtime>, wake: Arc<Notify>) -> Self {
        Self { runtime, wake, tasks: HashMap::new() }
    }

    /// Waits for exactly the containers that run.
    pub(super) fn follow(&mut self, observed: &Observed) {
        let running =
            |id: &String| observed.containers.iter().any(|one| one.id == *id && one.life == Life::Running);
        self.tasks.retain(|id, _| running(id));
        for instance in observed.containers.iter().filter(|one| one.life == Life::Running) {
            self.tasks.entry(instance.id.clone()).or_insert_with(|| {
                let task = wait(self.runtime.clone(), instance.id.clone(), self.wake.clone());
                AbortOnDropHandle::new(tokio::spawn(task))
            });
        }
    }
}

/// What containerd and CRI-O tell when asked to be verbose.
#[derive(Deserialize)]
struct Info {
    pid: i32,
}

async fn wait(runtime: Arc<dyn Runtime>, id: String, wake: Arc<Notify>) {
    let request = ContainerStatusRequest { container_id: id.clone(), verbose: true };
    let Ok(answer) = runtime.container_status(request).await else { return };
    let info = answer.info.get("info").and_then(|info| serde_json::from_str::<Info>(info).ok());
    let Some(info) = info.filter(|info| info.pid > 0) else { return };
    // Where the kernel cannot tell, the next look at the runtime will.
    if process_end::wait(info.pid).await.is_err() {
        return;
    }
    let running = ContainerState::ContainerRunning as i32;
    for _ in 0..LOOKS {
        let request = ContainerStatusRequest { container_id: id.clone(), verbose: false };
        match runtime.container_status(request).await {
            Ok(answer) if answer.status.as_ref().is_some_and(|status| status.state == running) => {}
            _ => break,
        }
        tokio::time::sleep(LOOK).await;
    }
    wake.notify_one();
}
