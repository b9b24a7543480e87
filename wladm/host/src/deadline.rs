//! The deadline of a call to another host, which only transferred data postpones.

use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::{Instant, sleep_until};

/// The slowest transfer that keeps its call alive.
pub(crate) const MIN_BYTES_PER_SECOND: u32 = 8 << 10;

/// The end of a call.
pub struct Deadline {
    limit: Duration,
    end: Mutex<Instant>,
}

impl Deadline {
    pub fn after(limit: Duration) -> Self {
        Self { limit, end: Mutex::new(Instant::now() + limit) }
    }

    /// Adds the time that `bytes` take on the slowest link. A fast start saves up no time for a later stall.
    pub fn record_transfer(&self, bytes: usize) {
        let earned = Duration::from_secs(bytes as u64) / MIN_BYTES_PER_SECOND;
        let mut end = self.end();
        *end = (*end + earned).min(Instant::now() + self.limit);
    }

    /// A writer that records what `out` accepts as transferred.
    pub fn recording<W: Write>(&self, out: W) -> impl Write {
        Recording { out, deadline: self }
    }

    pub fn has_passed(&self) -> bool {
        *self.end() <= Instant::now()
    }

    /// Runs `work`. Drops it and returns `None` at the deadline.
    pub async fn within<T>(&self, work: impl Future<Output = T>) -> Option<T> {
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
    pub async fn run<T>(&self, call: impl Future<Output = Result<T>>) -> Result<T> {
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

struct Recording<'a, W> {
    out: W,
    deadline: &'a Deadline,
}

impl<W: Write> Write for Recording<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|written| self.deadline.record_transfer(*written))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_write_postpones_the_deadline_for_as_long_as_data_flows() {
        let deadline = Deadline::after(Duration::from_secs(10));
        let start = Instant::now();
        let write_and_stall = async {
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_secs(5)).await;
                deadline.recording(io::sink()).write_all(&vec![0; 1 << 20]).unwrap();
            }
            std::future::pending::<()>().await;
        };

        assert_eq!(deadline.within(write_and_stall).await, None);
        assert_eq!(start.elapsed().as_secs(), 60);
    }
}
