//! A timer for deadlines that move often and are rarely reached.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Allocates on first use, and leaves the runtime's timer alone while the deadline only moves later.
#[derive(Debug, Default)]
pub(super) struct LazyTimer(Option<Pin<Box<Sleep>>>);

impl LazyTimer {
    /// Ready once `deadline` has passed. The task may be woken earlier.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if sleep.deadline() < deadline {
            ready!(sleep.as_mut().poll(context));
        }
        if sleep.deadline() != deadline {
            sleep.as_mut().reset(deadline);
        }
        sleep.as_mut().poll(context)
    }
}

/// Limits how long an operation stays pending without progress.
#[derive(Debug, Default)]
pub(super) struct StallTimer {
    since: Option<Instant>,
    timer: LazyTimer,
}

impl StallTimer {
    /// Call while the operation is pending. Ready once that has lasted for `limit`.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, limit: Duration) -> Poll<()> {
        let since = *self.since.get_or_insert_with(Instant::now);
        self.timer.poll(context, since + limit)
    }

    /// Records progress, and returns whether that ended a stall.
    pub(super) fn reset(&mut self) -> bool {
        self.since.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_latest_deadline_counts() {
        for (first, second) in [(1, 5), (9, 5), (5, 5)] {
            let (mut timer, start) = (LazyTimer::default(), Instant::now());
            let at = |seconds| start + Duration::from_secs(seconds);
            assert!(poll_fn(|context| timer.poll(context, at(first))).now_or_never().is_none());
            poll_fn(|context| timer.poll(context, at(second))).await;
            assert_eq!(start.elapsed().as_secs(), second);
        }
    }
}
