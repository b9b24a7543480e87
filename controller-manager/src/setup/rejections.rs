//! Paces the retries of a namespace in which many syncs are forbidden, as when thousands of Jobs wait for a quota.
//! Upstream: the token bucket of `DefaultControllerRateLimiter`, which all namespaces share.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;

/// The mean time between the retries of one namespace.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Up to this many keys keep that pace with the work queue's own back-off, which ends at a minute.
const MAX_UNPACED: usize = 300;
/// The mean delay stays below this, so that the Event about a rejection is repeated before it expires.
const MAX_MEAN_DELAY: Duration = Duration::from_mins(20);
/// How many keys a success wakes. With more than one, all recover quickly once the cause is gone.
const WOKEN_BY_SUCCESS: usize = 2;

/// The keys whose last sync was forbidden, by namespace.
pub(super) struct Rejections<K>(HashMap<String, BTreeSet<K>>);

impl<K: Clone + Ord> Rejections<K> {
    pub(super) fn new() -> Self {
        Self(HashMap::new())
    }

    /// Notes a forbidden sync. Returns the delay of its retry, unless that is left to the work queue.
    pub(super) fn insert(&mut self, namespace: &str, key: &K, random: &mut impl RngExt) -> Option<Duration> {
        let keys = self.0.entry(namespace.to_owned()).or_default();
        keys.insert(key.clone());

        // Spread evenly, some retry soon notices that the quota has room again.
        let mean =
            RETRY_INTERVAL.saturating_mul(keys.len().try_into().unwrap_or(u32::MAX)).min(MAX_MEAN_DELAY);
        (keys.len() > MAX_UNPACED).then(|| mean.mul_f64(random.random_range(0.0..2.0)))
    }

    /// Notes a successful sync. If the key's last one was forbidden, returns others that are worth a retry now.
    pub(super) fn remove(&mut self, namespace: &str, key: &K, random: &mut impl RngExt) -> Vec<K> {
        let Some(keys) = self.0.get_mut(namespace) else { return Vec::new() };
        if !keys.remove(key) {
            return Vec::new();
        }

        let woken = keys.iter().sample(random, WOKEN_BY_SUCCESS).into_iter().cloned().collect();
        if keys.is_empty() {
            self.0.remove(namespace);
        }
        woken
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn a_crowded_namespace_is_paced_alone_and_recovers_from_one_success() {
        let mut random = StdRng::seed_from_u64(5);
        let mut rejections = Rejections::new();
        let paced = (0..2_000).filter_map(|key| rejections.insert("a", &key, &mut random)).count();
        assert_eq!(paced, 2_000 - MAX_UNPACED);
        assert_eq!(rejections.insert("b", &0, &mut random), None);

        let round: Duration = (0..2_000).filter_map(|key| rejections.insert("a", &key, &mut random)).sum();
        assert!((360..440).contains(&(round / 2_000).as_secs()), "{round:?}");

        let mut due = vec![0];
        while let Some(key) = due.pop() {
            due.extend(rejections.remove("a", &key, &mut random));
        }
        assert_eq!(Vec::from_iter(rejections.0.keys()), ["b"]);
    }
}
