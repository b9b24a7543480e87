//! Notices steps of the wall clock. client-go has no counterpart: its delays outlast the correction of a clock.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

/// How often a queue with delayed keys looks at the wall clock when nothing else wakes it.
pub(super) const CHECK_PERIOD: Duration = Duration::from_secs(30);
/// The API's times have no finer resolution.
const MIN_STEP: SignedDuration = SignedDuration::from_secs(1);

pub(super) struct StepDetector {
    /// The wall clock and the monotonic one after the last step. The latter is not tokio's, which tests pause.
    pub(super) baseline: (Timestamp, std::time::Instant),
    /// Shared by a queue's workers, so that they wake together.
    pub(super) next_check: Instant,
}

impl StepDetector {
    pub(super) fn new() -> Self {
        Self { baseline: read_clocks(), next_check: Instant::now() }
    }

    /// Whether the wall clock was set, in either direction, since the last call.
    pub(super) fn has_stepped(&mut self, now: Instant) -> bool {
        if now >= self.next_check {
            self.next_check = now + CHECK_PERIOD;
        }

        let (wall, monotonic) = read_clocks();
        let elapsed = SignedDuration::try_from(monotonic - self.baseline.1).unwrap_or_default();
        let has_stepped = (wall.duration_since(self.baseline.0) - elapsed).abs() >= MIN_STEP;
        if has_stepped {
            self.baseline = (wall, monotonic);
        }
        has_stepped
    }
}

fn read_clocks() -> (Timestamp, std::time::Instant) {
    (Timestamp::now(), std::time::Instant::now())
}
