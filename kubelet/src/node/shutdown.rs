//! Whether the node is shutting down, and by when each pod must be gone.

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::spec;

/// A stage of a shutdown that has begun.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stage {
    /// The lowest priority of the next stage; `None` for the last stage.
    pub(crate) next_priority: Option<i32>,
    /// When the stage's pods that still run are killed.
    pub(crate) deadline: Instant,
}

impl Stage {
    /// Whether the pod terminates in this stage or an earlier one.
    pub(crate) fn covers(&self, pod: &Pod) -> bool {
        self.next_priority.is_none_or(|next| spec::of(pod).priority.unwrap_or_default() < next)
    }
}

/// The progress of a graceful node shutdown. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown(pub(crate) watch::Sender<Vec<Stage>>);

impl Shutdown {
    /// Whether the node is shutting down.
    pub(crate) fn is_in_progress(&self) -> bool {
        !self.0.borrow().is_empty()
    }

    /// When the pod must be gone; `None` while it may run on.
    pub(crate) fn deadline(&self, pod: &Pod) -> Option<Instant> {
        self.0.borrow().iter().find(|stage| stage.covers(pod)).map(|stage| stage.deadline)
    }

    /// Completes once the pod has a [`Self::deadline`], with it. Cancel-safe.
    pub(crate) async fn due(&self, pod: &Pod) -> Instant {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(deadline) = self.deadline(pod) {
                return deadline;
            }
            changes.changed().await.expect("`self` holds the sender");
        }
    }

    /// Completes at the next change after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut changes = self.0.subscribe();
        async move { _ = changes.changed().await }
    }
}
