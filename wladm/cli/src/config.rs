//! `wladm config`: shows and changes the cluster's configuration.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Subcommand;
use client::{ListOptions, Object};
use k8s_openapi::api::core::v1::Node;
use wladm_fleet::all_hosts::{self, FleetArgs};
use wladm_fleet::model::{observe, quorum};
use wladm_host::cluster::record::ClusterRecord;
use wladm_host::config::default_ranges::ConfigFile;
use wladm_host::config::{BuiltIn, ClusterConfig, Component};
use wladm_host::node::host::Host;
use wladm_host::node::preflight::{self, Proposal};
use wladm_host::node::{self, crash_loop, leaves, services};
use wladm_host::progress::{Progress, Timeout};
use wladm_host::suggestion::suggest;
use wladm_host::{cluster, setup};

use super::raise;

/// Services must run for so long without a restart.
const STEADY: Duration = Duration::from_secs(3);

/// The subcommands of `wladm config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print the default cluster configuration.
    Defaults,
    /// Print the cluster's configuration, registry passwords included, and the defaults that it was created with.
    Show,
    /// Bring this host in line with the cluster's configuration, restarting the services whose flags change.
    ///
    /// Give FILE and --all on one control plane. Without --all, run it without FILE on each other host afterwards.
    Apply {
        /// The cluster's new configuration.
        file: Option<PathBuf>,
        #[command(flatten)]
        fleet: FleetArgs,
        #[command(flatten)]
        timeout: Timeout,
    },
}

/// Runs `wladm config`.
pub async fn run(command: ConfigCommand) -> Result<()> {
    match command {
        // Unescaped: `wladm init` reads this YAML.
        ConfigCommand::Defaults => std::print!("{}", ClusterConfig::default().to_yaml()?),
        ConfigCommand::Show => {
            let cluster = Host::open()?.cluster;
            // Unescaped: `wladm config apply` reads this YAML.
            std::print!("{}{}", cluster.config.to_yaml()?, cluster.describe_defaults());
        }
        ConfigCommand::Apply { file, fleet, timeout } => {
            let config = file.as_deref().map(ConfigFile::load).transpose()?;
            let config =
                config.map(|file| file.beside(&Host::open_store_member()?.cluster.config)).transpose()?;
            if fleet.all {
                return all_hosts::configure(&fleet, config, timeout).await;
            }
            let _lock = node::lock()?;
            let mut host = if config.is_some() { Host::open_store_member()? } else { Host::open()? };
            apply(&mut host, config.clone(), &mut Progress::new(timeout)).await?;
            println!("{} runs with the cluster's configuration.", host.machine.name);
            if config.is_some() {
                suggest!(
                    "Run `wladm config apply --all` here, or `wladm config apply` on each other host in turn."
                );
            }
        }
    }
    Ok(())
}

