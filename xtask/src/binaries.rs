//! The Windlass binaries that a task runs on a lab: prebuilt ones, or a release build.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Args;

use crate::dist::BINARIES;

/// The `--binaries` flag.
#[derive(Args, Debug)]
pub(crate) struct BinariesArgs {
    /// The directory of the binaries to test [default: build them with the release profile].
    #[arg(long, value_name = "DIRECTORY")]
    binaries: Option<PathBuf>,
}

impl BinariesArgs {
    /// Returns the absolute directory of the binaries, which are built unless the flag is given.
    pub(crate) fn resolve(&self, root: &Path) -> Result<PathBuf> {
        match &self.binaries {
            Some(directory) => prebuilt(directory),
            None => {
                crate::cargo(root, &format!("build --release --locked -p {}", BINARIES.join(" -p ")))?;
                prebuilt(&crate::target_directory(root).join("release"))
            }
        }
    }
}

/// Checks a directory of binaries, and returns its absolute path.
pub(crate) fn prebuilt(directory: &Path) -> Result<PathBuf> {
    let binaries = std::path::absolute(directory)?;
    let missing: Vec<_> = BINARIES.into_iter().filter(|name| !binaries.join(name).is_file()).collect();
    ensure!(missing.is_empty(), "{} lacks {}", binaries.display(), missing.join(", "));
    Ok(binaries)
}
