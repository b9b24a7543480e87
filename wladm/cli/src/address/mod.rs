//! `wladm address`: moves a host to another IP address, and updates its cluster. See docs/operate/recovery.md.

mod allow;
mod change;
mod control_plane;

use std::net::IpAddr;

use anyhow::Result;
use clap::Subcommand;
use wladm_host::node;
use wladm_host::progress::{Progress, Timeout};

/// The subcommands of `wladm address`.
#[derive(Debug, Subcommand)]
pub enum AddressCommand {
    /// Move this host to its new address, with its pods and data. If it is interrupted, run it again.
    Change(change::ChangeArgs),
    /// On a control plane: let a worker move to a new address. Its agent then makes the change.
    Allow(allow::AllowArgs),
    /// On a worker: use the control plane at this new address, after verifying it with the cluster's CA.
    Reconnect {
        /// The address of any control plane.
        #[arg(value_name = "IP")]
        address: IpAddr,
        #[command(flatten)]
        timeout: Timeout,
    },
}

/// Runs `wladm address`.
pub async fn run(command: AddressCommand) -> Result<()> {
    match command {
        AddressCommand::Change(args) => change::run(&args).await,
        AddressCommand::Allow(args) => allow::run(&args).await,
        AddressCommand::Reconnect { address, timeout } => {
            let _lock = node::lock()?;
            wladm_host::setup::reconnect::run(address, Progress::new(timeout)).await
        }
    }
}
