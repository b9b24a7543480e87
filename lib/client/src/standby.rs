//! What a warm standby waits for before it acts: its election, and then its caches.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The election that a standby waits for.
#[derive(Debug, Default)]
pub(crate) struct Standby {
    pub(crate) elected: CancellationToken,
    /// Each receiver is a [`Hold`].
    holds: watch::Sender<()>,
}

/// Delays the takeover until it is dropped.
pub(crate) type Hold = watch::Receiver<()>;

impl Standby {
    pub(crate) fn hold(&self) -> Hold {
        self.holds.subscribe()
    }

    /// Waits for the election, and then until no hold is left.
    pub(crate) async fn taken_over(&self) {
        self.elected.cancelled().await;
        self.holds.closed().await;
    }
}
