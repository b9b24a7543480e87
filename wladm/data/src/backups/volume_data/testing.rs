//! Small filesystems for the tests of backups.

use std::path::{Path, PathBuf};

use tempfile::TempDir;
use wladm_host::command;

/// A mounted filesystem of its own: 20 MiB of tmpfs, or any other type on a loop device.
pub(super) struct Disk {
    mount_point: PathBuf,
    _directory: TempDir,
}

impl Disk {
    pub(super) fn new(filesystem: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mount = match filesystem {
            "tmpfs" => "mount -t tmpfs -o size=20m tmpfs disk".to_owned(),
            _ => format!("truncate -s 300M image; mkfs.{filesystem} -q image; mount -o loop image disk"),
        };
        shell(directory.path(), &format!("PATH=$PATH:/usr/sbin; mkdir disk; {mount}"));
        Self { mount_point: directory.path().join("disk"), _directory: directory }
    }

    pub(super) fn path(&self) -> &Path {
        &self.mount_point
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A frozen filesystem would keep its device.
        _ = command::run("fsfreeze", &["--unfreeze".as_ref(), self.path().as_os_str()]);
        _ = command::run("umount", &["--lazy".as_ref(), self.path().as_os_str()]);
    }
}

/// Runs a script in `directory`, and returns its output.
pub(super) fn shell(directory: &Path, script: &str) -> String {
    command::run("sh", &["-ec", &format!("cd {}; {script}", directory.display())]).unwrap()
}
