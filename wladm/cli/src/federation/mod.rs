//! `wladm federation`: registers clusters with a hub. See docs/federation/federation.md.

mod cluster;
mod grants;
mod join;
mod leave;
mod manifests;
mod status;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use wladm_host::setup::user_kubeconfig;

use self::cluster::Cluster;

/// Flags of every `wladm federation` command.
#[derive(Args, Debug)]
pub struct FederationArgs {
    /// Kubeconfig of the hub's administrator; ~/.kube/config if not given.
    #[arg(long, global = true, env = "KUBECONFIG", value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context in the hub's kubeconfig [default: its current context]
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    #[command(subcommand)]
    command: FederationCommand,
}

#[derive(Debug, Subcommand)]
enum FederationCommand {
    /// Make a cluster a member of this hub, or replace a member's credentials.
    Join(join::JoinArgs),
    /// Remove a member from the hub. Its workloads keep running unless --delete-workloads is given.
    Leave(leave::LeaveArgs),
    /// Show the members and the placements that are not ready. Fails if any is unhealthy.
    Status,
}

/// Runs `wladm federation`.
pub async fn run(args: FederationArgs) -> Result<()> {
    let path = args.kubeconfig.or_else(user_kubeconfig).context("name the hub with --kubeconfig")?;
    let config = cluster::read_kubeconfig(&path, args.context.as_deref()).context("the hub's kubeconfig")?;
    let hub = Cluster::connect(config).await.context("the hub")?;
    match args.command {
        FederationCommand::Join(args) => join::run(&hub, &args).await,
        FederationCommand::Leave(args) => leave::run(&hub, &args).await,
        FederationCommand::Status => status::run(&hub).await,
    }
}
