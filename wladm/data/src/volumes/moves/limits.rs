//! How long a move waits for its nodes. The steps, and transfers that are relayed or of an earlier release, are silent while a disk works,
//! so their limits grow with the volumes.

use std::time::Duration;

use super::meter::Paces;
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
/// Only the source vouches for its holes, so no more than this counts.
const MAX_HOLE_BYTES: u64 = 1 << 40;
/// Each of the two nodes counts a byte in its disk's cache, on the disk, and in the sockets between its processes.
const IO_PER_BYTE: u64 = 8;
/// rsync may walk through cached directories without any I/O.
const MAX_SCAN_TIME: Duration = Duration::from_mins(10);
/// An earlier release's agent reports direct traffic once for each MiB, which takes this long on the slowest link.
const REPORT_TIME: Duration = Duration::from_secs(64);
const MAX_MEASURE_TIME: Duration = Duration::from_hours(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// For a request that gives the disk little work.
    pub timeout: Duration,
    /// The source has measured this, and the target has confirmed that it has the bytes and the inodes.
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

    pub(super) fn pass(&self, pass: Pass, is_compressed: bool) -> Paces {
        let Usage { bytes, apparent_bytes, inodes, .. } = self.usage;
        let hole_bytes = apparent_bytes.saturating_sub(bytes).min(MAX_HOLE_BYTES);
        let size = bytes.saturating_add(inodes.saturating_mul(BYTES_PER_INODE));
        let expected = size.saturating_mul(MAX_GROWTH).saturating_add(MIN_EXPECTED_BYTES);

        // A comparison, or a run of compressed zeros, may send nothing while it reads the whole volume.
        let is_steady = pass == Pass::First && !is_compressed;
        let read_time = disk_time(bytes.saturating_add(hole_bytes / HOLE_SPEEDUP), inodes);
        let pause = REPORT_TIME + if is_steady { self.flush_time() } else { read_time };

        // In a steady pass, the target has no work while the source reads a large directory.
        let scan_time = disk_time(0, inodes).min(if is_steady { MAX_MEASURE_TIME } else { MAX_SCAN_TIME });
        let work = expected.saturating_add(hole_bytes).saturating_mul(IO_PER_BYTE);
        Paces {
            is_steady,
            work: Pace::at_least(MIN_BYTES_PER_SECOND, self.timeout + scan_time).up_to(work),
            traffic: Pace::at_least(MIN_BYTES_PER_SECOND, self.timeout + pause).up_to(expected),
            flush: Pace::fixed(self.timeout + self.flush_time()),
        }
    }

    fn flush_time(&self) -> Duration {
        disk_time(self.usage.bytes.min(MAX_DIRTY_BYTES), 0)
            + disk_time(0, self.usage.inodes).min(MAX_SCAN_TIME)
    }
}
