//! Fencing: keeps a leader's writes within its term.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Error;

/// Checked at each write, because a process that was paused may run any task first when it wakes.
#[derive(Debug, Default)]
pub(crate) struct Fence(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// No write is sent from then on.
    deadline: Option<Instant>,
    in_flight: usize,
    /// When a write last ended without a definite response. The server may still apply it.
    unsettled: Option<Instant>,
}

impl Fence {
    pub(crate) fn open_until(&self, deadline: Instant) {
        self.0.lock().deadline = Some(deadline);
    }

    pub(crate) fn close(&self) {
        self.0.lock().deadline = None;
    }

    /// How long a write without a definite response can still arrive, if none is delayed by more than `max_delay`.
    /// `None` while a write is in flight.
    pub(crate) fn settles_in(&self, max_delay: Duration) -> Option<Duration> {
        let state = self.0.lock();
        let remaining = state.unsettled.map(|when| max_delay.saturating_sub(when.elapsed()));
        (state.in_flight == 0).then_some(remaining.unwrap_or_default())
    }

    /// Runs `write` if the lease is held.
    pub(crate) async fn guard<T>(&self, write: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut in_flight_write = self.enter()?;
        let result = write.await;
        in_flight_write.is_settled = !result.as_ref().is_err_and(Error::is_outcome_unknown);
        drop(in_flight_write);
        result
    }

    fn enter(&self) -> Result<InFlightWrite<'_>, Error> {
        let mut state = self.0.lock();
        if state.deadline.is_none_or(|deadline| Instant::now() >= deadline) {
            return Err(Error::Config("write not sent: this process no longer leads".to_owned()));
        }
        state.in_flight += 1;
        Ok(InFlightWrite { fence: self, is_settled: false })
    }
}

/// A write in flight. It is a guard, so that a cancelled write is counted too.
struct InFlightWrite<'a> {
    fence: &'a Fence,
    is_settled: bool,
}

impl Drop for InFlightWrite<'_> {
    fn drop(&mut self) {
        let mut state = self.fence.0.lock();
        state.in_flight -= 1;
        if !self.is_settled {
            state.unsettled = Some(Instant::now());
        }
    }
}
