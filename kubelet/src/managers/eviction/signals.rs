//! Reads the eviction signals, all from the kernel, so that a hung runtime hides none.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::sys::statvfs::{Statvfs, statvfs};
use process::mounts;

use super::tracker::Level;
use crate::node::{machine, usage};
use crate::pods::Shared;
use crate::settings::thresholds::Signal;

/// The inputs of the signals that are discovered after startup.
#[derive(Debug, Default)]
pub(super) struct Sources {
    /// A directory on the image filesystem.
    pub(super) images: OnceLock<PathBuf>,
    /// Whether `images` is on another filesystem than the root directory.
    is_separate: OnceLock<bool>,
    /// The memory limit of `kubepods`.
    pub(super) pods_memory: OnceLock<u64>,
}

impl Sources {
    /// Reads a signal; `None` if that fails.
    pub(super) fn read(&self, shared: &Shared, signal: Signal) -> Option<Level> {
        let node = || statvfs(&shared.settings.root_dir).ok();
        let images = || statvfs(self.images.get()?).ok();
        let level = |(available, capacity)| Level { available, capacity };
        let left = |capacity: u64, used: u64| Level { available: capacity.saturating_sub(used), capacity };
        match signal {
            Signal::Memory => machine::available_memory().map(level),
            Signal::AllocatableMemory => {
                Some(left(*self.pods_memory.get()?, usage::working_set(&shared.cgroups, None)?))
            }
            Signal::NodeFs => node().map(space),
            Signal::NodeFsInodes => node().map(inodes),
            Signal::ImageFs => images().map(space),
            Signal::ImageFsInodes => images().map(inodes),
            Signal::Pids => Some(left(machine::pid_limit()?, machine::processes()?)),
        }
    }

    /// Whether images are on another filesystem than `root`, as far as that is known.
    pub(super) fn has_image_filesystem(&self, root: &Path) -> bool {
        let device = |path: &Path| mounts::inspect(path, |mount| mount.device.to_owned()).ok();
        self.images.get().is_some_and(|images| {
            *self
                .is_separate
                .get_or_init(|| device(images).is_some_and(|images| Some(images) != device(root)))
        })
    }
}

fn space(disk: Statvfs) -> Level {
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    counted(bytes(disk.blocks_available()), bytes(disk.blocks()))
}

fn inodes(disk: Statvfs) -> Level {
    counted(disk.files_available(), disk.files())
}

/// A filesystem without a fixed number, as btrfs for inodes, reports 0 of 0 and never runs out.
fn counted(available: u64, capacity: u64) -> Level {
    Level { available: if capacity == 0 { u64::MAX } else { available }, capacity }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::thresholds::tests::flags;

    #[test]
    fn a_filesystem_that_counts_no_inodes_has_enough() {
        let threshold = flags("--eviction-hard=nodefs.inodesFree<1000").unwrap().thresholds(false)[0];
        assert!(!threshold.is_met(inodes(statvfs("/proc").unwrap()), false));
        assert!(threshold.is_met(counted(0, 5000), false));
    }

    #[test]
    fn a_separate_image_filesystem_is_detected() {
        let root = std::env::temp_dir();
        let with = |images: &Path| Sources { images: images.to_owned().into(), ..Sources::default() };
        assert!(with(Path::new("/proc")).has_image_filesystem(&root));
        assert!(!with(&root).has_image_filesystem(&root));
        assert!(!Sources::default().has_image_filesystem(&root));
    }
}
