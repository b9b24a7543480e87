//! Tasks for developers: `cargo xtask --help`.

mod binaries;
mod book;
mod changelog;
mod cleanup;
mod client_example;
mod command;
mod conda;
mod cycles;
mod debian;
mod dist;
mod ecosystem;
mod extremes;
mod fuzz;
mod lab;
mod lifecycle;
mod links;
mod project_files;
#[cfg(feature = "proto")]
mod proto;
mod reference;
mod release_check;
mod soak;
mod terminal_text;
mod tidy;
mod tutorial;
mod types;
mod vm;
mod whole_cluster;

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Parser;

/// Development tasks for Windlass.
#[derive(Debug, Parser)]
enum Task {
    /// Run the pre-commit checks that need no lab: format, clippy, tidy and unit tests.
    Ci,
    /// Check module docs, the import graph, the features of `deps`, the changelog, and the manual's links and formats.
    Tidy,
    /// Check that the program in docs/develop/client.md builds as a crate outside the workspace.
    ClientExample,
    /// Render the manual as HTML, with a sidebar and search. Needs micromamba.
    Book,
    /// Generate docs/reference from the binaries' --help.
    Reference(reference::ReferenceArgs),
    /// Replay the fuzz corpus, or fuzz the parsers.
    Fuzz(fuzz::FuzzArgs),
    /// Run every generated extreme object through every component; the unit tests take a sample. Needs valgrind.
    Extremes(extremes::ExtremesArgs),
    /// On a lab with a memory cap, one tenant sends extreme objects while another rolls out. Needs root and kubectl.
    Tenants {
        /// How long the first tenant sends extreme objects, in seconds.
        #[arg(long, default_value_t = 600)]
        seconds: u32,
    },
    /// On empty lab hosts with sshd, create, upgrade and change a cluster with `wladm apply` and `--all`. Needs root and kubectl.
    WholeCluster(whole_cluster::WholeClusterArgs),
    /// Take clusters through generated sequences of commands, slips and outages, and check their writes. Needs root.
    Lifecycle(lifecycle::LifecycleArgs),
    /// Run the controllers and the scheduler under simulation: 10,000 seeds by default.
    #[command(disable_help_flag = true)]
    Simulate {
        /// Flags for the simulation; `--help` lists them.
        #[arg(allow_hyphen_values = true)]
        flags: Vec<String>,
    },
    /// Run the store under simulation, and compare its responses with etcd's. Needs etcd.
    SimulateStore {
        /// How many seeds each of the two tests runs.
        #[arg(long, default_value = "10000")]
        seeds: NonZeroU32,
    },
    /// Regenerate the Rust code of the .proto files.
    Proto,
    /// Update the table of built-in types from k8s-openapi and upstream's Go types.
    Types(types::TypesArgs),
    /// Build the release artifacts: a .deb, an .rpm and a tarball for amd64 and arm64. Needs dpkg-dev, rpm, qemu-user and micromamba.
    Dist(dist::DistArgs),
    /// Test the .deb on QEMU guests: beside other software, through power cuts and upgrades, and on arm64. Needs root.
    VmTest(vm::VmTestArgs),
    /// Run the commands of the tutorial, the quick start and the HA, patching, backup, restore and migration pages on labs. Needs root, Helm and kubectl.
    Tutorial(tutorial::TutorialArgs),
    /// Install Spark, Dask, JupyterHub, Argo CD, OpenTofu and the JavaScript client, and run each on a lab. Needs root and micromamba.
    Ecosystem(ecosystem::EcosystemArgs),
    /// Run an HA lab under churn and faults, and check writes, requests, leftovers and growth. Needs root.
    Soak(soak::SoakArgs),
    /// Run the tests that are too long for CI, except those that have passed at this commit. Needs what they need.
    ReleaseCheck(release_check::ReleaseCheckArgs),
}

