//! The filesystem on the block device of a `local` PersistentVolume. Upstream: `SafeFormatAndMount` and `ResizeFs`.
//!
//! The device is mounted in the directory of each pod that uses it. The kernel shares one filesystem among these
//! mounts, and releases the device with the last of them.

mod probe;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use process::error_chain;
use tracing::{info, warn};

use super::sized::can_resize_online;
use super::tools::{FSCK_CORRECTED, command, run, run_accepting};
use super::{blocking, pod_mounts, unmount};
use crate::error::io_error;
use probe::Contents;

const DEFAULT_FS_TYPE: &str = "ext4";
/// The exit code of an e2fsck that has checked nothing, as on a device that another pod has mounted.
const FSCK_NOT_RUN: i32 = 8;

/// A pod's mount of a device.
#[derive(Clone)]
pub(super) struct DeviceMount {
    pub(super) device: PathBuf,
    pub(super) target: PathBuf,
    pub(super) fs_type: Option<String>,
    pub(super) options: Vec<String>,
    /// A pod that only reads neither formats nor repairs the device.
    pub(super) read_only: bool,
    /// Whether the claim waits for an expansion.
    pub(super) is_expanding: bool,
}

/// Whether `path` is a block device, or is missing where one would be.
pub(super) fn is_device(path: &Path) -> bool {
    match path.metadata() {
        Ok(found) => found.file_type().is_block_device(),
        Err(_) => path.read_link().as_deref().unwrap_or(path).starts_with("/dev"),
    }
}

impl DeviceMount {
    /// Mounts the device, unless it is mounted for this pod. A blank one is formatted first.
    pub(super) async fn set_up(self) -> io::Result<()> {
        if !self.device.try_exists()? {
            return Err(io::Error::other(format!("path {:?} does not exist", self.device)));
        }
        if unmount::is_mounted(&self.target)? {
            return Ok(());
        }

        // Two steps, so that a pod that is deleted during a long repair gets no mount afterwards.
        let mount = self.clone();
        let (device, fs_type) = blocking(move || {
            let device = LockedDevice::open(&mount.device)?;
            mount.prepare(&device).map(|fs_type| (device, fs_type))
        })
        .await?;
        blocking(move || self.mount(&device, &fs_type)).await
    }

    /// Formats or checks the device, and returns the type to mount it with.
    fn prepare(&self, device: &LockedDevice) -> io::Result<String> {
        let found = match probe::contents(&device.path)? {
            Contents::Blank => return self.format(device),
            Contents::Filesystem(found) => found,
            Contents::Other(signatures) => {
                return Err(io::Error::other(format!(
                    "the device is neither blank nor a single filesystem: it has the signatures of {signatures}"
                )));
            }
        };
        let fs_type = self.fs_type.clone().unwrap_or_else(|| found.clone());
        let is_compatible = fs_type == found || is_ext(&fs_type) && is_ext(&found);
        if !is_compatible {
            return Err(io::Error::other(format!(
                "the device holds {found}, but the volume's fsType is {fs_type:?}"
            )));
        }

        // XFS and btrfs recover when they are mounted.
        if is_ext(&found) && !self.read_only {
            self.check_ext(device)?;
        }
        Ok(fs_type)
    }

    fn format(&self, device: &LockedDevice) -> io::Result<String> {
        let fs_type = self.fs_type.as_deref().unwrap_or(DEFAULT_FS_TYPE);
        if self.read_only {
            return Err(io::Error::other("the device is blank, and a read-only volume is not formatted"));
        }
        if !fs_type.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(io::Error::other(format!("fsType {fs_type:?} is not the name of a filesystem")));
        }

