//! Progress output on standard error: one line that is redrawn on a terminal, otherwise a line for each step.

use std::io::{IsTerminal, stderr};
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Args;
use tokio::time::{Instant, sleep, timeout};

use crate::deadline::MIN_BYTES_PER_SECOND;
use crate::terminal;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An attempt that takes longer is abandoned for a new one: its peer may be frozen. The timeout then doubles, since
/// the host may only be slow.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// The flag of every command that waits for a cluster.
#[derive(Args, Clone, Copy, Debug)]
pub struct Timeout {
    /// How long to wait for any one step: seconds, or a duration such as 5m.
    #[arg(long, default_value_t = 180, value_name = "DURATION", value_parser = process::flags::timeout_seconds)]
    pub timeout: u64,
}

/// The progress line. Dropping it clears the line.
#[derive(Debug)]
pub struct Progress {
    is_terminal: bool,
    started: Instant,
    shown: String,
    limit: Duration,
}

impl Progress {
    /// Creates the line, and shows nothing yet.
    pub fn new(limit: Timeout) -> Self {
        Self {
            is_terminal: stderr().is_terminal(),
            started: Instant::now(),
            shown: String::new(),
            limit: Duration::from_secs(limit.timeout),
        }
    }

    /// The time limit of each step.
    pub fn timeout(&self) -> Timeout {
        Timeout { timeout: self.limit.as_secs() }
    }

    /// Shows what is being done now.
    pub fn show(&mut self, text: &str) {
        let seconds = self.started.elapsed().as_secs();
        if self.is_terminal {
            terminal::replace_line(&format!("{} ({seconds} s)", text));
        } else if self.shown != text {
            terminal::note(text);
        }
        text.clone_into(&mut self.shown);
    }

    /// Prints a line that stays.
    pub fn note(&self, text: &str) {
        terminal::note(&crate::suggestion::adapt(text));
    }

    /// Shows `text` and runs `step` once, within the time limit.
    pub async fn step<T>(&mut self, text: &str, step: impl Future<Output = Result<T>>) -> Result<T> {
        self.show(text);
        let result = timeout(self.limit, step).await;
        result.unwrap_or_else(|_| Err(anyhow!("{text}: gave up after {} s", self.limit.as_secs())))
    }

    /// Shows `text` and polls `attempt` until it succeeds. At the time limit its last error is returned.
    pub async fn until<T>(&mut self, text: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let (started, mut attempt_timeout) = (Instant::now(), ATTEMPT_TIMEOUT);
        loop {
            self.show(text);
            let remaining = self.limit.saturating_sub(started.elapsed()).max(ATTEMPT_TIMEOUT);
            let result = timeout(attempt_timeout.min(remaining), attempt()).await.unwrap_or_else(|_| {
                attempt_timeout *= 2;
                Err(anyhow!("no response"))
            });
            match result {
                Ok(value) => return Ok(value),
                Err(error) if started.elapsed() > self.limit => {
                    return Err(error.context(format!("{text}: gave up after {} s", self.limit.as_secs())));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// As [`Self::until`], for a transfer. The time limit begins anew for as long as the bytes `received` keep growing.
    pub(crate) async fn until_stalled<T>(
        &mut self,
        text: &str,
        mut received: impl FnMut() -> u64,
        mut attempt: impl AsyncFnMut() -> Result<T>,
    ) -> Result<T> {
        let min_growth = self.limit.as_secs().saturating_mul(MIN_BYTES_PER_SECOND.into());
        let mut before = received();
        loop {
            let error = match self.until(text, &mut attempt).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            let now = received();
            if now.saturating_sub(before) <= min_growth {
                return Err(error);
            }
            before = now;
        }
    }

    /// Clears the line, for other output.
    pub fn clear(&self) {
        if self.is_terminal {
            terminal::replace_line("");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_is_always_slow_succeeds_and_one_that_hangs_ends_near_the_limit() {
        let mut progress = Progress::new(Timeout { timeout: 180 });
        let mut taking = async |seconds| {
            let attempt = async || {
                sleep(Duration::from_secs(seconds)).await;
                Ok(())
            };
            progress.until("Waiting", attempt).await
        };
        taking(50).await.unwrap();
        let started = Instant::now();
        assert!(taking(1000).await.unwrap_err().to_string().contains("gave up after 180 s"));
        assert!(started.elapsed() < Duration::from_secs(180) + ATTEMPT_TIMEOUT * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_transfer_completes_and_one_that_stalls_or_trickles_ends() {
        const TOTAL: u64 = 100 << 20;

        for (bytes_per_second, stalls_at, expected) in
            [(100 << 10, TOTAL, (true, 17)), (100 << 10, TOTAL / 4, (false, 9)), (100, TOTAL, (false, 3))]
        {
            let started = Instant::now();
            let received = || (started.elapsed().as_secs() * bytes_per_second).min(stalls_at);
            let attempt = async || if received() == TOTAL { Ok(()) } else { Err(anyhow!("behind")) };

            let result =
                Progress::new(Timeout { timeout: 180 }).until_stalled("Waiting", received, attempt).await;
            assert_eq!((result.is_ok(), started.elapsed().as_secs() / 60), expected);
        }
    }
}
