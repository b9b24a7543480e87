//! The long runs of the tests that use the generator in `tests/extremes`.

use std::path::Path;

use anyhow::{Context, Result, ensure};

#[derive(Debug, clap::Args)]
pub(crate) struct ExtremesArgs {
    /// The seed of the cases that combine mutations.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only the cases whose name contains this text, as a failure reports it.
    #[arg(long)]
    case: Option<String>,
}

pub(crate) fn run(root: &Path, args: &ExtremesArgs) -> Result<()> {
    let mut command =
        crate::cargo_command(root, "nextest run --workspace --exclude windlass-tests --profile extremes");
    command.args(["--filterset", "package(windlass-extremes) | test(/extreme/)"]);
    command.env("WINDLASS_EXTREMES", "long").env("WINDLASS_EXTREMES_SEED", args.seed.to_string());
    command.envs(args.case.iter().map(|case| ("WINDLASS_EXTREMES_CASE", case)));
    ensure!(command.status().context("cannot run cargo nextest")?.success(), "some cases failed");
    Ok(())
}

pub(crate) fn tenants(root: &Path, seconds: u32) -> Result<()> {
    crate::cargo(root, "build --workspace --bins")?;
    let mut command =
        crate::cargo_command(root, "nextest run --package windlass-tests --test hosts --profile extremes");
    command.arg("tenants::");
    command.env("WINDLASS_TEST_TENANT_SECONDS", seconds.to_string());
    ensure!(command.status().context("cannot run cargo nextest")?.success(), "the test failed");
    Ok(())
}
