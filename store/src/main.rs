//! `windlass-store`: one member of the key-value store.

use std::time::Duration;

use clap::Parser;
use process::Drain;
use process::logging::{self, LogArgs};
use windlass_store::{Config, Member};

/// Time for open requests to finish and for another member to take over the lead.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// Replicated key-value store with the API of etcd v3.
///
/// One member alone needs no flags. Three members each need --name, their own URLs, and the same
/// --initial-cluster.
#[derive(Parser)]
#[command(version, about)]
struct Flags {
    #[command(flatten)]
    config: Config,
    #[command(flatten)]
    log: LogArgs,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let flags = Flags::parse();
    logging::init(&flags.log);
    let drain = Drain::new();
    let member = Member::start(&flags.config, &drain).await?;
    drain.until_signal(DRAIN_LIMIT).await?;
    member.end().await
}
