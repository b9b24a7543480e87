//! Installs conda-forge's packages below cargo's target directory, with micromamba.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command::output;

/// How to get micromamba, for error messages.
pub(crate) const INSTALL_HINT: &str = "put micromamba in PATH; see https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html";
/// Written last, so that an interrupted installation is repeated.
const MARKER: &str = ".installed";

/// A conda environment.
pub(crate) struct Environment {
    pub prefix: PathBuf,
    pub packages: Vec<String>,
}

impl Environment {
    /// Whether [`Self::install`] has what it needs.
    pub(crate) fn is_available(&self) -> bool {
        self.is_installed() || output(Command::new("micromamba").arg("--version")).is_ok()
    }

    /// Creates the environment unless it is complete.
    pub(crate) fn install(&self) -> Result<()> {
        if self.is_installed() {
            return Ok(());
        }
        let packages = self.packages.join(" ");
        ensure!(self.is_available(), "micromamba is needed to install {packages}: {INSTALL_HINT}");
        eprintln!("Installing {packages} from conda-forge in {}", self.prefix.display());
        let parent = self.prefix.parent().context("the environment has no parent directory")?;
        fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        if self.prefix.exists() {
            let trash = tempfile::tempdir_in(parent)?;
            fs::rename(&self.prefix, trash.path().join("old"))
                .with_context(|| format!("cannot remove {}", self.prefix.display()))?;
        }
        output(
            Command::new("micromamba")
                .args([
                    "create",
                    "--yes",
                    "--quiet",
                    "--override-channels",
                    "--channel",
                    "conda-forge",
                    "--prefix",
                ])
                .arg(&self.prefix)
                .args(&self.packages),
        )?;
        let marker = self.prefix.join(MARKER);
        fs::write(&marker, self.description()).with_context(|| format!("cannot write {}", marker.display()))
    }

    fn is_installed(&self) -> bool {
        fs::read_to_string(self.prefix.join(MARKER)).is_ok_and(|marker| marker == self.description())
    }

    /// Includes the prefix, since an environment does not work once it is moved.
    fn description(&self) -> String {
        format!("{}\n{}\n", self.prefix.display(), self.packages.join("\n"))
    }
}
