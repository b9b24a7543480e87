//! Agent tasks that restart when they end.

use std::time::Duration;

use anyhow::Result;
use process::{Backoff, Drain};
use tokio::sync::watch;
use tracing::warn;

use crate::node::host::Host;

/// The host's state, with the newest cluster record that the agent has seen.
pub type HostWatch = watch::Receiver<Host>;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// Runs `task` again whenever it ends or panics, with a growing delay while it fails soon after its start.
pub fn spawn_restarting<F>(drain: &Drain, name: &'static str, task: impl Fn() -> F + Send + 'static)
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let shutdown = drain.clone();
    drain.spawn_until_drain(name, async move {
        let mut delay = BACKOFF.initial;
        loop {
            let (started, attempt) = (tokio::time::Instant::now(), task());
            // `contained` has logged a panic. At shutdown, a task fails because those that feed it have ended.
            if let Ok(Err(error)) = process::contained(attempt).await
                && !shutdown.is_draining()
            {
                warn!(task = name, "an agent task failed; restarting it: {error:#}");
            }
            delay = if started.elapsed() > BACKOFF.max { BACKOFF.initial } else { BACKOFF.next(delay) };
            tokio::time::sleep(delay.mul_f64(rand::random_range(1.0..1.5))).await;
        }
    });
}