fn main() -> Result<()> {
    // Read at run time, because several checkouts may share a target directory.
    let own = std::env::var("CARGO_MANIFEST_DIR").context("run it as `cargo xtask`")?;
    let root = Path::new(&own).parent().context("xtask has no parent directory")?;
    match Task::parse() {
        Task::Ci => {
            cargo(root, "fmt --all --check")?;
            cargo(root, clippy_arguments(&rustc_version(root)?, env!("CARGO_PKG_RUST_VERSION")))?;
            tidy::check(root)?;
            cargo(root, "nextest run --workspace --exclude windlass-tests")
        }
        Task::Tidy => tidy::check(root),
        Task::ClientExample => client_example::run(root),
        Task::Book => book::run(root),
        Task::Reference(args) => reference::run(root, &args),
        Task::Types(args) => types::run(root, &args),
        Task::Dist(args) => dist::run(root, &args),
        Task::VmTest(args) => vm::run(root, &args),
        Task::Tutorial(args) => tutorial::run(root, &args),
        Task::Ecosystem(args) => ecosystem::run(root, &args),
        Task::Soak(args) => soak::run(root, &args),
        Task::ReleaseCheck(args) => release_check::run(root, &args),
        Task::SimulateStore { seeds } => simulate_store(root, seeds),
        Task::Fuzz(args) => fuzz::run(root, &args),
        Task::Extremes(args) => extremes::run(root, &args),
        Task::Tenants { seconds } => extremes::tenants(root, seconds),
        Task::WholeCluster(args) => whole_cluster::run(root, &args),
        Task::Lifecycle(args) => lifecycle::run(root, &args),
        Task::Simulate { flags } => cargo(
            root,
            format!("run --quiet --package windlass-simulation -- {}", flags.join(" ")).trim_end(),
        ),
        #[cfg(feature = "proto")]
        Task::Proto => proto::generate(root),
        #[cfg(not(feature = "proto"))]
        Task::Proto => cargo(root, "run --quiet --package xtask --features proto -- proto"),
    }
}

/// Warnings fail only on the recorded `rust-version`, since a newer Rust finds new ones in an unchanged tree.
fn clippy_arguments(installed: &str, recorded: &str) -> &'static str {
    if installed.split('.').take(2).eq(recorded.split('.').take(2)) {
        "clippy --workspace --all-targets -- -D warnings"
    } else {
        "clippy --workspace --all-targets"
    }
}

/// The installed Rust's version, such as `1.95.0`.
fn rustc_version(root: &Path) -> Result<String> {
    let text = command::output(Command::new("rustc").arg("--version").current_dir(root))?;
    Ok(text.split_whitespace().nth(1).context("rustc printed no version")?.to_owned())
}

fn simulate_store(root: &Path, seeds: NonZeroU32) -> Result<()> {
    let mut command = cargo_command(
        root,
        "nextest run --release --package windlass-store invariants_hold responds_as_etcd_does",
    );
    // This profile has no timeout.
    command.args(["--profile=extremes", "--no-tests=fail"]);
    command.envs(["WINDLASS_SEEDS", "WINDLASS_SEQUENCES"].map(|name| (name, seeds.to_string())));

    ensure!(command.status().context("cannot run cargo nextest")?.success(), "the store's tests failed");
    Ok(())
}

fn target_directory(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

fn cargo(root: &Path, arguments: &str) -> Result<()> {
    eprintln!("cargo {arguments}");
    let status = cargo_command(root, arguments).status();
    ensure!(status.context("cannot run cargo")?.success(), "`cargo {arguments}` failed");
    Ok(())
}

fn cargo_command(root: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.args(arguments.split(' ')).current_dir(root);
    // `cargo run` sets these for xtask. ring's build script tracks them, so passing them on rebuilds all above ring.
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            command.env_remove(name);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    #[test]
    fn warnings_are_denied_only_on_the_recorded_rust() {
        for (installed, is_denied) in
            [("1.95.0", true), ("1.95.2", true), ("1.99.0", false), ("1.950.0", false)]
        {
            assert_eq!(
                super::clippy_arguments(installed, "1.95").ends_with("-D warnings"),
                is_denied,
                "{installed}"
            );
        }
    }
}
