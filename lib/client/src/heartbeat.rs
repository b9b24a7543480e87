//! Timer coalescing for the periodic requests of nodes. Upstream has no counterpart.
//!
//! A lone write costs a disk sync, and wakes the store, every API server and every watcher. Writes that arrive together
//! share all that, and the wall clock is what nodes have in common.

use std::time::Duration;

use jiff::Timestamp;

/// Long enough to group the heartbeats of a few hundred nodes, and short enough that those of thousands are no burst.
const SLOT: Duration = Duration::from_millis(250);

/// The delay closest to `interval` that ends on a quarter of a second of the wall clock.
pub fn heartbeat_delay(interval: Duration, now: Timestamp) -> Duration {
    let longest = interval + SLOT / 2;
    let excess = (now.as_duration().unsigned_abs() + longest).as_nanos() % SLOT.as_nanos();
    longest.saturating_sub(Duration::from_nanos(excess as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_keep_their_interval_and_fall_on_the_nearest_slot() {
        let next = |millis| {
            let now = Timestamp::from_millisecond(millis).unwrap();
            (now + heartbeat_delay(Duration::from_secs(10), now)).as_millisecond()
        };
        assert_eq!([0, 3, 124, 125, 260].map(next), [10_000, 10_000, 10_000, 10_250, 10_250]);
    }
}
