//! Runs the tests in `tests/tests/whole_cluster`, with the sshd that their hosts need.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command::{missing_packages, output};

/// Unpacked, since installing them would start a service on this machine.
const UNPACKED: [&str; 3] = ["openssh-server", "libwrap0", "sudo"];

#[derive(Debug, clap::Args)]
pub(crate) struct WholeClusterArgs {
    /// Run only the tests whose name contains this text, such as `lifetime` or `failures`.
    filter: Option<String>,
}

pub(crate) fn run(root: &Path, args: &WholeClusterArgs) -> Result<()> {
    let missing = missing_packages(&["openssh-client", "redis-tools"]);
    ensure!(missing.is_empty(), "install these first: apt-get install {}", missing.join(" "));
    let (archives, unpacked) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let download = ["download", "-qq", "-o", "APT::Sandbox::User=root"];
    output(Command::new("apt-get").args(download).args(UNPACKED).current_dir(&archives))?;
    for archive in std::fs::read_dir(&archives)? {
        output(Command::new("dpkg-deb").arg("-x").arg(archive?.path()).arg(unpacked.path()))?;
    }
    crate::cargo(root, "build --workspace --bins")?;
    let mut command = crate::cargo_command(root, "test --package windlass-tests --test whole_cluster --");
    // The tests use the same lab name and subnet.
    command
        .args(["--test-threads=1", "--nocapture"])
        .args(&args.filter)
        .env("WINDLASS_TEST_SSHD", unpacked.path());
    ensure!(command.status().context("cannot run the tests")?.success(), "a test failed");
    Ok(())
}
