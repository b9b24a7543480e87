//! `wladm addons`: shows and checks what the agent installs.

mod status;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Subcommand;
use wladm_agent::addons::{MANIFESTS, directory, manifest};
use wladm_host::node::host::Host;

/// The subcommands of `wladm addons`.
#[derive(Debug, Subcommand)]
pub enum AddonsCommand {
    /// Show the control planes' manifests and this host's image archives. Fails until all are installed.
    Status,
    /// List the objects in manifests, and fail if one does not parse. Needs no cluster.
    Check {
        /// A file or a directory.
        #[arg(default_value = MANIFESTS)]
        path: PathBuf,
    },
}

/// Runs a subcommand.
pub async fn run(command: AddonsCommand) -> Result<()> {
    match command {
        AddonsCommand::Status => status::run(&Host::open()?).await,
        AddonsCommand::Check { path } => check(&path),
    }
}

fn check(path: &Path) -> Result<()> {
    ensure!(path.exists(), "{} does not exist", path.display());
    let mut problems = Vec::new();
    for (name, parsed) in manifest::read_all(&directory::Listing::of(path)) {
        match parsed {
            Ok(Some(manifests)) => manifests.iter().for_each(|manifest| println!("{}", manifest.id)),
            Ok(None) => println!("{name}: {}", manifest::IGNORED),
            Err(error) => problems.push(format!("{name}: {error:#}")),
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}
