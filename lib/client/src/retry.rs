//! Retries of calls that the server rejects with `Retry-After`, and jitter.

use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;

use crate::Error;

/// No attempt starts later than this after the first.
const RETRY_WINDOW: Duration = Duration::from_secs(30);

/// Whether a call changes anything.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    /// Repeated after a 429 only: after a 5xx the write may have happened.
    Write,
}

/// Repeats `call` while the server rejects it with a `Retry-After`.
pub(crate) async fn retry<T, F>(effect: Effect, call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let started = Instant::now();
    loop {
        let error = match call().await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let is_repeatable = match error.code() {
            Some(429) => true,
            Some(500..) => effect == Effect::Read && !error.is_version_too_large(),
            _ => false,
        };
        match error.retry_after().map(jitter) {
            Some(delay) if is_repeatable && started.elapsed() + delay <= RETRY_WINDOW => {
                debug!(%error, ?delay, "retrying as the server asked");
                tokio::time::sleep(delay).await;
            }
            _ => return Err(error),
        }
    }
}

/// Adds up to a half, so that clients that failed together do not return together.
pub(crate) fn jitter(delay: Duration) -> Duration {
    delay.mul_f64(1.0 + rand::random::<f64>() / 2.0)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// How often a call that always fails this way is made.
    async fn attempts(effect: Effect, code: u16, retry_after: &str) -> u32 {
        let response = http::Response::builder().status(code).header("retry-after", retry_after);
        let (head, ()) = response.body(()).unwrap().into_parts();
        let count = Cell::new(0);
        let call = || async {
            count.set(count.get() + 1);
            Err::<(), _>(Error::from_response(&head, b"slow down"))
        };
        assert_eq!(retry(effect, call).await.unwrap_err().code(), Some(code));
        count.get()
    }

    #[tokio::test(start_paused = true)]
    async fn retries_wait_as_asked_and_never_repeat_a_write_that_may_have_happened() {
        let started = Instant::now();
        assert_eq!(attempts(Effect::Write, 429, "16").await, 2);
        assert!(started.elapsed() >= Duration::from_secs(16));
        assert_eq!(attempts(Effect::Read, 503, "16").await, 2);
        assert_eq!(attempts(Effect::Write, 504, "16").await, 1);
        assert_eq!(attempts(Effect::Read, 429, "3600").await, 1);
        assert_eq!(attempts(Effect::Read, 429, "soon").await, 1);
    }

    #[test]
    fn jitter_varies_and_only_lengthens() {
        let delays = [Duration::from_secs(2); 20].map(jitter);
        assert!(delays.iter().all(|delay| (2.0..=3.0).contains(&delay.as_secs_f64())));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
    }
}
