//! `-k` and `wlctl kustomize`, through an installed `kustomize`.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use crate::output::show_raw;

#[derive(Args, Debug)]
pub(crate) struct KustomizeArgs {
    /// Kustomization directory (default: the current one), and flags for `kustomize build`.
    #[arg(allow_hyphen_values = true, trailing_var_arg = true, value_name = "DIRECTORY")]
    arguments: Vec<OsString>,
}

impl KustomizeArgs {
    pub(crate) fn run(self) -> Result<()> {
        show_raw(run_build(&self.arguments)?)
    }
}

/// The version of the installed kustomize, if there is one.
pub(crate) fn version() -> Option<String> {
    let output =
        Command::new("kustomize").arg("version").output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

/// The manifests of a kustomization.
pub(super) fn build(directory: &Path) -> Result<String> {
    crate::text::decode(&run_build(&[directory.into()])?, "the output of kustomize")
}

fn run_build(arguments: &[OsString]) -> Result<Vec<u8>> {
    let output = match Command::new("kustomize")
        .arg("build")
        .args(arguments)
        .stderr(Stdio::inherit())
        .output()
    {
        Err(error) if error.kind() == ErrorKind::NotFound => bail!(
            "kustomize was not found on the PATH, and wlctl does not include it; install it from https://kustomize.io"
        ),
        output => output.context("cannot run kustomize")?,
    };
    ensure!(output.status.success(), "kustomize build failed ({})", output.status);
    Ok(output.stdout)
}
