//! How long a control plane waits for a node. Only data buys time, so no heartbeat or trickle keeps a transfer alive.

use std::time::Duration;

/// The slowest disk that a node's silence is allowed for: an SD card that pods use too.
const SLOW_DISK_BYTES_PER_SECOND: u64 = 2 << 20;
const SLOW_DISK_MILLISECONDS_PER_FILE: u64 = 10;
/// The sizes come from nodes and tenants, so the time that they buy has a bound.
const MAX_DISK_TIME: Duration = Duration::from_hours(12);

/// A token bucket of waiting time, which data refills.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    remaining: Duration,
    max_silence: Duration,
    earned_per_byte: Duration,
    /// How many more bytes count as progress.
    expected_bytes: u64,
}

/// How long a slow disk needs to read or write this much.
pub(crate) fn disk_time(bytes: u64, files: u64) -> Duration {
    let data = Duration::from_secs(bytes / SLOW_DISK_BYTES_PER_SECOND);
    let seeks = Duration::from_millis(files.saturating_mul(SLOW_DISK_MILLISECONDS_PER_FILE));
    (data + seeks).min(MAX_DISK_TIME)
}

impl Pace {
    /// The peer may fall behind `bytes_per_second` by at most `max_silence`.
    pub(crate) fn at_least(bytes_per_second: u32, max_silence: Duration) -> Self {
        Self { earned_per_byte: Duration::from_secs(1) / bytes_per_second, ..Self::idle(max_silence) }
    }

    /// Any byte restores the full timeout. This suits only a trusted peer, or a wait that also has a deadline.
    pub(crate) fn idle(max_silence: Duration) -> Self {
        Self { remaining: max_silence, max_silence, earned_per_byte: max_silence, expected_bytes: u64::MAX }
    }

    /// Nothing extends the timeout.
    pub(crate) fn fixed(timeout: Duration) -> Self {
        Self::idle(timeout).up_to(0)
    }

    /// Data beyond this amount is no progress.
    pub(crate) fn up_to(self, expected_bytes: u64) -> Self {
        Self { expected_bytes, ..self }
    }

    /// How much longer to wait. The transfer has stalled once this is zero.
    pub(crate) fn remaining(&self) -> Duration {
        self.remaining
    }

    /// Accounts for a wait for the peer, at whose end `bytes` had passed.
    pub(crate) fn record(&mut self, waited: Duration, bytes: u64) {
        let counted = bytes.min(self.expected_bytes);
        self.expected_bytes -= counted;

        let earned = self.earned_per_byte.saturating_mul(counted.try_into().unwrap_or(u32::MAX));
        self.remaining = self.remaining.saturating_add(earned).saturating_sub(waited).min(self.max_silence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    /// The seconds after which a peer that sends `bytes` each `interval` is given up, if that happens within a day.
    fn stalls_after(mut pace: Pace, interval: u64, bytes: u64) -> Option<u64> {
        (1..DAY).find(|second| {
            pace.record(Duration::from_secs(1), if second % interval == 0 { bytes } else { 0 });
            pace.remaining().is_zero()
        })
    }

    #[test]
    fn only_real_progress_extends_a_transfer() {
        let minute = Duration::from_mins(1);
        let pace = Pace::at_least(1000, minute);

        assert_eq!(stalls_after(pace, 1, 0), Some(60), "silence");
        assert_eq!(stalls_after(pace, 2, 12), Some(61), "heartbeats");
        assert_eq!(stalls_after(pace, 1, 500), Some(120), "half the rate");
        assert_eq!(stalls_after(pace, 59, 1 << 20), None, "a slow disk");
        assert_eq!(stalls_after(pace, 61, u64::MAX), Some(60), "no burst buys a longer silence");
        assert_eq!(stalls_after(pace.up_to(10 << 20), 1, 1 << 20), Some(70), "endless data");
        assert_eq!(stalls_after(Pace::fixed(minute), 1, 1 << 20), Some(60));
        assert_eq!(stalls_after(Pace::idle(minute), 59, 1), None);
    }

    #[test]
    fn no_claimed_size_buys_unbounded_time() {
        assert_eq!(disk_time(1 << 30, 1000), Duration::from_secs(512 + 10));
        assert_eq!(disk_time(u64::MAX, u64::MAX), MAX_DISK_TIME);
    }
}
