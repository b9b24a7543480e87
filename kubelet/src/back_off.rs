//! Growing delays between attempts at what keeps failing.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

const FIRST: SignedDuration = SignedDuration::from_secs(10);
const MOST: SignedDuration = SignedDuration::from_secs(300);
/// What held this long has healed: the next failure counts as the first.
const HEALED: SignedDuration = SignedDuration::from_secs(600);

#[derive(Clone, Copy, Debug)]
struct Entry {
    delay: SignedDuration,
    since: Timestamp,
}

/// Delays by key: 10 s after the second failure in a row, then doubling to 5 min.
#[derive(Clone, Debug)]
pub(crate) struct BackOff<K>(HashMap<K, Entry>);

impl<K> Default for BackOff<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

/// The wait that is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// Its whole length.
    pub(crate) delay: Duration,
    /// Its end.
    pub(crate) until: Timestamp,
}

impl<K: Eq + Hash> BackOff<K> {
    /// The wait that a failure at `failed_at` calls for, if it is not over.
    pub(crate) fn waiting(&self, key: &K, failed_at: Timestamp, now: Timestamp) -> Option<Waiting> {
        let entry = self.0.get(key).filter(|entry| failed_at.duration_since(entry.since) <= HEALED)?;
        let until = failed_at + entry.delay;
        (now < until).then(|| Waiting { delay: entry.delay.unsigned_abs(), until })
    }

    /// The wait since the last attempt noted, whatever became of it.
    pub(crate) fn waiting_since_attempt(&self, key: &K, now: Timestamp) -> Option<Waiting> {
        let entry = self.0.get(key)?;
        self.waiting(key, entry.since, now)
    }

    /// Notes another attempt after the failure at `failed_at`: should it fail too, the wait is longer.
    pub(crate) fn attempt(&mut self, key: K, failed_at: Timestamp, now: Timestamp) {
        let delay = match self.0.get(&key) {
            Some(entry) if failed_at.duration_since(entry.since) <= HEALED => (entry.delay * 2).min(MOST),
            _ => FIRST,
        };
        self.0.insert(key, Entry { delay, since: now });
    }

    /// Forgets what is not tried any more.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(&K) -> bool) {
        self.0.retain(|key, _| !is_gone(key));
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
        let mut back_off = BackOff::default();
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
        let healed = now + 601;
        assert_eq!(back_off.waiting(&"c", at(healed), at(healed)), None);
        back_off.attempt("c", at(healed), at(healed));
        assert_eq!(back_off.waiting(&"c", at(healed), at(healed)).unwrap().delay.as_secs(), 10);
    }
}
