//! An isolated lab and a working directory, which last for one scenario.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use super::cleanup::Cleanup;
use crate::command::output;

const NAME: &str = "ecosystem";
/// The directory stays if `down` fails, since the lab may still have mounts in it.
const REMOVE: &str = r#"[ ! -d "$3/labs/$2" ] || "$1" lab --name "$2" --state-dir "$3/labs" down &&
    rm -rf --one-file-system "$3""#;

/// A running lab with two workers. It is removed on drop, and when xtask is killed.
pub(super) struct Lab {
    binaries: PathBuf,
    directory: PathBuf,
    cleanup: Cleanup,
}

impl Lab {
    /// Starts the lab and waits for its nodes.
    pub(super) fn create(binaries: &Path, subnet: &str) -> Result<Self> {
        let (wladm, directory) = (binaries.join("wladm"), tempfile::tempdir()?.keep());
        let cleanup = Cleanup::defer(REMOVE, &[wladm.as_ref(), NAME.as_ref(), directory.as_ref()])?;
        let lab = Self { binaries: binaries.to_owned(), directory, cleanup };
        let mut up = Command::new(wladm);
        up.args(["lab", "up", "--name", NAME, "--isolated", "--workers=2", "--subnet", subnet]);
        output(up.arg("--state-dir").arg(lab.state_directory()).arg("--kubeconfig").arg(lab.kubeconfig()))?;
        Ok(lab)
    }

    /// The administrator's kubeconfig, as wladm wrote it.
    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.directory.join("kubeconfig")
    }

    /// A command that finds this lab and the binaries in `prefix`, and none of the user's settings or credentials.
    pub(super) fn command(&self, program: &str, prefix: &Path) -> Result<Command> {
        let path = [prefix.join("bin"), self.binaries.clone(), "/usr/sbin".into(), "/usr/bin".into()];
        let mut command = Command::new(program);
        command.current_dir(&self.directory).stdin(Stdio::null()).env_clear();
        command.env("PATH", std::env::join_paths(path)?).env("PREFIX", prefix).env("LANG", "C.UTF-8");
        command.env("HOME", &self.directory).env("KUBECONFIG", self.kubeconfig());
        command.env("WLADM_LAB", NAME).env("WLADM_STATE_DIR", self.state_directory());
        Ok(command)
    }

    /// Removes the lab and, unlike a drop, returns a failure.
    pub(super) fn remove(self) -> Result<()> {
        let state = self.state_directory();
        self.cleanup.run().with_context(|| {
            format!("the lab is left: wladm lab --name {NAME} --state-dir {} down", state.display())
        })
    }

    fn state_directory(&self) -> PathBuf {
        self.directory.join("labs")
    }
}
