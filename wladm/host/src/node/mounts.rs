//! Which filesystem a path is on, and which one the host is configured to mount there.

use std::fs;
use std::path::{Path, PathBuf};

use process::mounts;

use crate::files::{self, below};

const IN_MEMORY: [&str; 7] = ["tmpfs", "ramfs", "rootfs", "devtmpfs", "hugetlbfs", "proc", "sysfs"];
/// FUSE serves local disks too, as with mergerfs or ntfs-3g, so only its known network clients count.
const REMOTE: [&str; 13] = [
    "9p",
    "ceph",
    "cifs",
    "fuse.ceph-fuse",
    "fuse.gcsfuse",
    "fuse.glusterfs",
    "fuse.juicefs",
    "fuse.rclone",
    "fuse.s3fs",
    "fuse.sshfs",
    "nfs",
    "nfs4",
    "smb3",
];

/// Whether the files at `path` are on another machine, and so outlast this host. Blocks.
pub fn outlasts_host(path: &Path) -> bool {
    let root = Path::new("/");
    MountTable::read(root, path).holder(&resolve(root, path)).is_some_and(Mount::is_remote)
}

/// The mounts of a host. All paths are as the host sees them.
pub(super) struct MountTable {
    /// In the kernel's order, in which a later mount hides an earlier one.
    active: Vec<Mount>,
    configured: Vec<ConfiguredMount>,
}

/// A line of proc_pid_mountinfo(5).
#[derive(PartialEq)]
pub(super) struct Mount {
    pub point: PathBuf,
    pub filesystem: String,
    pub source: String,
    pub is_read_only: bool,
}

/// A line of fstab(5), or a mount unit.
pub(super) struct ConfiguredMount {
    pub point: PathBuf,
    /// The command that mounts it.
    pub command: String,
    pub is_automatic: bool,
}

impl MountTable {
    /// Reads the table of the host below `root`. Looking into `path` first triggers its automounts.
    pub(super) fn read(root: &Path, path: &Path) -> Self {
        _ = fs::read_dir(below(root, path));
        let read = |path: &str| fs::read(below(root, path)).unwrap_or_default();

        let fstab = read("/etc/fstab");
        let mut configured =
            Vec::from_iter(fstab.split(|byte| *byte == b'\n').filter_map(ConfiguredMount::from_fstab));
        let units = files::entries(&below(root, "/etc/systemd/system"));
        configured
            .extend(units.iter().filter_map(|(name, unit)| ConfiguredMount::from_unit(name, unit, &units)));
        for mount in &mut configured {
            // Not the mount point itself, which hangs if it is that of a dead NFS server.
            if let (Some(parent), Some(name)) = (mount.point.parent(), mount.point.file_name()) {
                mount.point = resolve(root, parent).join(name);
            }
        }

        Self { active: Mount::parse_all(&read(mounts::MOUNT_INFO)), configured }
    }

    /// The mount that holds a resolved path.
    pub(super) fn holder(&self, path: &Path) -> Option<&Mount> {
        let above = self.active.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.components().count())
    }

    /// A mount at or above a resolved path that is configured and absent.
    pub(super) fn unmounted(&self, path: &Path) -> Option<&ConfiguredMount> {
        let mut above = self.configured.iter().filter(|mount| path.starts_with(&mount.point));
        above.find(|wanted| self.active.iter().all(|mount| mount.point != wanted.point))
    }

    /// Whether a boot is known to bring the mount back. ZFS keeps its own list.
    pub(super) fn returns_at_boot(&self, mount: &Mount) -> bool {
        mount.filesystem == "zfs"
            || self.configured.iter().any(|wanted| wanted.point == mount.point && wanted.is_automatic)
    }
}

impl Mount {
    /// Leaves out an automounter's placeholders, which hold no files.
    fn parse_all(info: &[u8]) -> Vec<Self> {
        let real = mounts::parse(info).filter(|mount| mount.filesystem() != "autofs");
        Vec::from_iter(real.map(|mount| Self {
            filesystem: mount.filesystem().to_owned(),
            source: mount.source().display().to_string(),
            is_read_only: mount.has_option("ro"),
            point: mount.point,
        }))
    }

    pub(super) fn is_remote(&self) -> bool {
        REMOTE.contains(&self.filesystem.as_str())
    }

    pub(super) fn is_in_memory(&self) -> bool {
        IN_MEMORY.contains(&self.filesystem.as_str())
            || ["/dev/zram", "/dev/ram"].iter().any(|device| self.source.starts_with(device))
    }
}

impl ConfiguredMount {
    fn from_fstab(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.next().filter(|source| !source.starts_with(b"#"))?;
        let point = mounts::unescaped(fields.next().filter(|point| point.starts_with(b"/"))?);
        let options = &String::from_utf8_lossy(fields.nth(1).unwrap_or_default());

        Some(Self {
            command: command!("mount {}", point.display()),
            is_automatic: !has_option(options, "noauto") || has_option(options, "x-systemd.automount"),
            point,
        })
    }

    /// An enabled unit has a link in one of its `siblings`, such as `local-fs.target.wants`.
    fn from_unit(name: &str, unit: &Path, siblings: &[(String, PathBuf)]) -> Option<Self> {
        let automount = format!("{}.automount", name.strip_suffix(".mount")?);
        let is_enabled = |name: &str| siblings.iter().any(|(_, sibling)| sibling.join(name).is_symlink());
        let text = fs::read_to_string(unit).ok()?;
        let point = text.lines().find_map(|line| line.trim().strip_prefix("Where=/"))?;

        Some(Self {
            point: Path::new("/").join(point),
            command: command!("systemctl start {}", name),
            is_automatic: is_enabled(name) || is_enabled(&automount),
        })
    }
}

/// `path` on the host below `root`, with the links of its existing part resolved.
pub(super) fn resolve(root: &Path, path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|existing| {
        let real = below(root, existing).canonicalize().ok()?;
        let mut resolved = Path::new("/").join(real.strip_prefix(root).ok()?);
        resolved.extend(path.strip_prefix(existing).ok()?);
        Some(resolved)
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

fn has_option(options: &str, name: &str) -> bool {
    options.split(',').any(|option| option == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latin_1_mount_point_is_matched_with_its_line_of_fstab() {
        let root = tempfile::tempdir().unwrap();
        let root = &root.path().canonicalize().unwrap();
        files::write_public(
            &below(root, mounts::MOUNT_INFO),
            b"36 35 8:1 / /caf\xe9 rw - ext4 /dev/sdb rw\n",
        )
        .unwrap();
        files::write_public(&below(root, "/etc/fstab"), b"/dev/sdb /caf\xe9 ext4 defaults\n").unwrap();
        let path = mounts::unescaped(b"/caf\xe9/data");

        let table = MountTable::read(root, &path);

        assert!(table.returns_at_boot(table.holder(&path).unwrap()));
    }

    #[test]
    fn a_local_fuse_disk_is_not_remote() {
        for (filesystem, is_remote) in [
            ("fuse.mergerfs", false),
            ("fuseblk", false),
            ("ext4", false),
            ("fuse.sshfs", true),
            ("cifs", true),
        ] {
            let table = Mount::parse_all(format!("36 35 0:9 / /mnt rw - {filesystem} source rw").as_bytes());
            assert_eq!(table[0].is_remote(), is_remote, "{filesystem}");
        }
    }
}
