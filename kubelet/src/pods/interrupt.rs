//! Cancels a sync when its pod must terminate, so that termination waits for no image, volume or hook.

use std::time::Duration;

use client::Object;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{Mutex, watch};

use crate::spec::{self, DesiredState, has_terminal_phase};
use crate::status::eviction::Eviction;

/// Locked during runtime calls that must not be cancelled. A cancelled `RunPodSandbox` or
/// `StartContainer` goes on in the runtime, and leaves a stray sandbox or a spurious `StartError`.
pub(super) type Uninterruptible = Mutex<()>;

/// Completes once the pod must end and no uninterruptible call is in flight.
pub(super) async fn wait(
    mut desired: watch::Receiver<DesiredState>,
    start_time: Timestamp,
    shutdown: impl Future,
    mut eviction_requests: watch::Receiver<Option<Eviction>>,
    calls: &Uninterruptible,
) {
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let deadline = match &*desired.borrow_and_update() {
            DesiredState::Run(pod) if !pod.is_terminating() && !has_terminal_phase(pod) => {
                active_deadline(pod, start_time)
            }
            _ => break,
        };
        tokio::select! {
            Ok(()) = desired.changed() => {}
            () = sleep_until(deadline) => break,
            _ = &mut shutdown => break,
            true = async { eviction_requests.wait_for(Option::is_some).await.is_ok() } => break,
        }
    }
    drop(calls.lock().await);
}

/// The time at which the pod's `activeDeadlineSeconds` expire.
pub(super) fn active_deadline(pod: &Pod, start_time: Timestamp) -> Option<Timestamp> {
    start_time.checked_add(SignedDuration::from_secs(spec::of(pod).active_deadline_seconds?)).ok()
}

/// Sleeps until a wall-clock time; for ever without one.
pub(super) async fn sleep_until(time: Option<Timestamp>) {
    let Some(time) = time else { return std::future::pending().await };
    tokio::time::sleep(Duration::try_from(time.duration_since(Timestamp::now())).unwrap_or_default()).await;
}
