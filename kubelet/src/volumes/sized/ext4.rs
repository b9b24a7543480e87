//! Formats, checks, mounts and resizes ext4 images with the host's e2fsprogs and util-linux.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use tracing::debug;

use crate::error::io_error;
use crate::volumes::tools::{FSCK_CORRECTED, command, run};
use crate::volumes::unmount::is_mounted;

/// The size of a block group, and its inodes. A partial group gets as many, since added groups copy its number.
const GROUP_BYTES: u64 = 128 << 20;
const GROUP_INODES: u64 = 8192;
/// The bit of CAP_SYS_RESOURCE in a capability set.
const CAP_SYS_RESOURCE: u64 = 1 << 24;
/// Bounds the wait for a mount or a loop device to be released.
const MAX_POLLS: usize = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Creates a filesystem in a file that reads as zeros, for `contents` bytes of existing files.
pub(super) fn format(image: &Path, contents: u64) -> io::Result<()> {
    // The geometry of a large filesystem, which a small one may grow into. Discarding would undo the reservation.
    let options = "-q -F -t ext4 -b 4096 -I 256 -m 0 -E nodiscard,lazy_itable_init=1,lazy_journal_init=1";
    let bytes = image.metadata()?.len();
    let inodes = (bytes.div_ceil(GROUP_BYTES) * GROUP_INODES).min(u32::MAX.into());
    let journal = needs_small_journal(bytes, contents).then_some("-Jsize=4");
    run(command("mke2fs").args(options.split(' ')).args(journal).arg(format!("-N{inodes}")).arg(image), 0)
        .map(drop)
}

/// Whether the default journal might leave too little for `contents`. An expanded filesystem keeps the journal of its
/// first size, so it holds more than a new one.
fn needs_small_journal(bytes: u64, contents: u64) -> bool {
    // Upper bounds: the inode tables and group descriptors, the default journal, and the kernel's reserve.
    let overhead = bytes / 50 + (bytes / 32).clamp(16 << 20, 1 << 30) + (16 << 20);
    contents > bytes.saturating_sub(overhead)
}

/// Checks the image and mounts it on a loop device that detaches itself with its last mount.
pub(super) fn mount(image: &Path, target: &Path) -> io::Result<()> {
    // An attached image is still mounted in another mount namespace. mount(8) then reuses its device.
    if loop_device(image)?.is_none() {
        run(offline("e2fsck", image)?.arg("-p").arg(image), FSCK_CORRECTED)?;
    }
    // Zeroing the inode tables would punch holes into the image.
    let options = ["-t", "ext4", "-o", "loop,noinit_itable,errors=remount-ro"];
    run(command("mount").args(options).arg(image).arg(target), 0)?;
    if let Err(error) = run(command("losetup").arg("--direct-io=on").arg(attached(image)?), 0) {
        debug!(%error, "cannot use direct I/O; the volume's data is cached twice");
    }
    // Databases initialize only an empty directory. With recovered files in it, this one stays.
    _ = std::fs::remove_dir(target.join("lost+found"));
    Ok(())
}

/// Unmounts `target` if it is mounted. Fails while it is busy.
pub(super) fn unmount(target: &Path) -> io::Result<()> {
    if !is_mounted(target)? {
        return Ok(());
    }
    // A child that another thread is starting holds copies of the kubelet's open files until its exec.
    let is_unmounted = poll(|| match umount2(target, MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) => Ok(true),
        Err(Errno::EBUSY) => Ok(false),
        Err(error) => Err(io_error(format!("cannot unmount {}", target.display()), error)),
    })?;
    if is_unmounted { Ok(()) } else { Err(io::Error::other(format!("{} is busy", target.display()))) }
}

/// Copies the files, owner and mode of `directory` into `image`, which is mounted at `root`.
pub(super) fn populate(image: &Path, root: &Path, directory: &Path) -> io::Result<()> {
    // The copy of a full volume can need a few more blocks than the original. The next mount has the reserve again.
    let device = attached(image)?;
    let reserve = format!("/sys/fs/ext4/{}/reserved_clusters", device.trim_start_matches("/dev/"));
    if let Err(error) = std::fs::write(reserve, "0") {
        debug!(%error, "cannot use the kernel's reserved blocks for an import");
    }
    run(command("cp").arg("-aT").arg(directory).arg(root), 0).map(drop)
}

/// The bytes that the files of `directory` occupy.
pub(super) fn disk_usage(directory: &Path) -> io::Result<u64> {
    let output = run(command("du").arg("-sk").arg(directory), 0)?;
    let kibibytes = output.split_whitespace().next().and_then(|field| field.parse::<u64>().ok());
    kibibytes
        .map(|size| size << 10)
        .ok_or_else(|| io::Error::other(format!("du printed no size: {output:?}")))
}

/// Whether the kernel lets the kubelet resize a mounted filesystem. In a container it may not.
pub(in crate::volumes) fn can_resize_online() -> io::Result<bool> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    Ok(effective.is_some_and(|set| set & CAP_SYS_RESOURCE != 0))
}

/// Grows the filesystem of a mounted image to the image's length.
pub(super) fn resize_online(image: &Path) -> io::Result<()> {
    let device = attached(image)?;
    run(command("losetup").args(["--set-capacity", &device]), 0)?;
    run(command("resize2fs").arg(&device), 0).map(drop)
}

/// Grows the filesystem of an unmounted image to the image's length.
pub(super) fn resize_offline(image: &Path) -> io::Result<()> {
    // A loop device detaches itself at its last close, which udev may delay.
    if !poll(|| Ok(loop_device(image)?.is_none()))? {
        return Err(io::Error::other(format!("{} is still mounted elsewhere", image.display())));
    }
    // Not the full check that resize2fs asks for: without a free inode for lost+found, it fails.
    run(offline("e2fsck", image)?.arg("-p").arg(image), FSCK_CORRECTED)?;
    run(offline("resize2fs", image)?.arg("-f").arg(image), 0).map(drop)
}

fn poll(is_done: impl Fn() -> io::Result<bool>) -> io::Result<bool> {
    for _ in 0..MAX_POLLS {
        if is_done()? {
            return Ok(true);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// The loop device that is backed by `image`.
fn loop_device(image: &Path) -> io::Result<Option<String>> {
    let devices =
        run(command("losetup").args(["--noheadings", "--output=NAME", "--associated"]).arg(image), 0)?;
    Ok(devices.split_whitespace().next().map(str::to_owned))
}

fn attached(image: &Path) -> io::Result<String> {
    loop_device(image)?.ok_or_else(|| io::Error::other(format!("{} has no loop device", image.display())))
}

/// A command that holds a lock on `image`, so that a restarted kubelet waits for one that outlived its predecessor.
fn offline(binary: &str, image: &Path) -> io::Result<Command> {
    let (mut command, file) = (command(binary), File::open(image)?);
    file.lock()?;
    command.stdin(file);
    Ok(command)
}
