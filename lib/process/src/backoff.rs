//! Exponential back-off, as client-go's `wait.Backoff` with a factor of 2. Callers add their own jitter.

use std::time::Duration;

/// A delay that doubles with each failure, up to a maximum. It holds no state, so it can be a `const`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The delay after the first failure.
    pub initial: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// A back-off that starts at `initial` and never exceeds `max`.
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max }
    }

    /// The delay after `failures` consecutive failures: `initial` for 0 or 1, twice that for 2, and so on.
    pub fn delay(self, failures: u32) -> Duration {
        let factor = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        self.initial.saturating_mul(factor).min(self.max)
    }

    /// The delay that follows `previous`.
    pub fn next(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).min(self.max)
    }

    /// The delay that follows `previous`, or `initial` if this is the first failure.
    pub fn next_or_initial(self, previous: Option<Duration>) -> Duration {
        previous.map_or(self.initial, |previous| self.next(previous))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_up_to_the_maximum_without_overflow() {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
        let delays = [0, 1, 2, 4, 5, 33, u32::MAX].map(|failures| backoff.delay(failures).as_secs());
        assert_eq!(delays, [1, 1, 2, 8, 10, 10, 10]);
        assert_eq!(backoff.next_or_initial(None).as_secs(), 1);
        assert_eq!(backoff.next_or_initial(Some(Duration::from_secs(3))).as_secs(), 6);
        assert_eq!(backoff.next(Duration::MAX), backoff.max);
    }
}