        // Without a force option, mkfs rejects a device that something else holds, such as plain dm-crypt.
        info!(device = %device.path.display(), fs_type, "formatting the blank device of a local volume");
        let no_reserve = is_ext(fs_type).then_some("-m0");
        run(device.command(&format!("mkfs.{fs_type}"))?.args(no_reserve).arg(&device.path), 0)?;
        Ok(fs_type.to_owned())
    }

    /// Repairs a filesystem that is not in use, and expands it if that is impossible once it is mounted.
    fn check_ext(&self, device: &LockedDevice) -> io::Result<()> {
        let accepts = |code| code <= FSCK_CORRECTED || code == FSCK_NOT_RUN;
        let (code, _) = run_accepting(device.command("e2fsck")?.arg("-p").arg(&device.path), accepts)?;

        if self.is_expanding
            && code != FSCK_NOT_RUN
            && !can_resize_online()?
            && let Err(error) = run(device.command("resize2fs")?.arg("-f").arg(&device.path), 0)
        {
            warn!(device = %device.path.display(), error = error_chain(&error), "cannot expand an unmounted filesystem");
        }
        Ok(())
    }

    fn mount(&self, device: &LockedDevice, fs_type: &str) -> io::Result<()> {
        // A cancelled attempt may have held the lock before this one.
        if unmount::is_mounted(&self.target)? {
            return Ok(());
        }

        let mut mount = device.command("mount")?;
        // Without `-w`, a write-protected device would silently be mounted read-only.
        mount.args(["-t", fs_type]).args((!self.read_only).then_some("-w"));
        mount.args(self.options.iter().flat_map(|option| ["-o", option.as_str()]));
        fs::create_dir_all(&self.target)?;
        run(mount.arg(&device.path).arg(&self.target), 0)
            .map(drop)
            .inspect_err(|_| pod_mounts::remove_if_unmounted(&self.target))
    }
}

/// Fails unless the device has at least `bytes`: a claim that was marked as expanded is not expanded again. Blocks.
pub(super) fn check_size(device: &Path, bytes: u64) -> io::Result<()> {
    let size = File::open(device)?.seek(SeekFrom::End(0))?;
    if size < bytes {
        return Err(io::Error::other(format!(
            "{} has only {size} of {bytes} bytes: enlarge the device",
            device.display()
        )));
    }
    Ok(())
}

/// Grows the filesystem that is mounted at `target` to the size of its device. Blocks.
pub(super) fn grow(device: &Path, target: &Path) -> io::Result<()> {
    let device = LockedDevice::open(device)?;
    // With the pod gone, the path would name the node's own filesystem.
    let _keeps_mounted = File::open(target)?;
    let fs_type = match probe::contents(&device.path)? {
        Contents::Filesystem(fs_type) if unmount::is_mounted(target)? => fs_type,
        _ => return Err(io::Error::other("the device's filesystem is not mounted")),
    };

    match fs_type.as_str() {
        "xfs" => run(device.command("xfs_growfs")?.arg("-d").arg(target), 0),
        "btrfs" => run(device.command("btrfs")?.args(["filesystem", "resize", "max"]).arg(target), 0),
        name if is_ext(name) => match run(device.command("resize2fs")?.arg(&device.path), 0) {
            Err(error) if !can_resize_online()? => Err(io_error(
                "without CAP_SYS_RESOURCE a mounted volume cannot grow; recreate its pods",
                error,
            )),
            resized => resized,
        },
        name => Err(io::Error::other(format!("a filesystem of type {name} cannot be expanded"))),
    }
    .map(drop)
}

fn is_ext(fs_type: &str) -> bool {
    matches!(fs_type, "ext2" | "ext3" | "ext4")
}

/// A flocked device, so that two pods cannot both find it blank.
struct LockedDevice {
    /// Without symbolic links, which udev may change between the probe and mkfs.
    path: PathBuf,
    lock: File,
}

impl LockedDevice {
    fn open(path: &Path) -> io::Result<Self> {
        let path = path.canonicalize()?;
        let lock = File::open(&path)?;
        if !lock.metadata()?.file_type().is_block_device() {
            return Err(io::Error::other(format!("path {path:?} is not a block device")));
        }
        lock.lock()?;
        Ok(Self { path, lock })
    }

    /// A command that shares the lock, so that a restarted kubelet waits for one that outlived its predecessor.
    fn command(&self, binary: &str) -> io::Result<Command> {
        // A tool that asks a question must not read its answer from the device.
        let mut lock = self.lock.try_clone()?;
        lock.seek(SeekFrom::End(0))?;

        let mut command = command(binary);
        command.stdin(lock);
        Ok(command)
    }
}
