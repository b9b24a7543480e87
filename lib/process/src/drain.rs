//! Graceful shutdown: tracks a daemon's tasks, signals them to stop, and waits for them.

use std::future::Future;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, info, info_span, warn};

type Task<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;

/// The shutdown signal and task tracker of a daemon. Clones share both.
///
/// The drain begins on a signal or with [`Drain::begin`]. Tasks wait for [`Drain::draining`] and then finish their
/// current work.
#[derive(Clone, Debug, Default)]
pub struct Drain {
    token: CancellationToken,
    tasks: TaskTracker,
}

impl Drain {
    /// A drain that has not begun.
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs a task that the daemon waits for at its end. `name` becomes its tracing span.
    pub fn spawn<F>(&self, name: &'static str, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_boxed(name, Box::pin(task))
    }

    /// Tokio's task code is compiled once for each type of future, so the type is erased first.
    fn spawn_boxed<T: Send + 'static>(
        &self,
        name: &'static str,
        task: Task<T>,
    ) -> tokio::task::JoinHandle<T> {
        self.track(task.instrument(info_span!("task", name)))
    }

    /// Spawns a tracked task without a span, which would cost a little on each wake-up.
    pub(crate) fn track<F>(&self, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.tasks.spawn(task)
    }

    /// Runs a task that is dropped, wherever it is, when the drain begins.
    pub fn spawn_until_drain<F>(&self, name: &'static str, task: F) -> tokio::task::JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed_until_drain(name, Box::pin(task))
    }

    fn spawn_boxed_until_drain(&self, name: &'static str, task: Task<()>) -> tokio::task::JoinHandle<()> {
        let token = self.token.clone();
        self.spawn(name, async move {
            token.run_until_cancelled_owned(task).await;
        })
    }

    /// Signals every task to finish.
    pub fn begin(&self) {
        self.token.cancel();
    }

    /// Whether the drain has begun.
    pub fn is_draining(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Completes when the drain begins. Safe to drop and call again.
    pub async fn draining(&self) {
        self.token.cancelled().await;
    }

    /// Creates a drain that begins with this one or earlier on its own, for a shorter-lived subsystem.
    pub fn child(&self) -> Self {
        Self { token: self.token.child_token(), tasks: self.tasks.clone() }
    }

    /// Waits for SIGTERM, SIGINT or [`Drain::begin`], then for the tasks to finish, at most `limit`.
    pub async fn until_signal(self, limit: Duration) -> std::io::Result<()> {
        crate::count_tasks("main", &tokio::runtime::Handle::current());
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        tokio::select! {
            _ = terminate.recv() => info!("SIGTERM: draining"),
            _ = interrupt.recv() => info!("SIGINT: draining"),
            () = self.token.cancelled() => info!("draining"),
        }
        self.token.cancel();
        self.tasks.close();
        if tokio::time::timeout(limit, self.tasks.wait()).await.is_err() {
            warn!(tasks = self.tasks.len(), "some tasks did not finish in time");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[tokio::test]
    async fn waits_for_tasks_that_finish_their_work() {
        let drain = Drain::new();
        let finished = Arc::new(AtomicBool::new(false));
        let (seen, mine) = (finished.clone(), drain.clone());
        drain.spawn("worker", async move {
            mine.draining().await;
            tokio::task::yield_now().await;
            seen.store(true, Ordering::SeqCst);
        });
        drain.begin();
        drain.until_signal(Duration::from_secs(5)).await.unwrap();
        assert!(finished.load(Ordering::SeqCst));
    }
}
