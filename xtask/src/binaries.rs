//! The Windlass binaries that a task runs on a lab: prebuilt ones, or a release build.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;

use crate::command::output;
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

/// Returns the executable of a test target of `windlass-tests`, which is built unless `--driver` has `given` it.
pub(crate) fn test_executable(root: &Path, target: &str, given: Option<&Path>) -> Result<PathBuf> {
    if let Some(path) = given {
        return path.canonicalize().with_context(|| format!("--driver {}", path.display()));
    }

    let build =
        format!("build --package windlass-tests --test {target} --message-format=json-render-diagnostics");
    let messages = output(crate::cargo_command(root, &build).stderr(Stdio::inherit()))?;
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut own = messages.filter(|message| message["target"]["name"] == target);
    own.find_map(|message| message["executable"].as_str().map(PathBuf::from)).context("cargo built no driver")
}
