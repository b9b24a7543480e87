//! Copes with a wall clock that steps, as on a host that boots with a wrong time and is then corrected.

use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

/// No retry or refresh is scheduled further ahead than the longest back-off, of five minutes.
const MAX_DELAY: SignedDuration = SignedDuration::from_secs(310);
/// NTP corrects smaller errors gradually.
const MIN_STEP: SignedDuration = SignedDuration::from_secs(5);

/// Whether a retry or a refresh at `time` is still to come. One that is impossibly far ahead was scheduled before the
/// clock stepped back, and is due.
pub(crate) fn is_pending(time: Timestamp, now: Timestamp) -> bool {
    now < time && now.duration_until(time) <= MAX_DELAY
}

/// A reading of the wall clock and the monotonic clock at the same moment.
#[derive(Clone, Copy)]
pub(crate) struct Reading {
    wall: Timestamp,
    monotonic: Instant,
}

impl Reading {
    pub(crate) fn now() -> Self {
        Self { wall: Timestamp::now(), monotonic: Instant::now() }
    }

    /// By how much the wall clock has stepped since `earlier`, if it has.
    pub(crate) fn step_since(self, earlier: Self) -> Option<SignedDuration> {
        let elapsed = SignedDuration::try_from(self.monotonic - earlier.monotonic).ok()?;
        Some(self.wall.duration_since(earlier.wall) - elapsed).filter(|step| step.abs() >= MIN_STEP)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_step_is_what_the_monotonic_clock_does_not_explain() {
        let earlier = Reading::now();
        for (wall, step) in [(600, None), (602, None), (0, Some(-600)), (36_600, Some(36_000))] {
            let later = Reading {
                wall: earlier.wall + SignedDuration::from_secs(wall),
                monotonic: earlier.monotonic + Duration::from_secs(600),
            };
            assert_eq!(later.step_since(earlier).map(|step| step.as_secs()), step, "{wall}");
        }
    }

    #[test]
    fn a_retry_from_before_a_step_back_is_due() {
        let now = Timestamp::now();
        let pending =
            [-1, 0, 1, 300, 3600].map(|ahead| is_pending(now + SignedDuration::from_secs(ahead), now));
        assert_eq!(pending, [false, false, true, true, false]);
    }
}
