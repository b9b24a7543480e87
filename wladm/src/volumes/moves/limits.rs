//! How long a move waits for its nodes. rsync and the steps are silent while a disk works, so the limits grow with the
//! volumes.

use std::time::Duration;

use super::protocol::Usage;
use super::rsync::Pass;
use super::steps::Step;
use crate::volumes::model::Volume;
use crate::volumes::transfer::pace::{Pace, disk_time};

/// A link of 128 kbit/s.
const MIN_BYTES_PER_SECOND: u32 = 16 << 10;
/// The most that a kernel is taken to hold in dirty pages.
const MAX_DIRTY_BYTES: u64 = 4 << 30;
/// Holes are read this many times as fast as data.
const HOLE_SPEEDUP: u64 = 50;
/// A pass may carry this many times the measured size, since pods write meanwhile.
const MAX_GROWTH: u64 = 4;
const MIN_EXPECTED_BYTES: u64 = 64 << 20;
const BYTES_PER_INODE: u64 = 4 << 10;
const MAX_MEASURE_TIME: Duration = Duration::from_hours(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// For a request that gives the disk little work.
    pub timeout: Duration,
    /// The source has measured this, and the target has confirmed that it has the space.
    pub usage: Usage,
}

impl Limits {
    /// Before the volume is measured, only its capacity hints at its size.
    pub(super) fn measure(&self, volume: &Volume) -> Duration {
        let capacity = volume.capacity().unwrap_or(0);
        self.timeout + disk_time(capacity / HOLE_SPEEDUP, 0).min(MAX_MEASURE_TIME)
    }

    /// The source flushes and deletes a whole copy. The target's slow steps are left to the agent.
    pub(super) fn step(&self, step: Step, is_source: bool) -> Duration {
        match step {
            Step::Fence | Step::Discard if is_source => self.timeout + self.flush_time(),
            _ => self.timeout,
        }
    }

    pub(super) fn pass(&self, pass: Pass, is_compressed: bool) -> Pace {
        let Usage { bytes, apparent_bytes, inodes, .. } = self.usage;
        let read_bytes = bytes.saturating_add(apparent_bytes / HOLE_SPEEDUP);

        // A comparison, or a run of compressed zeros, may send nothing while it reads the whole volume.
        let is_steady = pass == Pass::First && !is_compressed;
        let silence =
            self.timeout + if is_steady { self.flush_time() } else { disk_time(read_bytes, inodes) };

        let size = read_bytes.saturating_add(inodes.saturating_mul(BYTES_PER_INODE));
        let expected = size.saturating_mul(MAX_GROWTH).saturating_add(MIN_EXPECTED_BYTES);
        Pace::at_least(MIN_BYTES_PER_SECOND, silence).up_to(expected)
    }

    fn flush_time(&self) -> Duration {
        disk_time(self.usage.bytes.min(MAX_DIRTY_BYTES), self.usage.inodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_volume_may_be_silent_for_longer_than_a_small_one() {
        let silence = |bytes, pass| {
            let usage = Usage { bytes, ..Usage::default() };
            Limits { timeout: Duration::from_secs(30), usage }.pass(pass, false).remaining().as_secs()
        };

        assert_eq!([Pass::First, Pass::Final].map(|pass| silence(2 << 20, pass)), [31, 31]);
        assert_eq!([Pass::First, Pass::Final].map(|pass| silence(50 << 30, pass)), [2078, 25_630]);
    }
}
