//! When work on a pod is abandoned: a pod that must end waits for no image, volume or hook.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{Mutex, watch};

use crate::eviction_order::Eviction;
use crate::spec::{self, Wish, has_final_phase};

/// Locked during runtime calls that must not be cancelled. A cancelled `RunPodSandbox` or
/// `StartContainer` goes on in the runtime, and leaves a stray sandbox or a spurious `StartError`.
pub(super) type Uninterruptible = Mutex<()>;

/// Completes once the pod must end and no uninterruptible call is in flight.
pub(super) async fn wait(
    mut wishes: watch::Receiver<Wish>,
    start_time: Timestamp,
    ordered: impl Future,
    calls: &Uninterruptible,
) {
    let mut ordered = std::pin::pin!(ordered);
    loop {
        let deadline = match &*wishes.borrow_and_update() {
            Wish::Run(pod) if pod.metadata.deletion_timestamp.is_none() && !has_final_phase(pod) => {
                active_deadline(pod, start_time)
            }
            _ => break,
        };
        tokio::select! {
            Ok(()) = wishes.changed() => {}
            () = sleep_until(deadline) => break,
            _ = &mut ordered => break,
        }
    }
    drop(calls.lock().await);
}

/// Completes once the node shuts down or evicts the pod.
pub(super) async fn ordered(shutdown: impl Future, mut orders: watch::Receiver<Option<Eviction>>) {
    let evicted = async { orders.wait_for(Option::is_some).await.is_ok() };
    tokio::select! {
        _ = shutdown => {}
        true = evicted => {}
    }
}

/// When the pod has been active for as long as it may.
pub(super) fn active_deadline(pod: &Pod, start_time: Timestamp) -> Option<Timestamp> {
    start_time.checked_add(SignedDuration::from_secs(spec::of(pod).active_deadline_seconds?)).ok()
}

/// Sleeps until a wall-clock time; for ever without one.
pub(super) async fn sleep_until(time: Option<Timestamp>) {
    let Some(time) = time else { return std::future::pending().await };
    tokio::time::sleep(Duration::try_from(time.duration_since(Timestamp::now())).unwrap_or_default()).await;
}
