//! The user who ran wladm through sudo, and the `~/.kube/config` that wladm creates for them.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::unistd::{Uid, User};

use crate::files;

/// Has a file for each user ID, with the checksum of the kubeconfig that wladm created.
const CHECKSUMS: &str = "/etc/windlass/user-kubeconfigs";
const PRINT_CHECKSUM: &str = "test -f .kube/config && sha256sum .kube/config";

/// Returns the user who ran sudo, unless that is root.
pub fn user() -> Option<User> {
    let uid = Uid::from_raw(std::env::var("SUDO_UID").ok()?.parse().ok()?);
    User::from_uid(uid).ok()?.filter(|_| !uid.is_root() && Uid::effective().is_root())
}

/// A user's `~/.kube/config`. It is accessed as that user, so that no link in their home can misdirect root.
pub struct HomeKubeconfig {
    user: User,
    checksum: PathBuf,
}

impl HomeKubeconfig {
    pub(crate) fn of(user: User) -> Self {
        Self { checksum: Path::new(CHECKSUMS).join(user.uid.to_string()), user }
    }

    /// Removes the unchanged kubeconfigs that wladm has created on this host. A failure is only a warning.
    pub fn remove_all() {
        for error in Self::all().filter_map(|kubeconfig| kubeconfig.remove().err()) {
            eprintln!("Warning: {error:#}");
        }
    }

    fn all() -> impl Iterator<Item = Self> {
        Path::new(CHECKSUMS).read_dir().into_iter().flatten().filter_map(|entry| {
            let uid = entry.ok()?.file_name().to_str()?.parse().ok()?;
            User::from_uid(Uid::from_raw(uid)).ok()?.map(Self::of)
        })
    }

    /// Whether wladm created the file, and nobody has changed it.
    pub(crate) fn is_managed(&self) -> bool {
        files::read(&self.checksum)
            .is_ok_and(|saved| self.shell(PRINT_CHECKSUM, "").is_ok_and(|found| found == saved))
    }

    /// Writes the file unless the user has one of their own. Returns whether it did.
    pub(crate) fn write(&self, text: &str) -> Result<bool> {
        self.remove()?;
        if self.shell("test -e .kube/config || test -L .kube/config", "").is_ok() {
            return Ok(false);
        }

        let create = format!("umask 077; set -C; mkdir -p .kube; cat >.kube/config; {PRINT_CHECKSUM}");
        files::write_secret(&self.checksum, self.shell(&create, text)?)?;
        Ok(true)
    }

    /// Removes the file if it [is managed](Self::is_managed).
    fn remove(&self) -> Result<()> {
        if self.is_managed() {
            self.shell("rm .kube/config", "")?;
        }
        Ok(())
    }

    fn shell(&self, script: &str, input: &str) -> Result<String> {
        let User { uid, gid, dir: home, .. } = &self.user;
        let failed = || format!("cannot change {}", home.join(".kube/config").display());
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", script]).uid(uid.as_raw()).gid(gid.as_raw()).current_dir(home);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let mut child = command.spawn().with_context(failed)?;
        let written = child.stdin.take().expect("the input is piped").write_all(input.as_bytes());
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{}: {}", failed(), String::from_utf8_lossy(&output.stderr).trim());
        written.with_context(failed)?;
        Ok(String::from_utf8(output.stdout)?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_an_unchanged_file_of_wladm_is_replaced_or_removed() {
        let home = tempfile::tempdir().unwrap();
        let user = User { dir: home.path().to_owned(), ..User::from_uid(Uid::effective()).unwrap().unwrap() };
        let kubeconfig = HomeKubeconfig { user, checksum: home.path().join("checksum") };
        let path = home.path().join(".kube/config");

        assert!(kubeconfig.write("first").unwrap() && kubeconfig.write("second").unwrap());
        assert_eq!(files::read(&path).unwrap(), "second");
        kubeconfig.remove().unwrap();
        assert!(!path.exists());

        fs::write(&path, "edited").unwrap();
        assert!(!kubeconfig.write("third").unwrap());
        kubeconfig.remove().unwrap();
        assert_eq!(files::read(&path).unwrap(), "edited");

        fs::remove_file(&path).unwrap();
        symlink("elsewhere", &path).unwrap();
        assert!(!kubeconfig.write("fourth").unwrap() && !path.exists());
    }
}
