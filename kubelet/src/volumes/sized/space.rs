//! Reserves the disk space of images, without taking the node into disk pressure.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};

use crate::error::io_error;

use crate::volumes::stats::filesystem_usage;

/// What stays free above the highest eviction threshold, for the logs and images of other pods.
const HEADROOM_PERCENT: u64 = defaults::HEADROOM_PERCENT;
/// The unit of `st_blocks`.
const SECTOR: u64 = 512;

/// The highest eviction threshold for a disk of the given capacity, in bytes.
pub(in crate::volumes) type DiskThreshold = Box<dyn Fn(u64) -> Option<u64> + Send + Sync>;

/// The free space that images may take.
pub(in crate::volumes) struct Space {
    threshold: DiskThreshold,
    /// Held from checking the free space to taking it.
    lock: Mutex<()>,
}

impl Space {
    /// `threshold` applies to every disk, since another than the kubelet's may hold the store or the runtime's images.
    pub(in crate::volumes) fn new(threshold: DiskThreshold) -> Self {
        Self { threshold, lock: Mutex::default() }
    }

    /// Fails unless the disk has space for `image` at a size of `bytes`.
    pub(super) fn check(&self, image: &Path, bytes: u64) -> io::Result<()> {
        let usage = filesystem_usage(image)?;
        let (capacity, free) = (usage.capacity_bytes.unwrap_or(0), usage.available_bytes.unwrap_or(0));
        let highest = (self.threshold)(capacity);
        let kept = highest.map_or(0, |highest| highest.saturating_add(capacity / 100 * HEADROOM_PERCENT));
        let needed = bytes.saturating_sub(image.metadata()?.blocks() * SECTOR);
        if needed <= free.saturating_sub(kept) {
            return Ok(());
        }
        let [needed, free, kept] = [needed.div_ceil(1 << 20), free >> 20, kept >> 20];
        let why = if kept > 0 {
            format!(", of which {kept}Mi must stay free to avoid evictions")
        } else {
            String::new()
        };
        Err(io::Error::other(format!(
            "not enough disk space: {needed}Mi are needed and {free}Mi are free{why}; free some on this node, or \
             use a smaller claim or another node"
        )))
    }

    /// Allocates the first `bytes` of `image`. Its data is not changed, and after a failure neither is its length.
    pub(super) fn reserve(&self, image: &Path, bytes: u64) -> io::Result<()> {
        let before = image.metadata()?;
        if before.len() >= bytes && before.blocks() * SECTOR >= bytes {
            return Ok(());
        }
        let _guard = self.lock.lock();
        self.check(image, bytes)?;
        let file = File::options().write(true).open(image)?;
        if let Err(error) = fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            file.set_len(before.len())?;
            return Err(io_error(format!("cannot allocate {bytes} bytes for {}", image.display()), error));
        }
        file.sync_all()
    }
}
