//! `subPath` mounts that cannot escape their volume.
//!
//! A container can write to its volume, so a path in it may become a link to anywhere at any time.
//! The kernel resolves the path within the volume, and what it opened, not its name, is mounted.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, mkdirat};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Bind-mounts `sub_path` of a volume at `target`, creating missing directories. Returns `target`.
pub(crate) fn prepare(volume: &Path, sub_path: &str, target: &Path) -> io::Result<PathBuf> {
    // The volume's server may hang: other tasks move to another thread meanwhile.
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        return tokio::task::block_in_place(|| bind(volume, sub_path, target));
    }
    bind(volume, sub_path, target)
}

fn bind(volume: &Path, sub_path: &str, target: &Path) -> io::Result<PathBuf> {
    let opened = open(volume, Path::new(sub_path))?;
    let found = File::from(opened);
    if let Some(parent) = target.parent() {
        std::fs::create_dir_all(parent)?;
    }
    // A restarted container may need another file behind the same name.
    super::unmount::remove(target)?;
    if found.metadata()?.is_dir() {
        std::fs::create_dir_all(target)?;
    } else {
        File::create_new(target)?;
    }
    let source = format!("/proc/self/fd/{}", found.as_raw_fd());
    mount(Some(source.as_str()), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(target.to_owned())
}

fn open(volume: &Path, sub_path: &Path) -> io::Result<OwnedFd> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "a subPath must be relative and without ..");
    let root: OwnedFd = File::open(volume)?.into();
    let mode = std::fs::metadata(volume)?.mode() & 0o7777;
    let how = || OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_BENEATH);
    let mut reached = PathBuf::new();
    let mut current = root.try_clone()?;
    for part in sub_path.components().filter(|part| *part != Component::CurDir) {
        let Component::Normal(name) = part else { return Err(invalid()) };
        reached.push(name);
        // From the volume's root each time: a link may lead up, but not out.
        current = match openat2(root.as_fd(), &reached, how()) {
            Err(Errno::ENOENT) => {
                mkdirat(current.as_fd(), name, Mode::from_bits_truncate(0o750))?;
                let made = openat2(root.as_fd(), &reached, how())?;
                let path = format!("/proc/self/fd/{}", made.as_raw_fd());
                std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
                made
            }
            opened => opened?,
        };
    }
    Ok(current)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn no_path_leads_out_of_the_volume() {
        let directory = tempfile::tempdir().unwrap();
        let volume = directory.path().join("v");
        std::fs::create_dir_all(volume.join("in")).unwrap();
        symlink("/etc", volume.join("out")).unwrap();
        symlink("../..", volume.join("up")).unwrap();
        symlink("in", volume.join("fine")).unwrap();
        let opens = |path: &str| open(&volume, Path::new(path)).is_ok();
        assert!(opens("in") && opens("fine") && opens("new/deeper"));
        assert!(volume.join("new/deeper").is_dir());
        assert!(!opens("out") && !opens("up") && !opens("../x") && !opens("/etc") && !opens("out/passwd"));
    }

    #[test]
    fn a_volume_that_hangs_stops_no_other_task() {
        let directory = tempfile::tempdir().unwrap();
        // Opening a FIFO blocks until it has a writer.
        let (volume, target) = (directory.path().join("v"), directory.path().join("target"));
        nix::unistd::mkfifo(&volume, Mode::S_IRWXU).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let ((sender, receiver), hanging) = (std::sync::mpsc::channel(), volume.clone());
        runtime.spawn(async move {
            tokio::spawn(async move { sender.send(()) });
            prepare(&hanging, "data", &target)
        });
        let other = receiver.recv_timeout(std::time::Duration::from_secs(120));
        File::options().write(true).open(volume).unwrap();
        assert_eq!(other, Ok(()));
    }
}
