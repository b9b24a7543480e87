//! The mount table, as proc_pid_mountinfo(5) describes it. It is read as bytes, since a path need not be UTF-8.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The mount table of this process's namespace.
pub const MOUNT_INFO: &str = "/proc/self/mountinfo";

/// The types of filesystems that depend on a server or a daemon, without a subtype such as that of `fuse.sshfs`.
const SERVED_TYPES: [&str; 12] =
    ["9p", "afs", "autofs", "ceph", "cifs", "fuse", "fuseblk", "lustre", "nfs", "nfs4", "smb3", "virtiofs"];

/// One line of the table.
pub struct Mount<'a> {
    /// The filesystem's `MAJOR:MINOR`. Unlike `st_dev`, it is the same for all subvolumes of one btrfs.
    pub device: &'a [u8],
    /// The mounted directory within its filesystem, still escaped.
    root: &'a [u8],
    /// Where it is mounted.
    pub point: PathBuf,
    /// The fields after the mount point.
    rest: &'a [u8],
}

impl Mount<'_> {
    /// Whether the mount or its filesystem has this option.
    pub fn has_option(&self, option: &str) -> bool {
        self.rest.split(|byte| matches!(byte, b' ' | b',')).any(|field| field == option.as_bytes())
    }

    /// The filesystem's type, such as `ext4` or `fuse.sshfs`.
    pub fn filesystem(&self) -> &str {
        str::from_utf8(self.after_separator(1)).unwrap_or_default()
    }

    /// The device or server that the filesystem comes from.
    pub fn source(&self) -> PathBuf {
        unescaped(self.after_separator(2))
    }

    /// Whether it is a network or FUSE filesystem.
    pub fn has_server(&self) -> bool {
        self.filesystem().split('.').next().is_some_and(|name| SERVED_TYPES.contains(&name))
    }

    /// Whether mounts below it propagate to its peers.
    pub fn is_shared(&self) -> bool {
        let mut optional = self.rest.split(|byte| *byte == b' ').take_while(|field| *field != b"-");
        optional.any(|field| field.starts_with(b"shared:"))
    }

    /// A field after the `-` that ends the optional fields, counted from 1.
    fn after_separator(&self, number: usize) -> &[u8] {
        let mut fields = self.rest.split(|byte| *byte == b' ').skip_while(|field| *field != b"-");
        fields.nth(number).unwrap_or_default()
    }
}

/// The mounts of a table, in its order.
pub fn parse(info: &[u8]) -> impl Iterator<Item = Mount<'_>> {
    info.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.splitn(6, |byte| *byte == b' ');
        Some(Mount {
            device: fields.nth(2)?,
            root: fields.next()?,
            point: unescaped(fields.next()?),
            rest: fields.next()?,
        })
    })
}

/// The mount points of the table in `file`, such as [`MOUNT_INFO`].
pub fn points(file: impl AsRef<Path>) -> io::Result<Vec<PathBuf>> {
    let file = file.as_ref();
    let info = std::fs::read(file)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot read {}: {error}", file.display())))?;
    Ok(parse(&info).map(|mount| mount.point).collect())
}

/// The topmost mount that holds a path without symbolic links.
pub fn containing<'a>(info: &'a [u8], path: &Path) -> Option<Mount<'a>> {
    parse(info)
        .filter(|mount| path.starts_with(&mount.point))
        .max_by_key(|mount| mount.point.as_os_str().len())
}

/// Reads something of the mount that holds `path` now.
pub fn inspect<T>(path: &Path, read: impl FnOnce(Mount<'_>) -> T) -> io::Result<T> {
    let info = std::fs::read(MOUNT_INFO)?;
    containing(&info, &path.canonicalize()?).map(read).ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// The PID of a process whose mount namespace has a bind mount of `directory` or of a path in it. Any directory of
/// the same name on the same filesystem matches.
pub fn find_bind_mount(directory: &Path) -> io::Result<Option<u32>> {
    let device = inspect(directory, |mount| mount.device.to_vec())?;
    let name = directory.file_name().unwrap_or_default();
    Ok(std::fs::read_dir("/proc")?.flatten().find_map(|entry| {
        let pid = entry.file_name().to_str()?.parse::<u32>().ok()?;
        // The process may have exited.
        let info = std::fs::read(entry.path().join("mountinfo")).ok()?;
        let is_bound = parse(&info).any(|mount| {
            mount.device == device.as_slice() && unescaped(mount.root).iter().any(|part| part == name)
        });
        is_bound.then_some(pid)
    }))
}

/// Decodes the octal escapes of mountinfo and fstab, such as `\040` for a space.
pub fn unescaped(mut text: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    loop {
        let (byte, rest) = match text {
            [b'\\', high @ b'0'..=b'3', middle, low, rest @ ..] => {
                ((high & 7) * 64 + (middle & 7) * 8 + (low & 7), rest)
            }
            [byte, rest @ ..] => (*byte, rest),
            [] => return OsString::from_vec(bytes).into(),
        };
        bytes.push(byte);
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_point_need_not_be_utf_8() {
        let info = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     23 22 0:50 / /mnt/caf\xe9\\040b ro shared:2 - fuse.sshfs me@nas:/a\\040b rw\n";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, info).unwrap();

        let latin_1 = PathBuf::from(OsString::from_vec(b"/mnt/caf\xe9 b".to_vec()));
        assert_eq!(points(&file).unwrap(), [Path::new("/"), &latin_1]);

        let mount = containing(info, &latin_1.join("c")).unwrap();
        assert_eq!((mount.filesystem(), mount.source()), ("fuse.sshfs", "me@nas:/a b".into()));
        assert!(mount.has_server() && mount.has_option("ro"));
    }

    #[test]
    fn a_path_belongs_to_the_topmost_mount_above_it() {
        let info = b"22 1 0:30 /@ / rw shared:1 - btrfs /dev/sda2 rw,subvol=/@\n\
                     23 22 0:30 /@images /var/lib/images rw master:2 - btrfs /dev/sda2 rw,subvol=/@images\n\
                     24 22 0:41 / /var/lib/a\\040b rw - tmpfs shared:1 rw\n\
                     25 24 0:42 / /var/lib/a\\040b rw - tmpfs tmpfs rw,noswap\n";
        for (path, device, is_shared, noswap) in [
            ("/var/lib/kubelet", "0:30", true, false),
            ("/var/lib/images/layers", "0:30", false, false),
            ("/var/lib/a b/c", "0:42", false, true),
            ("/var/lib/a bc", "0:30", true, false),
        ] {
            let mount = containing(info, Path::new(path)).unwrap();
            let found = (mount.device, mount.is_shared(), mount.has_option("noswap"));
            assert_eq!(found, (device.as_bytes(), is_shared, noswap), "{path}");
        }
        assert!(!parse(info).nth(2).unwrap().is_shared(), "a mount's source is not its propagation");
    }
}
