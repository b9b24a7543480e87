//! Which commands exclude each other.

use anyhow::Result;
use clap::ArgMatches;
use wladm_cli::locking::Locking;
use wladm_host::operation::{self, Lock, Scope};
use wladm_host::progress::Timeout;

use crate::Command;

/// For a command that has no `--timeout`.
const DEFAULT_TIMEOUT_SECONDS: u64 = 180;

/// Takes the lock that the command needs, if any.
pub(crate) fn lock(command: &Command, mut matches: &ArgMatches) -> Result<Option<Lock>> {
    let Some(scope) = scope(command) else { return Ok(None) };

    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let timeout = matches.try_get_one("timeout").ok().flatten().copied().unwrap_or(DEFAULT_TIMEOUT_SECONDS);
    wladm_host::block_on(operation::lock(scope, Timeout { timeout })).map(Some)
}

fn scope(command: &Command) -> Option<Scope> {
    match command {
        Command::Init(_) => Some(Scope::Host),
        Command::Node(_) => Some(Scope::Cluster),
        Command::Reset(_) => Some(Scope::Recovery),

        Command::Address(command) => command.scope(),
        Command::Backup(args) => args.scope(),
        Command::Certs(command) => command.scope(),
        Command::Config(command) => command.scope(),
        Command::Join(args) => args.scope(),
        Command::Restore(args) => args.scope(),
        Command::Store(command) => command.scope(),
        Command::Volume(command) => command.scope(),

        // These take the lock themselves, once they are able to.
        Command::Apply(_) | Command::ApplyStep | Command::ExecuteOrder { .. } | Command::Upgrade(_) => None,

        // These change no host of this cluster.
        Command::Addons(_)
        | Command::Agent(_)
        | Command::Completion { .. }
        | Command::Example { .. }
        | Command::Federation(_)
        | Command::Image(_)
        | Command::Kubeconfig(_)
        | Command::Lab(_)
        | Command::Migrate(_)
        | Command::Preflight(_)
        | Command::Status(_)
        | Command::SupportBundle(_)
        | Command::Token(_) => None,
    }
}
