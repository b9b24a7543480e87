//! Removes a path of the kubelet's own, after undoing the mounts in it.

use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use process::mounts::{self, MOUNT_INFO};

use crate::error::io_error;
use crate::host::files::optional;

/// Unmounts everything at and below `path`, then removes it. What was mounted keeps its data.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    // The mount table grows with the node's pods, and a missing or empty directory has no part in it.
    if optional(std::fs::remove_dir(path)).is_ok() {
        return Ok(());
    }
    mount_points(path)?.iter().try_for_each(|target| detach(target))?;
    process::remove_tree(path)
}

/// Mount points at and below `path`, parents first. Does not touch `path`, whose server may hang.
pub(super) fn mount_points(path: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(resolved) = resolved(path)? else { return Ok(Vec::new()) };
    Ok(mounts(&std::fs::read(MOUNT_INFO)?, &resolved))
}

/// Whether something is mounted at `path`.
pub(super) fn is_mounted(path: &Path) -> io::Result<bool> {
    let Some(resolved) = resolved(path)? else { return Ok(false) };
    Ok(mount_points(path)?.contains(&resolved))
}

/// Whether the filesystem mounted at `path` stores SELinux labels.
pub(super) fn has_labels(path: &Path) -> io::Result<bool> {
    let Some(resolved) = resolved(path)? else { return Ok(false) };
    Ok(mounts::parse(&std::fs::read(MOUNT_INFO)?)
        .any(|mount| mount.point == resolved && mount.has_option("seclabel")))
}

/// The kernel lists mount points with their symbolic links resolved. `None` if the parent is missing.
fn resolved(path: &Path) -> io::Result<Option<PathBuf>> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };
    Ok(optional(parent.canonicalize())?.map(|parent| parent.join(name)))
}

fn detach(target: &Path) -> io::Result<()> {
    // The mount was detached with its parent, and the path now resolves elsewhere.
    if resolved(target).is_ok_and(|resolved| resolved.is_some_and(|resolved| resolved != target)) {
        return Ok(());
    }
    // Any other call on the path asks an NFS server first, and fails for good on a stale handle.
    match umount2(target, MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => return Ok(()),
        Err(_) => {}
    }
    // A bind mount is a peer of its source: unmounting its submounts would unmount the volume's own.
    let private =
        mount(None::<&str>, target, None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>);
    match private.and_then(|()| umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(error) => Err(io_error(format!("cannot unmount {}", target.display()), error)),
    }
}

/// Mount points at and below `path`, parents first. One with stacked mounts appears once for each.
fn mounts(info: &[u8], path: &Path) -> Vec<PathBuf> {
    let points = mounts::parse(info).map(|mount| mount.point);
    let mut points: Vec<_> = points.filter(|point| point.starts_with(path)).collect();
    points.sort();
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_mounts_of_one_pod_only() {
        let info =
            b"30 1 0:1 / /k/pods/a/v\\040x rw - tmpfs tmpfs rw\n31 1 0:1 / /k/pods/ab/\xff rw - tmpfs t rw\n";
        assert_eq!(mounts(info, Path::new("/k/pods/a")), [PathBuf::from("/k/pods/a/v x")]);
    }

    #[test]
    fn a_volume_keeps_its_data_and_its_submounts_behind_a_linked_root() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let attach = |source: &str, target: &str, flags| {
            std::fs::create_dir_all(path(target)).unwrap();
            mount(Some(&path(source)), &path(target), Some("tmpfs"), flags, None::<&str>).unwrap();
        };
        attach("", "volume", MsFlags::empty());
        attach("", "volume", MsFlags::MS_SHARED);
        attach("", "volume/disk", MsFlags::empty());
        attach("volume", "real/pod/0", MsFlags::MS_BIND | MsFlags::MS_REC);
        std::os::unix::fs::symlink("real", path("link")).unwrap();
        let files = ["volume/file", "volume/disk/file"].map(path);
        files.iter().for_each(|file| std::fs::write(file, "kept").unwrap());

        remove(&path("link/pod")).unwrap();
        assert!(!path("real/pod").exists());
        assert_eq!(files.map(|file| std::fs::read_to_string(file).unwrap()), ["kept"; 2]);
        remove(&path("volume")).unwrap();
    }

    #[test]
    fn idle_busy_and_stacked_mounts_are_all_undone() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join("pod").join(name);
        for name in ["idle", "busy", "stacked", "stacked"] {
            std::fs::create_dir_all(path(name)).unwrap();
            mount(Some("tmpfs"), &path(name), Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        }
        let _open = std::fs::File::create(path("busy/file")).unwrap();
        remove(&root.path().join("pod")).unwrap();
        assert!(!path("").exists());
    }

    #[test]
    fn a_mount_point_is_cleared_without_reading_the_mount_table() {
        let bytes_read = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            counters.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()
        };
        let (root, table) = (tempfile::tempdir().unwrap(), std::fs::read(MOUNT_INFO).unwrap());
        let before = bytes_read();
        remove(&root.path().join("missing")).and_then(|()| remove(root.path())).unwrap();
        assert!(bytes_read() - before < table.len() && !root.path().exists());
    }
}
