//! The released entry point, whose enum cannot gain a variant or a field.

use crate::progress::Timeout;

/// The subcommands of `wladm node` in the first 0.3.0.
#[derive(Debug, clap::Subcommand)]
pub enum NodeCommand {
    /// Drain a node and remove it.
    Remove {
        /// The name of the node to remove.
        name: String,
        /// Do not drain the node.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        timeout: Timeout,
    },
}

/// Runs `wladm node remove`.
pub async fn run(NodeCommand::Remove { name, force, timeout }: NodeCommand) -> anyhow::Result<()> {
    super::execute(super::Command::Remove { name, force, move_volumes: false, timeout }).await
}
