//! `cargo xtask lifecycle`: runs the driver in `tests/tests/whole_cluster/lifecycle`, and keeps what runs share.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::json;

use crate::binaries::{BinariesArgs, prebuilt, test_executable};
use crate::command::output;
use crate::lab::Lab;

/// Flags of `cargo xtask lifecycle`.
#[derive(Debug, clap::Args)]
pub(crate) struct LifecycleArgs {
    /// The seed of the IP families, the sites, the hosts' roles and the steps [default: a random one, which is printed].
    #[arg(long)]
    seed: Option<u64>,
    /// For how long new steps begin.
    #[arg(long, default_value = "35m", value_parser = crate::soak::seconds)]
    duration: u64,
    /// Take these steps instead of drawn ones, such as `MoveVolume+Kill,RestoreArchive`.
    #[arg(long, value_delimiter = ',', conflicts_with = "duration")]
    steps: Vec<String>,
    #[command(flatten)]
    binaries: BinariesArgs,
    /// Create each cluster with the binaries of this earlier release, and upgrade it in the first step.
    #[arg(long, value_name = "DIRECTORY")]
    previous: Option<PathBuf>,
    /// The executable of the test target `whole_cluster` [default: build it].
    #[arg(long, value_name = "FILE")]
    driver: Option<PathBuf>,
    /// SeaweedFS's binary, for the bucket [default: install it from conda-forge].
    #[arg(long, value_name = "FILE")]
    weed: Option<PathBuf>,
    /// The lab's subnet. Runs with different subnets can share a machine.
    #[arg(long, value_name = "A.B.C.0/24", default_value = "10.230.4.0/24")]
    subnet: String,
}

pub(crate) fn run(root: &Path, args: &LifecycleArgs) -> Result<()> {
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "the lifecycle test needs root for its lab");
    let previous = args.previous.as_deref().map(prebuilt).transpose()?;
    let binaries = args.binaries.resolve(root)?;
    let driver = test_executable(root, "whole_cluster", args.driver.as_deref())?;
    crate::debian::install(root, &["age", "curl", "openssh-client", "restic", "rsync"])?;
    let sshd = crate::debian::sshd(root)?;
    let unpacked = tempfile::tempdir()?;
    let weed = match &args.weed {
        Some(path) => path.canonicalize().context("cannot use --weed")?,
        None => crate::whole_cluster::install_seaweedfs(&unpacked.path().join("seaweedfs"))?,
    };

    let seed = args.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let runs = crate::target_directory(root).join("lifecycle");
    let results = runs.join(format!("{}-seed-{seed}", Timestamp::now().strftime("%Y%m%d-%H%M%S")));
    let pairs = runs.join("pairs");
    fs::create_dir_all(&results).with_context(|| format!("cannot create {}", results.display()))?;
    File::options().create(true).append(true).open(&pairs)?;
    println!("Seed {seed}; results go to {}", results.display());

    let name = format!("life-{}", std::process::id());
    let options = json!({
        "seed": seed,
        "seconds": args.duration,
        "steps": args.steps,
        "lab": name,
        "subnet": args.subnet,
        "previous": previous,
        "pairs": pairs,
        "results": results,
    });
    let lab = Lab::new(root, &name, &binaries)?;
    let mut command = lab.command(&driver, &binaries)?;
    command
        .args(["--nocapture", "--quiet", "lifecycle::"])
        .env("TMPDIR", lab.directory())
        .env("WINDLASS_LIFECYCLE", options.to_string())
        .env("WINDLASS_TEST_ARTIFACTS", &results)
        .env("WINDLASS_TEST_BINARIES", &binaries)
        .env("WINDLASS_TEST_WEED", weed)
        .env("WINDLASS_TEST_SSHD", sshd);

    let status = command.status().context("cannot run the driver")?;
    ensure!(status.success(), "the lifecycle test failed; see {}", results.display());
    lab.remove()
}