/// Applies the configuration to this host. A new one is stored in the cluster only after the host has come up with it.
/// A higher Kubernetes release is the exception: see [`raise`].
async fn apply(host: &mut Host, mut new: Option<ClusterConfig>, progress: &mut Progress) -> Result<()> {
    let client = match host.connect().await {
        // An earlier run may have been killed with this host's servers down. Its copy has the last good configuration.
        Err(_) if host.machine.control_plane && !host.settings.witness => {
            let servers = [Component::Store, Component::Apiserver].map(|one| services::component(host, one));
            node::hardened::write_files(host)?;
            host.supervisor.start(&servers)?;
            setup::own_api_server(host, progress).await?
        }
        client => client?,
    };
    host.cluster = ClusterRecord::fetch(&client).await?;
    setup::ensure_still_member(host, &host.cluster)?;
    new.iter_mut().for_each(|config| config.keep_release_of(&host.cluster.config));
    let new = new.as_ref();
    let mut before = host.clone();
    let had_proxy = host.supervisor.observe()?.iter().any(|one| one.name == Component::Proxy.name());
    if let Some(config) = new {
        host.cluster.validate_change(config)?;
        all_hosts::ensure_hosts_can_read(host, config).await?;
        host.cluster.config = config.clone();
        if config.has_wireguard() != before.cluster.config.has_wireguard() {
            ensure_nodes_can_follow(host, progress).await?;
        }
        wladm_agent::certs::check_reservable(&client, &before.cluster, &host.cluster).await?;
    }
    preflight::report(&preflight::binaries(host, wladm_host::redaction::redact))?;
    // A rollout has checked the values on all hosts, and its way back must stay open.
    if new.is_some() && !wladm_host::operation::is_nested() {
        let nodes = client.api::<Node>().list("", &ListOptions::default()).await?;
        let witnesses = host.cluster.witnesses.iter().map(|witness| witness.name.clone());
        let hosts = nodes.iter().map(|node| node.name().to_owned()).chain(witnesses).collect();
        Proposal { hosts, ..Proposal::of(host, Some(&before.cluster.config)) }.examine()?.report(progress)?;
    }
    if host.machine.control_plane && restarts_store(host) {
        quorum::ensure_can_restart(&observe::control_planes(host).await, &host.machine.name)?;
    }
    super::store::quota::apply_during_alarm(host, &before, progress).await?;
    if host.cluster.config.release() > before.cluster.config.release() {
        raise::commit(&mut before, host.cluster.config.release(), progress).await?;
        host.cluster.raise.clone_from(&before.cluster.raise);
    }
    if host.machine.control_plane {
        // First, because the new administrator certificates need this binding.
        cluster::bind_admins(&client, &host.cluster.config).await?;
    }
    if let Err(error) = converge(host, progress).await {
        let failure = format!("{error:#}{}", host.supervisor.diagnosis());
        anyhow::ensure!(new.is_some(), failure);
        converge(&before, progress).await.map_err(|again| again.context(failure.clone()))?;
        anyhow::bail!("{failure}\nThe earlier configuration is in force again.");
    }
    if let Some(config) = new {
        let client = host.connect().await?;
        let store = |cluster: &mut ClusterRecord| {
            cluster.config = config.clone();
            Ok(())
        };
        host.cluster = ClusterRecord::update(&client, store).await?;
        cluster::apply_builtins(&client, config).await?;
    }
    if had_proxy && !host.cluster.config.has(BuiltIn::Proxy) {
        wladm_fleet::reset::clean_network(host)?;
    }
    host.save_cluster()
}

/// Fails if a change to or from WireGuard would cut a node off for good.
async fn ensure_nodes_can_follow(host: &Host, progress: &Progress) -> Result<()> {
    for (name, node) in observe::cluster(host).await.nodes {
        anyhow::ensure!(
            node.report.is_some(),
            "{name} runs a release that cannot change podNetwork: upgrade it first"
        );
        anyhow::ensure!(
            host.cluster.config.has_wireguard() || !node.is_unproved,
            "{name} needs WireGuard if it is behind NAT. If it is not, run `{allow}`",
            allow = command!("wladm address allow {} IP", name)
        );
    }
    preflight::pod_network(host).report(progress)
}

fn restarts_store(host: &Host) -> bool {
    let wanted = services::component(host, Component::Store);
    let installed = host.supervisor.installed().unwrap_or_default();
    !installed.iter().any(|one| one.binary == wanted.binary && one.arguments == wanted.arguments)
}

async fn converge(host: &Host, progress: &mut Progress) -> Result<()> {
    host.set_converged(false)?;
    if host.machine.control_plane {
        leaves::issue_all(host, &host.keys()?)?;
    }
    setup::start_runtime(host, progress)?;
    node::runtime::wait_until_serving(host, progress).await?;
    setup::start_services(host, progress).await?;
    crash_loop::abort_on(host.supervisor, wait_until_steady(host, progress)).await?;
    host.set_converged(true)
}

async fn wait_until_steady(host: &Host, progress: &mut Progress) -> Result<()> {
    setup::wait_for_node(host, progress).await?;
    if host.machine.control_plane {
        setup::own_api_server(host, progress).await?;
    }
    // A service that fails at its start is up for a moment, and the node is still Ready from before.
    let stays_up = async || {
        let before = host.supervisor.observe()?;
        tokio::time::sleep(STEADY).await;
        let after = host.supervisor.observe()?;
        match before.iter().zip(&after).find(|(then, now)| !now.is_up || then.restarts != now.restarts) {
            Some((_, service)) => anyhow::bail!("{} does not stay up", service.name),
            None => anyhow::ensure!(before.iter().all(|one| one.is_up), "a service was down"),
        }
        Ok(())
    };
    progress.until("Watching the services", stays_up).await
}
