//! A file system on a loop device of its own, which counts every byte written to it, journal and metadata included.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nix::mount::{MntFlags, umount2};
use nix::sys::stat::{major, minor};

/// The size of the image, which is sparse.
const SIZE: u64 = 16 << 30;
/// The unit of the kernel's block statistics, whatever the device's sector size.
const SECTOR_BYTES: f64 = 512.0;

/// A mounted ext4 file system. Dropping it frees the device and the image.
pub(crate) struct Disk(PathBuf);

impl Disk {
    /// Needs root and `mkfs.ext4`.
    pub(crate) fn create() -> Result<Self> {
        let image = tempfile::NamedTempFile::new()?;
        image.as_file().set_len(SIZE)?;
        // Lazy initialization would write in the background, during the measurement.
        let eager = "lazy_itable_init=0,lazy_journal_init=0";
        run(Command::new("mkfs.ext4").args(["-q", "-b", "4096", "-E", eager]).arg(image.path()))?;
        let directory = tempfile::tempdir()?;
        run(Command::new("mount").args(["-o", "loop"]).args([image.path(), directory.path()]))?;
        Ok(Self(directory.keep()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Flushes the file system, and returns the bytes that the device has written so far.
    pub(crate) fn written_bytes(&self) -> Result<f64> {
        let root = File::open(&self.0)?;
        nix::unistd::syncfs(&root)?;
        let device = root.metadata()?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        let stat = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let sectors =
            stat.split_whitespace().nth(6).with_context(|| format!("{path} lacks the written sectors"))?;
        Ok(sectors.parse::<f64>()? * SECTOR_BYTES)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let unmounted = umount2(&self.0, MntFlags::MNT_DETACH).map_err(std::io::Error::from);
        if let Err(error) = unmounted.and_then(|()| fs::remove_dir(&self.0)) {
            eprintln!("cannot unmount and remove {}: {error}", self.0.display());
        }
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
