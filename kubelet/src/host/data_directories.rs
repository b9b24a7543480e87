//! Prepares the kubelet's root directory. Upstream: `setupDataDirs`.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use process::mounts;
use tracing::warn;

use super::selinux::Label;

/// The directory of pods' volumes, and those that plugins mount, often with `type: Directory`, to put their sockets in.
const SHARED_DIRECTORIES: [&str; 3] = ["pods", "plugins", "plugins_registry"];

/// A directory could not be created.
#[derive(Debug, thiserror::Error)]
#[error("cannot create {}", .0.display())]
pub(crate) struct CreateError(PathBuf, #[source] io::Error);

/// Creates and labels the root, pod, plugin and log directories, and makes the root a shared mount. Only a missing
/// directory is an error: without the rest, most pods still run.
pub(crate) fn set_up(root: &Path, logs: &Path, has_selinux: bool) -> Result<(), CreateError> {
    let create = |directory: &Path, mode: u32, label: Label| {
        let created = DirBuilder::new().recursive(true).mode(mode).create(directory);
        created.map_err(|error| CreateError(directory.to_owned(), error))?;
        if has_selinux {
            label.apply(directory);
        }
        Ok(())
    };
    // A directory of the user's choice may hold other things, which its label is for.
    if !root.is_dir() {
        create(root, 0o777, Label::State)?;
    }
    if let Err(error) = make_shared(root) {
        warn!(%error, root = %root.display(), "cannot make --root-dir a shared mount; CSI drivers and mountPropagation will not work");
    }
    SHARED_DIRECTORIES.into_iter().try_for_each(|name| create(&root.join(name), 0o750, Label::Shared))?;
    if has_selinux {
        create(logs, 0o777, Label::Logs)?;
    }
    Ok(())
}

/// Lets mounts propagate between the directory and the containers that mount it. Upstream: `MakeRShared`.
fn make_shared(directory: &Path) -> io::Result<()> {
    let (directory, info) = (directory.canonicalize()?, std::fs::read(mounts::MOUNT_INFO)?);
    let holder = mounts::containing(&info, &directory).ok_or(io::ErrorKind::NotFound)?;
    if holder.is_shared() {
        return Ok(());
    }
    if holder.point != directory {
        // A bind mount would hide them, and they could never be unmounted.
        if mounts::parse(&info).any(|mount| mount.point.starts_with(&directory)) {
            return Err(io::Error::other("volumes are mounted below it; drain and reboot the node"));
        }
        mount(Some(&directory), &directory, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(mount(None::<&str>, &directory, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?)
}

#[cfg(test)]
mod tests {
    use nix::mount::{MntFlags, umount2};

    use super::*;

    fn mount_private_tmpfs(path: &Path) {
        std::fs::create_dir_all(path).unwrap();
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        mount(None::<&str>, path, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>).unwrap();
    }

    #[test]
    fn the_root_becomes_one_shared_mount_with_labelled_directories() {
        let disk = tempfile::tempdir().unwrap();
        mount_private_tmpfs(disk.path());
        let is_shared = |path: &Path| mounts::inspect(path, |mount| mount.is_shared()).unwrap();
        let (root, busy) = (disk.path().join("kubelet"), disk.path().join("busy"));
        let logs = disk.path().join("log/pods");
        for _ in 0..2 {
            set_up(&root, &logs, true).unwrap();
        }
        let info = std::fs::read(mounts::MOUNT_INFO).unwrap();
        assert_eq!(mounts::parse(&info).filter(|mount| mount.point == root).count(), 1);
        assert!(is_shared(&root) && !is_shared(disk.path()));
        let shared = SHARED_DIRECTORIES.map(|name| (root.join(name), "file"));
        for (directory, kind) in shared.into_iter().chain([(root, "var_lib"), (logs.clone(), "log")]) {
            let label = std::process::Command::new("stat").arg("-c%C").arg(directory).output().unwrap();
            assert_eq!(
                String::from_utf8_lossy(&label.stdout).trim(),
                format!("system_u:object_r:container_{kind}_t:s0")
            );
        }

        mount_private_tmpfs(&busy.join("memory"));
        std::fs::write(busy.join("memory/token"), "").unwrap();
        set_up(&busy, &logs, false).unwrap();
        assert!(!is_shared(&busy) && busy.join("memory/token").exists(), "running pods keep their volumes");
        umount2(disk.path(), MntFlags::MNT_DETACH).unwrap();
    }
}
