//! Makes an RPM package of the staged tree and deploy/package/windlass.spec.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::VERSION;
use super::package::Package;
use crate::command::output;

/// Writes the package to `rpm`, and uses a directory beside it for temporary files.
pub(super) fn build(input: &Package, prefix: &Path, rpm: &Path) -> Result<()> {
    let &Package { root, toolchain, time, xz_level, .. } = input;
    let (directory, name) = rpm.parent().zip(rpm.file_name()).context("the package has no file name")?;
    let macros = [
        format!("_topdir {}", directory.join("rpm").display()),
        format!("_rpmdir {}", directory.display()),
        format!("_build_name_fmt {}", name.display()),
        format!("_binary_payload w{xz_level}.xzdio"),
        format!("windlass_prefix {}", prefix.display()),
        format!("windlass_version {VERSION}"),
        format!("windlass_license {}", env!("CARGO_PKG_LICENSE")),
    ];
    output(
        Command::new("rpmbuild")
            .args(macros.iter().flat_map(|definition| ["--define", definition]))
            .args(["--target", &format!("{}-linux", toolchain.architecture.machine()), "-bb"])
            .arg(root.join("deploy/package/windlass.spec"))
            .env("SOURCE_DATE_EPOCH", time.as_second().to_string()),
    )
    .map(drop)
}
