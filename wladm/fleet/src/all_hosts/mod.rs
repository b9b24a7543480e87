//! `wladm upgrade --all` and `wladm config apply --all`: one control plane changes every host through its agent.
//!
//! The `coordinator` publishes one `order` at a time, as `sequence` decides. The addressed host's agent starts an
//! `executor`, which fetches binaries (`transfer`), verifies them (`staging`) and performs the `action` with the
//! commands for a single host. `wladm apply` performs the same actions over SSH.

pub mod executor;

mod coordinator;
mod sequence;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use serde::{Deserialize, Serialize};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::config::ClusterConfig;
use wladm_host::config::new_fields::NEW_FIELDS;
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::orders::action::{Action, Running};
use wladm_host::orders::staging::Source;
use wladm_host::orders::transfer;
use wladm_host::progress::Timeout;

use self::coordinator::Coordinator;
use crate::model::{observe, quorum};

/// The configuration from before a rollout that stopped at a worker.
const PREVIOUS_CONFIG: &str = "/etc/windlass/previous-config.yaml";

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
    from: ClusterConfig,
    to: ClusterConfig,
}

impl JournalFile for Journal {
    const PATH: &str = "/etc/windlass/config-rollout.json";
    const FORMAT: Format = Format { name: "configuration journal", version: 1 };
    const IS_SECRET: bool = true;
}

impl Journal {
    /// Only a repetition resumes `unfinished`: that rollout may have been completed in another way long ago.
    fn resume_or_begin(unfinished: Option<Self>, stored: ClusterConfig, to: ClusterConfig) -> Self {
        let resumed = unfinished.filter(|journal| journal.to == stored && to == stored);
        resumed.unwrap_or(Self { from: stored, to })
    }
}

/// Upgrades all hosts to the binaries in `directories`, one for each architecture. `flags` go to each `wladm upgrade`.
pub(crate) async fn upgrade(
    args: &FleetArgs,
    directories: &[PathBuf],
    flags: Vec<String>,
    timeout: Timeout,
) -> Result<()> {
    let mut coordinator = Coordinator::open(&args.skip, timeout).await?;
    if let Some(name) = coordinator.later.as_ref().filter(|_| directories.is_empty()) {
        bail!(
            "{name} runs a later release than this wladm: run `wladm upgrade --all` of that release on {name}"
        );
    }

    let sources = Source::read_all(directories)?;
    let releases = Vec::from_iter(sources.iter().map(|source| source.manifest.clone()));
    let server = SocketAddr::new(coordinator.host.machine.address, transfer::PORT);
    let _server = transfer::serve(server, &sources, coordinator.meter.clone()).await?;
    let fetch = Action::Fetch { releases: releases.clone(), server };
    let mut summary = coordinator.roll(&fetch, &Action::Upgrade { releases, flags }).await;
    if summary.rollback_cause().is_some() {
        let changed = summary.changed.iter().rev().cloned().collect();
        coordinator.undo(changed, &Action::RollBack { only_from: None }, &mut summary).await;
    }
    coordinator.close(&summary, "upgraded").await
}

/// Returns the hosts that run this host's release to their previous one, workers first and this host last.
pub(crate) async fn roll_back(args: &FleetArgs, timeout: Timeout) -> Result<()> {
    let mut coordinator = Coordinator::open(&args.skip, timeout).await?;
    let release = Running::of(&coordinator.host)?;
    let check = Action::CheckRollBack { only_from: release.clone() };
    let action = Action::RollBack { only_from: Some(release) };
    coordinator.targets.reverse();
    let summary = coordinator.roll(&check, &action).await;
    coordinator.close(&summary, "rolled back").await
}

