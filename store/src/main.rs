//! `windlass-store`: one member of the key-value store.

use std::time::Duration;

use clap::{Parser, Subcommand};
use process::Drain;
use process::logging;
use windlass_store::{Member, MemberFlags, SnapshotCommand};

/// Time for open requests to finish and for leadership to be transferred.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);
/// Above the size of most responses, so that they can reuse free blocks.
const MMAP_THRESHOLD_BYTES: i32 = 16 << 20;

/// Replicated key-value store with the API of etcd v3.
///
/// One member alone needs no flags. Three members each need --name, their own URLs, and the same
/// --initial-cluster.
#[derive(Parser)]
#[command(version, about, args_conflicts_with_subcommands = true)]
struct Flags {
    #[command(flatten)]
    member: MemberFlags,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Verify, export and restore snapshots while no member runs.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
}

fn main() -> anyhow::Result<()> {
    let Flags { member: flags, command } = Flags::parse();
    if let Some(Command::Snapshot(command)) = command {
        return command.run();
    }
    process::configure_heap(MMAP_THRESHOLD_BYTES);
    logging::init(&flags.log);
    windlass_store::drop_privileges(&flags.config)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let drain = Drain::new();
        let member = Member::start(&flags.config, &drain).await?;
        drain.until_signal(DRAIN_LIMIT).await?;
        member.end().await
    })
}
