//! When the manifests are applied again.

use std::time::Duration;

use process::Backoff;
use tokio::time::Instant;

use super::inventory::Inventory;
use super::summary::is_missing_dependency;

/// How often objects that were changed or deleted are restored.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), RESYNC_INTERVAL);
/// The back-off for a missing dependency while add-ons are starting.
const DEPENDENCY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// How long an add-on may take to pull its images and start. It has an end because each retry of a chart downloads
/// the chart and runs its hooks.
const STARTUP_PERIOD: Duration = Duration::from_secs(600);

/// The delays between the passes over one state of the directory.
pub(super) struct Schedule {
    /// The most objects that a pass has applied.
    applied: usize,
    progressed_at: Instant,
    delay: Option<Duration>,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Self { applied: 0, progressed_at: now, delay: None }
    }

    /// Whether an add-on was applied so recently that others may be waiting for it.
    pub(super) fn is_starting(&self, now: Instant) -> bool {
        now < self.progressed_at + STARTUP_PERIOD
    }

    /// Records the result of a pass, and returns the delay before the next.
    pub(super) fn delay_after(&mut self, result: &Inventory, now: Instant) -> Duration {
        let applied: usize = result.files.values().map(|file| file.applied).sum();
        if applied > self.applied {
            *self = Self { applied, ..Self::new(now) };
        }
        let mut errors = result.files.values().flat_map(|file| &file.errors);
        let is_waiting = self.is_starting(now) && errors.any(|error| is_missing_dependency(error));
        let backoff = if is_waiting { DEPENDENCY_BACKOFF } else { BACKOFF };
        self.delay = result.has_errors().then(|| backoff.next_or_initial(self.delay));
        self.delay.unwrap_or(RESYNC_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_dependency_is_retried_within_seconds_and_only_after_recent_progress() {
        let start = Instant::now();
        let mut schedule = Schedule::new(start);
        for (second, applied, error, expected) in [
            (0, 1, Some("no matches for kind"), [1, 2, 4, 8, 10]),
            (100, 1, Some("unknown field"), [20, 40, 60, 60, 60]),
            (599, 1, Some("failed calling webhook"), [10; 5]),
            (600, 1, Some("failed calling webhook"), [20, 40, 60, 60, 60]),
            (900, 2, Some("failed calling webhook"), [1, 2, 4, 8, 10]),
            (950, 3, None, [60; 5]),
        ] {
            let mut result = Inventory::default();
            let file = result.files.entry("a.yaml".to_owned()).or_default();
            file.applied = applied;
            file.errors.extend(error.map(str::to_owned));
            let now = start + Duration::from_secs(second);
            assert_eq!([(); 5].map(|()| schedule.delay_after(&result, now).as_secs()), expected, "{second}");
        }
    }
}
