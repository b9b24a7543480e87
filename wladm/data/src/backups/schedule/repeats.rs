//! Limits the early repeats of a scheduled backup that stops pods or runs their hooks. Each one is an outage for them.

use jiff::{SignedDuration, Timestamp};

/// The scheduled attempt, and one early repeat.
const MAX_EARLY_ATTEMPTS: u32 = 2;

/// The consecutive attempts that paused pods, and then failed or wrote an incomplete archive.
#[derive(Default)]
pub(super) struct Repeats {
    attempts: u32,
    /// When the last one began, and the schedule's interval.
    last: (Timestamp, SignedDuration),
    /// Why the last one wrote no archive.
    failure: Option<String>,
}

impl Repeats {
    pub(crate) fn add(&mut self, started: Timestamp, interval: SignedDuration, failure: Option<String>) {
        *self = Self { attempts: self.attempts.saturating_add(1), last: (started, interval), failure };
    }

    /// When a backup that is otherwise `due` may begin. An attempt in the future, left by a wrong clock, does not count.
    pub(super) fn postpone(&self, due: Timestamp, now: Timestamp) -> Timestamp {
        let (started, interval) = self.last;
        if self.attempts < MAX_EARLY_ATTEMPTS || started > now {
            return due;
        }
        due.max(started.checked_add(interval).unwrap_or(due))
    }

    /// The failure to report until the next attempt.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_pauses_pods_is_repeated_early_only_once() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut repeats = Repeats::default();

        let next = [1000, 1060, 1460].map(|started| {
            repeats.add(at(started), SignedDuration::from_secs(400), Some("no space".to_owned()));
            repeats.postpone(at(started + 60), at(started + 1)).as_second()
        });
        assert_eq!(next, [1060, 1460, 1860]);
        assert_eq!(repeats.postpone(at(5), at(10)), at(5), "the clock was set back");
    }
}
