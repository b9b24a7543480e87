//! Recursive deletion that never crosses a mount or follows a symbolic link.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};

/// Removes a file, a symbolic link or a directory with its contents. A missing path is not an error.
///
/// Symbolic links are resolved in the parents of `path` only. The depth of the tree is limited neither by
/// the stack nor by the number of open files. Needs `/proc`.
///
/// # Errors
/// Stops at the first entry that cannot be removed, and names it. A mount point, be it `path` itself, a bind
/// mount of the same filesystem or a mounted file, stays untouched and gives [`ErrorKind::ResourceBusy`].
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let named = |path: &Path, error: io::Error| {
        io::Error::new(error.kind(), format!("cannot remove {}: {error}", path.display()))
    };
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(named(path, io::Error::new(ErrorKind::InvalidInput, "the path must end in a name")));
    };
    let directory = match File::open(Path::new(".").join(parent)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(|error| named(path, error))?,
    };
    let mut position = parent.to_owned();
    walk(directory, name, &mut position).map_err(|error| named(&position, error))
}

/// A directory above the one being emptied.
struct Ancestor {
    identity: Identity,
    /// The entry through which the walk went down.
    entered: OsString,
    remaining: Vec<OsString>,
}

/// Removes `name` from `directory`. `position` tracks the current entry, for error messages only.
fn walk(mut directory: File, name: &OsStr, position: &mut PathBuf) -> io::Result<()> {
    let mut ancestors = Vec::new();
    let mut remaining = vec![name.to_owned()];
    loop {
        if let Some(name) = remaining.pop() {
            position.push(&name);
            match open_directory(&directory, &name) {
                Ok(child) => {
                    let identity = Identity::of(&directory)?;
                    if Identity::of(&child)?.mount != identity.mount {
                        return Err(mount_point());
                    }
                    ancestors.push(Ancestor { identity, entered: name, remaining });
                    remaining = entries(&child)?;
                    directory = child;
                    continue;
                }
                Err(Errno::ENOTDIR | Errno::ELOOP) => unlink(&directory, &name, UnlinkatFlags::NoRemoveDir)?,
                Err(Errno::ENOENT) => {}
                Err(error) => return Err(error.into()),
            }
        } else {
            let Some(ancestor) = ancestors.pop() else { return Ok(()) };
            directory = open_directory(&directory, OsStr::new(".."))?;
            if Identity::of(&directory)? != ancestor.identity {
                return Err(io::Error::other("it was moved during its removal"));
            }
            unlink(&directory, &ancestor.entered, UnlinkatFlags::RemoveDir)?;
            remaining = ancestor.remaining;
        }
        position.pop();
    }
}

#[derive(PartialEq, Eq)]
struct Identity {
    /// Unlike the device number, the mount ID differs between bind mounts of one filesystem.
    mount: u64,
    device: u64,
    inode: u64,
}

impl Identity {
    fn of(directory: &File) -> io::Result<Self> {
        // statx and openat2 tell the same, but only since Linux 5.8 and 5.6.
        let source = format!("/proc/self/fdinfo/{}", directory.as_raw_fd());
        let info =
            fs::read_to_string(&source).map_err(|error| io::Error::other(format!("{source}: {error}")))?;
        let mount = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
        let mount = mount.ok_or_else(|| io::Error::other(format!("{source} has no mount ID")))?;
        let metadata = directory.metadata()?;
        Ok(Self { mount, device: metadata.dev(), inode: metadata.ino() })
    }
}

fn open_directory(parent: &File, name: &OsStr) -> nix::Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    openat(parent, name, flags, Mode::empty()).map(File::from)
}

fn entries(directory: &File) -> io::Result<Vec<OsString>> {
    let entries = fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
    entries.map(|entry| Ok(entry?.file_name())).collect()
}

fn unlink(parent: &File, name: &OsStr, flags: UnlinkatFlags) -> io::Result<()> {
    match unlinkat(parent, name, flags) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(Errno::EBUSY) => Err(mount_point()),
        Err(error) => Err(error.into()),
    }
}

fn mount_point() -> io::Error {
    io::Error::new(ErrorKind::ResourceBusy, "it is a mount point; unmount it first")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::mount::{MntFlags, MsFlags, mount, umount2};

    use super::*;

    /// `tree` is to be removed, `data/file` is to stay.
    fn fixture() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for directory in ["tree/a/b", "data"] {
            fs::create_dir_all(root.path().join(directory)).unwrap();
            fs::write(root.path().join(directory).join("file"), directory).unwrap();
        }
        root
    }

    #[test]
    fn links_are_removed_and_not_followed() {
        let root = fixture();
        let path = |name: &str| root.path().join(name);
        symlink(path("data"), path("tree/a/link")).unwrap();
        symlink(path("data"), path("link")).unwrap();
        symlink(".", path("parent")).unwrap();
        nix::unistd::mkfifo(&path("tree/fifo"), Mode::S_IRWXU).unwrap();
        for name in ["parent/tree", "link/", "missing", "missing/too"] {
            remove_tree(&path(name)).unwrap();
            assert!(!path(name).exists(), "{name}");
        }
        assert_eq!(remove_tree(&path("data/..")).unwrap_err().kind(), ErrorKind::InvalidInput);
        assert_eq!(fs::read_to_string(path("data/file")).unwrap(), "data");
    }

    #[test]
    fn bind_mounts_of_the_same_filesystem_stay_whole() {
        for (source, target) in [("data", "tree/a/b"), ("data", "tree"), ("data/file", "tree/a/b/file")] {
            let root = fixture();
            let path = |name: &str| root.path().join(name);
            mount(Some(&path(source)), &path(target), None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
            let removed = remove_tree(&path("tree"));
            umount2(&path(target), MntFlags::MNT_DETACH).unwrap();
            let error = removed.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ResourceBusy);
            assert!(error.to_string().contains(&format!("{target}: it is a mount point")), "{error}");
            remove_tree(&path("tree")).unwrap();
            assert_eq!(fs::read_to_string(path("data/file")).unwrap(), "data");
        }
    }

    #[test]
    fn a_tree_may_be_deeper_than_the_longest_path() {
        let root = fixture();
        let tree = root.path().join("tree");
        let mut directory = File::open(&tree).unwrap();
        for _ in 0..3000 {
            nix::sys::stat::mkdirat(&directory, "d", Mode::S_IRWXU).unwrap();
            directory = open_directory(&directory, OsStr::new("d")).unwrap();
        }
        drop(directory);
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
    }
}
