//! `wladm store`: shows and repairs the store's members. See docs/operate/recovery.md.

mod fence;
pub(super) mod quota;
mod rebuild;
mod status;

use anyhow::Result;
use clap::Subcommand;
use wladm_host::node;
use wladm_host::node::host::Host;
use wladm_host::node::supervisor::fence::Fence;
use wladm_host::progress::{Progress, Timeout};

/// The subcommands of `wladm store`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show each member's role, size, quota and alarms. Fails if any is unhealthy. Needs no quorum.
    Status,
    /// Compact the history, defragment each member, and disarm the quota's alarm. No object is lost.
    Recover(Timeout),
    /// Replace this host's damaged member with a copy of the other members' data. Pods keep running.
    Rebuild(Timeout),
    /// Stop this host's store member, API server, controllers and virtual IP, also after a boot. Its data stays.
    Fence {
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Let a fenced host serve its own data again, even if the cluster was restored without it.
    Unfence(Timeout),
}

/// Runs `wladm store`.
pub async fn run(command: Command) -> Result<()> {
    match command {
        Command::Status => status::show(&open_unfenced()?).await,
        Command::Recover(timeout) => quota::recover(&open_unfenced()?, Progress::new(timeout)).await,
        Command::Rebuild(timeout) => {
            let host = open_unfenced()?;
            let _lock = node::lock()?;
            rebuild::run(host, Progress::new(timeout)).await
        }
        Command::Fence { yes } => {
            let _lock = node::lock()?;
            fence::fence(&Host::open_store_member()?, yes).await
        }
        Command::Unfence(timeout) => {
            let _lock = node::lock()?;
            fence::unfence(&Host::open_store_member()?, Progress::new(timeout)).await
        }
    }
}

/// Loads the state of this host, which must be a store member that is not fenced.
fn open_unfenced() -> Result<Host> {
    let host = Host::open_store_member()?;
    Fence::ensure_absent()?;
    Ok(host)
}
