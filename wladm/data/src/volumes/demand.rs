//! What a restored volume needs of its claim's size and of its node's disk.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use super::transfer::tree::{BLOCK_BYTES, Stats};
use crate::space;

/// The geometry that the kubelet gives an ext4 image.
const GROUP_BYTES: u64 = 128 << 20;
const GROUP_INODES: u64 = 8192;
const INODE_BYTES: u64 = 256;
const MIN_JOURNAL_BYTES: u64 = 4 << 20;
/// ext4 keeps the first ten inodes, of which the root is one.
const RESERVED_INODES: u64 = 9;
/// The kernel keeps 2% of the blocks for itself, up to this.
const MAX_KERNEL_RESERVE_BYTES: u64 = 16 << 20;

/// The data of a restore, and the size that it must fit.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Demand {
    pub stats: Stats,
    /// In bytes, for a sized volume.
    pub size: Option<u64>,
}

impl Demand {
    /// The peak use of the disk: the kubelet copies a sized volume's directory into an image before it removes it.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.bytes().saturating_mul(if self.size.is_some() { 2 } else { 1 })
    }

    /// Fails if no image of the volume's size can hold the data. Bitmaps and group descriptors, which take under 1%,
    /// are not counted, so that data that fits is never rejected.
    pub(super) fn ensure_fits(&self) -> Result<()> {
        let Some(size) = self.size else { return Ok(()) };
        let inodes = size.div_ceil(GROUP_BYTES) * GROUP_INODES;
        let overhead = inodes * INODE_BYTES + MIN_JOURNAL_BYTES + (size / 50).min(MAX_KERNEL_RESERVE_BYTES);
        let (bytes, files) = (size.saturating_sub(overhead), inodes.saturating_sub(RESERVED_INODES));
        ensure!(
            self.bytes() <= bytes && self.stats.files <= files,
            "it has at least {} in {} files, and a volume of {} holds at most {} in {files}: raise its size",
            space::display(self.bytes()),
            self.stats.files,
            space::display(size),
            space::display(bytes)
        );
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.stats.blocks.saturating_mul(BLOCK_BYTES).max(self.stats.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// dumpe2fs shows 2,549 free blocks and 8,181 free inodes in 16 MiB, and 249,189 and 65,525 in 1 GiB.
    #[test]
    fn a_full_volume_fits_its_own_size_and_more_data_does_not() {
        for (mebibytes, blocks, files, fits) in [
            (16, 2549 - 81, 8181, true),
            (16, 2549, 2, false),
            (16, 100, 8192, false),
            (1024, 249_189 - 4096, 65_525, true),
            (1024, 256_000, 2, false),
        ] {
            let demand =
                Demand { stats: Stats { blocks, files, ..Stats::default() }, size: Some(mebibytes << 20) };
            assert_eq!(demand.ensure_fits().is_ok(), fits, "{demand:?}");
        }
    }
}
