//! `subPath` mounts that cannot escape their volume.
//!
//! A container can write to its volume, so a path in it may become a link to anywhere at any time.
//! The kernel resolves the path within the volume, and what it opened, not its name, is mounted.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::thread;

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2, readlinkat};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, mkdirat, umask};

use super::operations;

/// The links that one path may pass through, as in the kernel.
const MAX_LINKS: usize = 40;

/// Bind-mounts `sub_path` of a volume at `target`, creating missing directories. Returns `target`.
pub(crate) async fn prepare(volume: &Path, sub_path: &str, target: &Path) -> io::Result<PathBuf> {
    let (root, sub_path) = (volume.to_owned(), PathBuf::from(sub_path));
    let opened = operations::quick(volume, move || {
        let found = File::from(open(&root, &sub_path)?);
        found.metadata().map(|metadata| (found, metadata))
    });
    let (found, metadata) = opened.await?;

    let mount_point = target.to_owned();
    operations::mount(volume, target, move || bind(&found, &metadata, &mount_point)).await?;
    Ok(target.to_owned())
}

fn bind(found: &File, metadata: &Metadata, target: &Path) -> io::Result<()> {
    if let Some(parent) = target.parent() {
        std::fs::create_dir_all(parent)?;
    }
    // A restarted container may need another file behind the same name.
    super::unmount::remove(target)?;
    if metadata.is_dir() {
        std::fs::create_dir_all(target)?;
    } else {
        File::create_new(target)?;
    }
    let source = format!("/proc/self/fd/{}", found.as_raw_fd());
    Ok(mount(Some(source.as_str()), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

fn open(volume: &Path, sub_path: &Path) -> io::Result<OwnedFd> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "a subPath must be relative and without ..");
    let root: OwnedFd = File::open(volume)?.into();
    let mode = std::fs::metadata(volume)?.mode() & 0o7777;
    let mut reached = PathBuf::new();
    let mut current = root.try_clone()?;
    for part in sub_path.components().filter(|part| *part != Component::CurDir) {
        let Component::Normal(name) = part else { return Err(invalid()) };
        reached.push(name);
        // From the volume's root each time: a link may lead up, but not out.
        current = match resolve(&root, volume, &reached) {
            Err(Errno::ENOENT) => {
                create_directory(&current, name, mode)?;
                let made = resolve(&root, volume, &reached)?;

                // mkdir ignores the setuid and setgid bits, and a default ACL masks the others.
                let path = format!("/proc/self/fd/{}", made.as_raw_fd());
                std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
                made
            }
            opened => opened?,
        };
    }
    Ok(current)
}

/// Opens `path` in the volume, whose directory is `root`. The kernel refuses every absolute link, so one that names a
/// place in the volume is made relative first. Nothing outside the volume is accessed, as it may hang.
fn resolve(root: &OwnedFd, volume: &Path, path: &Path) -> nix::Result<OwnedFd> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        match open_beneath(root, &path, OFlag::empty()) {
            Err(Errno::EXDEV) => path = expand_link(root, volume, &path).ok_or(Errno::EXDEV)?,
            opened => return opened,
        }
    }
    Err(Errno::ELOOP)
}

/// Replaces the link at which the kernel stopped with its target. `None` if the path leaves the volume.
fn expand_link(root: &OwnedFd, volume: &Path, path: &Path) -> Option<PathBuf> {
    let open_link = |prefix| Some((prefix, open_beneath(root, prefix, OFlag::O_NOFOLLOW).ok()?));
    let (link, opened) = path.ancestors().find_map(open_link)?;
    let target = link.parent()?.join(readlinkat(&opened, "").ok()?);

    let inside = if target.is_relative() {
        target.as_path()
    } else {
        target.strip_prefix(volume).ok().or_else(|| target.strip_prefix(volume.canonicalize().ok()?).ok())?
    };
    Some(Path::new(".").iter().chain(inside).chain(path.strip_prefix(link).ok()?).collect())
}

fn open_beneath(root: &OwnedFd, path: &Path, flags: OFlag) -> nix::Result<OwnedFd> {
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC | flags);
    openat2(root, path, how.resolve(ResolveFlag::RESOLVE_BENEATH))
}

/// Creates a directory that has its `mode` from the start. A later chmod alone is lost if the kubelet or the client of a
/// network filesystem dies, and nothing repairs an existing directory.
fn create_directory(parent: &OwnedFd, name: &OsStr, mode: u32) -> io::Result<()> {
    // All threads share the umask, except one that has left them.
    let create = || {
        unshare(CloneFlags::CLONE_FS)?;
        umask(Mode::empty());
        mkdirat(parent, name, Mode::from_bits_truncate(mode))
    };

    thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, create)?.join() {
        Ok(created) => Ok(created?),
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_new_directory_has_its_mode_whatever_the_umask() {
        let volume = tempfile::tempdir().unwrap();
        let umask =
            || std::fs::read_to_string("/proc/thread-self/status").unwrap().lines().nth(1).map(str::to_owned);
        let before = umask();

        create_directory(&File::open(&volume).unwrap().into(), "a".as_ref(), 0o1777).unwrap();
        assert_eq!(volume.path().join("a").metadata().unwrap().mode() & 0o7777, 0o1777);
        assert_eq!(umask(), before);
    }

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
    fn an_absolute_link_is_followed_only_within_the_volume() {
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().canonicalize().unwrap();
        let (real, volume) = (outside.join("real"), outside.join("volume"));
        std::fs::create_dir_all(real.join("releases/5")).unwrap();
        std::fs::create_dir(outside.join("real-too")).unwrap();
        std::fs::write(real.join("releases/5/file"), "").unwrap();
        symlink(&real, &volume).unwrap();

        let inode = |file: File| file.metadata().unwrap().ino();
        for (name, target, expected) in [
            ("current", volume.join("releases/5"), Some("releases/5")),
            ("file", real.join("current/file"), Some("releases/5/file")),
            ("releases/relative", "../current/..".into(), Some("releases")),
            ("top", volume.clone(), Some("")),
            ("parent", real.join(".."), None),
            ("relative-parent", "top/..".into(), None),
            ("sibling", outside.join("real-too"), None),
            ("loop", real.join("loop"), None),
            ("dangling", real.join("missing"), None),
        ] {
            symlink(target, real.join(name)).unwrap();
            let found = open(&volume, Path::new(name)).ok().map(File::from).map(inode);
            assert_eq!(found, expected.map(|path| inode(File::open(real.join(path)).unwrap())), "{name}");
        }

        open(&volume, Path::new("current/new")).unwrap();
        assert!(real.join("releases/5/new").is_dir());
    }
}
