//! The deadline of a call to another host, which only transferred data postpones.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep_until};

/// The slowest transfer that keeps its call alive.
pub(crate) const MIN_BYTES_PER_SECOND: u32 = 8 << 10;

/// The end of a call.
pub(crate) struct Deadline {
    limit: Duration,
    end: Mutex<Instant>,
}

impl Deadline {
    pub(crate) fn after(limit: Duration) -> Self {
        Self { limit, end: Mutex::new(Instant::now() + limit) }
    }

    /// Adds the time that `bytes` take on the slowest link. A fast start saves up no time for a later stall.
    pub(crate) fn record_transfer(&self, bytes: usize) {
        let earned = Duration::from_secs(bytes as u64) / MIN_BYTES_PER_SECOND;
        let mut end = self.end();
        *end = (*end + earned).min(Instant::now() + self.limit);
    }

    pub(crate) fn has_passed(&self) -> bool {
        *self.end() <= Instant::now()
    }

    /// Runs `work`. Drops it and returns `None` at the deadline.
    pub(crate) async fn within<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let expiry = async {
            while !self.has_passed() {
                let end = *self.end();
                sleep_until(end).await;
            }
        };

        tokio::select! {
            biased;
            result = work => Some(result),
            () = expiry => None,
        }
    }

    /// Runs a `call` that performs a step on a host, and fails at the deadline.
    pub(crate) async fn run<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(result) = self.within(call).await else {
            bail!(
                "the host has not finished after {} s, and a step may still be running there. If the host is only \
                 slow, raise --timeout",
                self.limit.as_secs()
            );
        };
        result
    }

    fn end(&self) -> MutexGuard<'_, Instant> {
        self.end.lock().expect("no holder panics")
    }
}
