//! Add-ons: the manifests, charts and image archives that a host's agent installs from two directories. Upstream:
//! `kube-addon-manager`.

mod directory;
mod helm;
mod images;
mod inventory;
mod manifest;
mod objects;
mod reconciler;
mod status;
mod summary;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Subcommand;
use client::Client;
use process::Drain;
use tokio::sync::watch;

use crate::node::Host;
use crate::task::{HostWatch, spawn_restarting};

pub(crate) use status::show;

const MANIFESTS: &str = "/var/lib/windlass/manifests";
const IMAGES: &str = "/var/lib/windlass/images";
/// The directories whose changes the agent must notice.
pub(crate) const DIRECTORIES: [&str; 2] = [MANIFESTS, IMAGES];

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

/// Starts the agent's tasks. Without files they have no timer or watch of their own.
pub(crate) fn spawn(client: &Client, current: &HostWatch, changes: &watch::Receiver<()>, drain: &Drain) {
    let own = (current.clone(), changes.clone());
    spawn_restarting(drain, "image-archives", move || images::run(own.0.clone(), own.1.clone()));
    if current.borrow().machine.control_plane {
        let own = (client.clone(), current.borrow().clone(), changes.clone());
        spawn_restarting(drain, "manifests", move || {
            reconciler::run(own.0.clone(), own.1.clone(), own.2.clone())
        });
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
