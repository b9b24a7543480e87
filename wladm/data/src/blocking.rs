//! Runs long blocking work without delaying the process's exit.

use anyhow::{Context, Result};
use tokio::sync::oneshot;

/// Starts `work` on a thread. Unlike with `spawn_blocking`, a stopping agent does not wait for it, which would leave
/// the host without its API load balancer. So `work` must be safe to kill.
pub fn detached<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> impl Future<Output = Result<T>> {
    let ((send, result), span) = (oneshot::channel(), tracing::Span::current());
    let thread = std::thread::Builder::new().spawn(move || drop(send.send(span.in_scope(work))));
    async move {
        thread.context("cannot start a thread")?;
        result.await.context("a backup thread panicked")?
    }
}
