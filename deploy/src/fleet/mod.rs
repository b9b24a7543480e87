//! `wladm upgrade --all` and `wladm config apply --all`: one control plane changes every host through its agent.
//!
//! The `coordinator` publishes one `order` at a time, as `sequence` decides. The addressed host's agent starts an
//! `executor`, which fetches binaries (`transfer`), verifies them (`staging`) and performs the `action` with the
//! commands for a single host. `wladm apply` performs the same actions over SSH.

pub(crate) mod action;
pub mod executor;
pub(crate) mod staging;

mod coordinator;
mod order;
mod sequence;
mod transfer;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use serde::{Deserialize, Serialize};

use self::action::{Action, Running};
use self::coordinator::Coordinator;
use self::staging::Source;
use crate::cluster::record::Cluster;
use crate::config::Config;
use crate::files;
use crate::format::Format;
use crate::progress::Timeout;

const JOURNAL: &str = "/etc/windlass/config-rollout.json";
const FORMAT: Format = Format { name: "configuration journal", version: 1 };

/// The flags that extend a command to all hosts.
#[derive(Args, Debug)]
pub struct FleetArgs {
    /// On a control plane: do this on every host in turn, through its agent.
    #[arg(long)]
    pub all: bool,
    /// With --all: leave this worker out; may be repeated.
    #[arg(long, value_name = "NODE", requires = "all", value_delimiter = ',')]
    skip: Vec<String>,
}

/// A change of configuration that has not reached all hosts, so that a repeated run can still undo it.
#[derive(Serialize, Deserialize)]
struct Journal {
    from: Config,
    to: Config,
}

/// Upgrades all hosts to the binaries in `directories`, one for each architecture. `flags` go to each `wladm upgrade`.
pub(crate) async fn upgrade(
    args: &FleetArgs,
    directories: &[PathBuf],
    flags: Vec<String>,
    timeout: Timeout,
) -> Result<()> {
    let mut coordinator = Coordinator::open(&args.skip, timeout).await?;
    let sources = Source::read_all(directories)?;
    let releases = Vec::from_iter(sources.iter().map(|source| source.manifest.clone()));
    let server = SocketAddr::new(coordinator.host.machine.address, transfer::PORT);
    let _server = transfer::serve(server, &sources).await?;
    let fetch = Action::Fetch { releases: releases.clone(), server };
    let mut summary = coordinator.roll(&fetch, &Action::Upgrade { releases, flags }).await;
    // A worker's word must not downgrade the control planes, and a worker may be older than they are.
    if summary.failure.as_ref().is_some_and(|(target, _)| target.control_plane) {
        let changed = summary.changed.iter().rev().cloned().collect();
        coordinator.undo(changed, &Action::RollBack { only_from: None }, &mut summary).await;
    }
    coordinator.close(&summary, "upgraded").await
}

/// Returns the hosts that run this host's release to their previous one, workers first and this host last.
pub(crate) async fn roll_back(args: &FleetArgs, timeout: Timeout) -> Result<()> {
    let mut coordinator = Coordinator::open(&args.skip, timeout).await?;
    let action = Action::RollBack { only_from: Some(Running::of(&coordinator.host)?) };
    coordinator.targets.reverse();
    let summary = coordinator.roll(&Action::Ping, &action).await;
    coordinator.close(&summary, "rolled back").await
}

/// Brings all hosts in line with `new`, or else with the stored configuration.
pub(crate) async fn configure(args: &FleetArgs, new: Option<Config>, timeout: Timeout) -> Result<()> {
    let mut coordinator = Coordinator::open(&args.skip, timeout).await?;
    let stored = coordinator.host.cluster.config.clone();
    let to = new.unwrap_or_else(|| stored.clone());
    to.validate_change(&stored)?;
    let unfinished = files::read_optional(Path::new(JOURNAL))?;
    let unfinished = unfinished.map(|text| FORMAT.decode::<Journal>(text.as_bytes(), JOURNAL)).transpose()?;
    let from = unfinished.filter(|journal| journal.to == stored).map_or(stored, |journal| journal.from);
    let journal = Journal { from, to };
    files::write_secret(Path::new(JOURNAL), FORMAT.encode(&journal)?)?;

    let action = |config: &Config| Action::Configure { config: Some(Box::new(config.clone())) };
    let mut summary = coordinator.roll(&Action::Ping, &action(&journal.to)).await;
    if let Some((failed, error)) = summary.failure.clone() {
        let stored = async { Cluster::fetch(&coordinator.host.connect().await?).await }.await;
        let context =
            || format!("{} failed: {error}\nThe earlier configuration cannot be restored", failed.name);
        if stored.with_context(context)?.config != journal.from {
            // This host stores the configuration. The failed one is next, as it may be down.
            let mut hosts = vec![coordinator.targets[0].clone(), failed];
            hosts.dedup();
            hosts.extend(summary.changed.iter().skip(1).rev().cloned());
            coordinator.undo(hosts, &action(&journal.from), &mut summary).await;
        }
    }
    files::remove(Path::new(JOURNAL))?;
    coordinator.close(&summary, "configured").await
}
