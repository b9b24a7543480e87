//! Walks a directory tree that containers may change meanwhile, without crossing a mount or following a link.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{File, Metadata, ReadDir};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

/// Each level holds two file descriptors.
const MAX_DEPTH: usize = 256;
/// Where a measurement stops, and reports what it has counted.
const MAX_ENTRIES: u64 = 10_000_000;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Calls `visit` for everything below `root`, with the directory that holds it. Returns false if
/// directories were left out because they lie too deep. Blocks.
pub(super) fn walk(
    root: &Path,
    mut visit: impl FnMut(&File, &OsStr, &Metadata) -> io::Result<()>,
) -> io::Result<bool> {
    let root = File::open(root)?;
    let device = root.metadata()?.dev();
    let mut stack = vec![listed(root)?];
    let mut is_complete = true;
    loop {
        let has_room = stack.len() < MAX_DEPTH;
        let Some((directory, entries)) = stack.last_mut() else { return Ok(is_complete) };
        let (name, metadata) = match entries.next().map(|entry| {
            let entry = entry?;
            io::Result::Ok((entry.file_name(), entry.metadata()?))
        }) {
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => continue,
            Some(entry) => entry?,
            None => {
                stack.pop();
                continue;
            }
        };
        let child = if metadata.is_dir() {
            let how = OpenHow::new()
                .flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
                .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS);
            match openat2(&*directory, name.as_os_str(), how) {
                Err(Errno::EXDEV | Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => continue,
                opened => Some(File::from(opened?)),
            }
        } else if metadata.dev() != device && is_mounted_file(directory, &name) {
            continue;
        } else {
            None
        };
        match visit(directory, &name, &metadata) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            visited => visited?,
        }
        match child {
            Some(child) if has_room => stack.push(listed(child)?),
            Some(_) => is_complete = false,
            None => {}
        }
    }
}

/// The bytes on disk and the inodes of a directory with its contents; hard links count once. Blocks.
pub(crate) fn disk_usage(root: &Path) -> io::Result<(u64, u64)> {
    let (mut bytes, mut inodes, mut entries) = (root.metadata()?.blocks() * BLOCK_BYTES, 1, 0);
    let mut linked = HashSet::new();
    let walked = walk(root, |_, _, metadata| {
        entries += 1;
        if metadata.is_dir() || metadata.nlink() == 1 || linked.insert(metadata.ino()) {
            bytes += metadata.blocks() * BLOCK_BYTES;
            inodes += 1;
        }
        if entries < MAX_ENTRIES { Ok(()) } else { Err(ErrorKind::Interrupted.into()) }
    });
    match walked {
        Err(error) if entries < MAX_ENTRIES => Err(error),
        _ => Ok((bytes, inodes)),
    }
}

/// The device number alone does not tell: on overlayfs and btrfs it differs within one mount.
fn is_mounted_file(directory: &File, name: &OsStr) -> bool {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_XDEV);
    matches!(openat2(directory, name, how), Err(Errno::EXDEV))
}

fn listed(directory: File) -> io::Result<(File, ReadDir)> {
    let entries = std::fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
    Ok((directory, entries))
}

#[cfg(test)]
mod tests {
    use super::*;

    use nix::mount::{MsFlags, mount, umount};

    #[test]
    fn usage_counts_hard_links_once_and_nothing_behind_a_mount_or_link() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for directory in ["volume/deep", "volume/mounted", "outside"] {
            std::fs::create_dir_all(path(directory)).unwrap();
        }
        std::fs::write(path("volume/deep/file"), vec![1; 1 << 20]).unwrap();
        std::fs::hard_link(path("volume/deep/file"), path("volume/again")).unwrap();
        std::fs::write(path("outside/file"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink(path("outside"), path("volume/link")).unwrap();
        mount(Some(&path("outside")), &path("volume/mounted"), None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .unwrap();
        let usage = disk_usage(&path("volume"));
        umount(&path("volume/mounted")).unwrap();
        let (bytes, inodes) = usage.unwrap();
        assert_eq!((bytes >> 20, inodes), (1, 4));
    }
}
