//! Timer coalescing for the Lease renewals of nodes. Upstream has no counterpart.
//!
//! A lone write costs a disk sync, and wakes the store, every API server and every watcher. Writes that arrive together
//! share all that, and the wall clock is what nodes have in common. But every other write waits behind such a batch, so
//! its size is bounded.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use jiff::Timestamp;

/// Long enough to group the heartbeats of a few hundred nodes.
const MAX_SLOT: Duration = Duration::from_millis(250);
/// The clocks of nodes differ by about as much, so a shorter slot would group nothing.
const MIN_SLOT: Duration = Duration::from_nanos(MAX_SLOT.as_nanos() as u64 / 16);
/// A slot is halved while the store commits more writes than this in one.
const MAX_WRITES_PER_SLOT: f64 = 64.0;

/// When a node renews its Lease: at its own fixed point of the interval, rounded to a slot that it shares with others.
///
/// The point depends on the node's name alone. A delay counted from the last response would keep the nodes together that
/// a slow response or an outage has once delayed together.
#[derive(Clone, Debug)]
pub struct HeartbeatSchedule {
    interval: Duration,
    phase: Duration,
    slot: Duration,
    /// The Lease's revision after the last renewal, and when that was.
    last: Option<(u64, Timestamp)>,
}

impl HeartbeatSchedule {
    /// The schedule of the node with this name. `interval` is a positive number of whole seconds.
    pub fn new(node: &str, interval: Duration) -> Self {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(node);
        Self { interval, phase: remainder(Duration::from_nanos(hash), interval), slot: MAX_SLOT, last: None }
    }

    /// Records a renewal that returned `resource_version`, and returns the delay until the next one. That is about the
    /// interval, or between a tenth and eleven tenths of it after a renewal that was not on schedule.
    pub fn renewed(&mut self, resource_version: &str, now: Timestamp) -> Duration {
        let revision = resource_version.parse::<u64>().ok();
        // The store's revision counts its writes, of which the renewals of all nodes are a part. A restore lowers it.
        if let (Some(revision), Some((last_revision, last_time))) = (revision, self.last)
            && revision > last_revision
            && now > last_time
        {
            self.slot =
                slot_for((revision - last_revision) as f64 / now.duration_since(last_time).as_secs_f64());
        }
        self.last = revision.map(|revision| (revision, now));

        // A timer that fires early, or a phase that has moved, must not cause a second renewal at once.
        let min_delay = self.interval / 10;
        let earliest = remainder(now.as_duration().unsigned_abs() + min_delay, self.interval);
        let phase = self.phase - remainder(self.phase, self.slot);
        min_delay + remainder(phase + self.interval - earliest, self.interval)
    }
}

/// Slots differ by powers of two, so nodes that disagree on the rate still meet.
fn slot_for(writes_per_second: f64) -> Duration {
    let mut slot = MAX_SLOT;
    while slot > MIN_SLOT && writes_per_second * slot.as_secs_f64() > MAX_WRITES_PER_SLOT {
        slot /= 2;
    }
    slot
}

fn remainder(time: Duration, period: Duration) -> Duration {
    Duration::from_nanos((time.as_nanos() % period.as_nanos().max(1)) as u64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);

    /// The number of renewals at each time of the fourth round, for nodes that all begin at the same moment.
    fn batches(nodes: usize, latency: Duration) -> BTreeMap<Timestamp, usize> {
        let start = Timestamp::from_second(1_800_000_000).unwrap();
        let revision = |time: Timestamp| time.duration_since(start).as_millis() as usize * nodes / 10_000 + 1;

        let mut batches = BTreeMap::new();
        for node in 0..nodes {
            let mut schedule = HeartbeatSchedule::new(&format!("worker-{node}"), INTERVAL);
            let mut due = start;
            for _ in 0..4 {
                let now = due + latency;
                due = now + schedule.renewed(&revision(now).to_string(), now);
            }
            *batches.entry(due).or_default() += 1;
        }
        batches
    }

    #[test]
    fn batches_stay_small_in_a_cluster_of_any_size_and_after_an_outage() {
        for nodes in [500, 2_000, 5_000, 20_000] {
            for latency in [1, 400].map(Duration::from_millis) {
                let batches = batches(nodes, latency);
                let largest = batches.values().max().unwrap();
                assert!(*largest < 2 * MAX_WRITES_PER_SLOT as usize, "{nodes} nodes: {largest} at once");
                assert!(nodes / batches.len() >= 10, "{nodes} nodes in {} batches", batches.len());
            }
        }
    }

    #[test]
    fn no_clock_or_revision_makes_a_node_miss_a_renewal_or_repeat_one() {
        let mut schedule = HeartbeatSchedule::new("worker", INTERVAL);
        let versions = ["7", "7", "900000", "3", "", "opaque", "18446744073709551615"];
        for (step, version) in (0..700).zip(versions.iter().cycle()) {
            let now = Timestamp::from_millisecond(step * 7_919 % 30_011 - 5_000).unwrap();
            let delay = schedule.renewed(version, now);
            assert!((INTERVAL / 10..INTERVAL * 11 / 10).contains(&delay), "{delay:?} at {now}");
        }
    }

    #[test]
    fn a_slow_response_does_not_shift_the_next_renewal() {
        let mut schedule = HeartbeatSchedule::new("worker", INTERVAL);
        let due = Timestamp::UNIX_EPOCH + schedule.renewed("1", Timestamp::UNIX_EPOCH);
        let late = due + Duration::from_secs(3);
        assert_eq!(late + schedule.renewed("2", late), due + INTERVAL);
    }
}