/// Brings all hosts in line with `new`, or else with the stored configuration.
pub async fn configure(args: &FleetArgs, new: Option<ClusterConfig>, timeout: Timeout) -> Result<()> {
    let mut coordinator = Coordinator::open(&args.skip, timeout).await?;
    let stored = coordinator.host.cluster.config.clone();
    let mut to = new.unwrap_or_else(|| stored.clone());
    to.keep_release_of(&stored);
    coordinator.host.cluster.validate_change(&to)?;
    ensure_hosts_can_read(&coordinator.host, &to).await?;

    // `wladm apply` has made this check, and also knows the hosts that have yet to join.
    if to != stored && !wladm_host::operation::is_nested() {
        let hosts =
            coordinator.targets.iter().map(|target| &target.name).chain(&args.skip).cloned().collect();
        let check = Action::TryConfig { config: to.clone().into(), hosts };
        let summary = coordinator.check(coordinator.current.clone(), &check).await;
        if summary.failure.is_some() {
            return coordinator.close(&summary, "configured").await;
        }
    }
    if to.has_wireguard() && !stored.has_wireguard() {
        // A host that could not follow the others would be cut off.
        let summary =
            coordinator.check(coordinator.targets.clone(), &Action::TryPodNetwork(to.pod_network)).await;
        if summary.failure.is_some() {
            return coordinator.close(&summary, "configured").await;
        }
    }
    let mut journal = Journal::resume_or_begin(Journal::find(&coordinator.host)?, stored, to);
    journal.save(&coordinator.host)?;

    let action = |config: &ClusterConfig| Action::Configure { config: Some(Box::new(config.clone())) };
    let mut summary = coordinator.roll(&Action::Ping, &action(&journal.to)).await;
    if let Some(record) = raised_record(&coordinator.host, &journal).await {
        journal.from.set_release(record.config.release());
    }
    // No host could test the new pod network on its own turn.
    let is_complete = summary.failure.is_none() && summary.skipped.is_empty() && args.skip.is_empty();
    let mut has_failed = summary.has_begun && summary.failure.is_some() || summary.has_failed_worker;
    if is_complete
        && journal.to.changes_backend(&journal.from)
        && let Err(error) =
            wladm_host::orders::action::check(std::time::Duration::from_secs(timeout.timeout)).await
    {
        summary.problems.push(format!("{error:#}"));
        has_failed = true;
    }
    if let Some((failed, error)) = summary.rollback_cause().cloned() {
        let stored = async { ClusterRecord::fetch(&coordinator.host.connect().await?).await }.await;
        let context =
            || format!("{} failed: {error}\nThe earlier configuration cannot be restored", failed.name);
        if stored.with_context(context)?.config != journal.from {
            // This host stores the configuration. The failed one is next, as it may be down.
            let mut hosts = vec![coordinator.targets[0].clone(), failed];
            hosts.dedup();
            let own = &coordinator.host;
            if quorum::ensure_can_restart(&observe::control_planes(own).await, &own.machine.name).is_err() {
                // The failed host's member must return before this one restarts.
                let revert = |cluster: &mut ClusterRecord| {
                    cluster.config = journal.from.clone();
                    Ok(())
                };
                ClusterRecord::update(&own.connect().await?, revert).await?;
                hosts.reverse();
            }
            hosts.extend(summary.changed.iter().skip(1).rev().cloned());
            coordinator.undo(hosts, &action(&journal.from), &mut summary).await;
        }
    } else if has_failed && journal.from != journal.to {
        files::write_secret(Path::new(PREVIOUS_CONFIG), journal.from.to_yaml()?)?;
        summary.problems.push(format!(
"The new configuration stays stored. To revert it, run on {}: wladm config apply --all {PREVIOUS_CONFIG}", coordinator.host.machine.name));
    }
    Journal::close(&coordinator.host)?;
    coordinator.close(&summary, "configured").await
}

/// The stored record, if the rollout has raised its release. No way back lowers that again.
async fn raised_record(host: &Host, journal: &Journal) -> Option<ClusterRecord> {
    if journal.to.release() == journal.from.release() {
        return None;
    }
    let record = ClusterRecord::fetch(&host.connect().await.ok()?).await.ok()?;
    (record.config.release() > journal.from.release()).then_some(record)
}

/// Fails if `new` adds a field to the configuration of `host` that another host's release cannot read.
pub async fn ensure_hosts_can_read(host: &Host, new: &ClusterConfig) -> Result<()> {
    if !NEW_FIELDS.are_added(&host.cluster.config, new) {
        return Ok(());
    }

    let view = observe::cluster(host).await;
    if let Some(error) = &view.error {
        bail!("cannot read the hosts' releases: {error}");
    }
    NEW_FIELDS.ensure_hosts_can_read(&host.cluster.config, new, view.releases())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_journal_is_not_the_rollback_target_of_another_change() {
        let config = |name: &str| ClusterConfig { name: name.to_owned(), ..ClusterConfig::default() };
        for (stored, to, expected) in [("b", "b", "a"), ("b", "c", "b"), ("c", "c", "c")] {
            let unfinished = Journal { from: config("a"), to: config("b") };
            let journal = Journal::resume_or_begin(Some(unfinished), config(stored), config(to));
            assert_eq!([journal.from.name, journal.to.name], [expected, to]);
        }
    }
}
