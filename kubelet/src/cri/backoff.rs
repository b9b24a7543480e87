//! The back-off of `CrashLoopBackOff` and `ImagePullBackOff`, by key. Upstream: `flowcontrol.Backoff`.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use process::Backoff;

use crate::clock;

const DELAYS: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));
/// After this long without a failure, the next one counts as the first.
const RESET_AFTER: SignedDuration = SignedDuration::from_secs(600);

#[derive(Clone, Copy, Debug)]
struct Entry {
    delay: Duration,
    since: Timestamp,
}

/// Delays by key: 10 s after the second failure in a row, then doubling, by default to 5 min.
#[derive(Clone, Debug)]
pub(crate) struct KeyedBackoff<K> {
    entries: HashMap<K, Entry>,
    delays: Backoff,
}

impl<K> Default for KeyedBackoff<K> {
    fn default() -> Self {
        Self { entries: HashMap::new(), delays: DELAYS }
    }
}

/// A back-off delay that has not expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ActiveDelay {
    /// The full length of the delay.
    pub(crate) delay: Duration,
    pub(crate) until: Timestamp,
}

impl<K: Eq + Hash> KeyedBackoff<K> {
    /// A back-off in which no delay, not even the first, exceeds `max`.
    pub(crate) fn with_max(max: Duration) -> Self {
        Self { entries: HashMap::new(), delays: Backoff::new(DELAYS.initial.min(max), max) }
    }

    /// The delay that a failure at `failed_at` incurs, unless it has expired.
    pub(crate) fn waiting(&self, key: &K, failed_at: Timestamp, now: Timestamp) -> Option<ActiveDelay> {
        let entry =
            self.entries.get(key).filter(|entry| failed_at.duration_since(entry.since) <= RESET_AFTER)?;
        let until = failed_at + entry.delay;
        clock::is_pending(until, now).then_some(ActiveDelay { delay: entry.delay, until })
    }

    /// The delay counted from the last recorded attempt, unless it has expired.
    pub(crate) fn waiting_since_attempt(&self, key: &K, now: Timestamp) -> Option<ActiveDelay> {
        let entry = self.entries.get(key)?;
        self.waiting(key, entry.since, now)
    }

    /// Records an attempt after the failure at `failed_at`, which doubles the next delay.
    pub(crate) fn attempt(&mut self, key: K, failed_at: Timestamp, now: Timestamp) {
        let recent =
            self.entries.get(&key).filter(|entry| failed_at.duration_since(entry.since) <= RESET_AFTER);
        let delay = self.delays.next_or_initial(recent.map(|entry| entry.delay));
        self.entries.insert(key, Entry { delay, since: now });
    }

    /// Drops the entries whose key matches.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(&K) -> bool) {
        self.entries.retain(|key, _| !is_gone(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn delays_double_up_to_five_minutes_and_start_over_after_ten_good_ones() {
        let mut back_off = KeyedBackoff::default();
        let mut now = 0;
        let mut delays = Vec::new();
        assert_eq!(back_off.waiting(&"c", at(0), at(0)), None, "the first restart is at once");
        for _ in 0..7 {
            back_off.attempt("c", at(now), at(now));
            let waiting = back_off.waiting(&"c", at(now), at(now)).unwrap();
            delays.push(waiting.delay.as_secs());
            now = waiting.until.as_second();
            assert_eq!(
                back_off.waiting(&"c", at(now - i64::try_from(waiting.delay.as_secs()).unwrap()), at(now)),
                None
            );
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
        back_off.attempt("c", at(now), at(now));
        let reset = now + 601;
        assert_eq!(back_off.waiting(&"c", at(reset), at(reset)), None);
        back_off.attempt("c", at(reset), at(reset));
        assert_eq!(back_off.waiting(&"c", at(reset), at(reset)).unwrap().delay.as_secs(), 10);
    }

    #[test]
    fn a_maximum_caps_every_delay() {
        for (max, expected) in [(2, [2, 2, 2]), (25, [10, 20, 25])] {
            let mut back_off = KeyedBackoff::with_max(Duration::from_secs(max));
            for seconds in expected {
                back_off.attempt("c", at(0), at(0));
                assert_eq!(back_off.waiting(&"c", at(0), at(0)).unwrap().delay.as_secs(), seconds);
            }
        }
    }
}
