//! Which commands exclude each other.

use anyhow::Result;
use clap::ArgMatches;
use deploy::operation::{self, Lock, Scope};
use deploy::progress::Timeout;

/// For a command that has no `--timeout`.
const DEFAULT_TIMEOUT_SECONDS: u64 = 180;

/// Takes the lock that the command needs, if any.
pub(crate) fn lock(mut matches: &ArgMatches) -> Result<Option<Lock>> {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }

    let has_flag = |name: &str| matches!(matches.try_get_one::<bool>(name), Ok(Some(true)));
    let Some(scope) = scope(&words, has_flag) else { return Ok(None) };
    let timeout = matches.try_get_one("timeout").ok().flatten().copied().unwrap_or(DEFAULT_TIMEOUT_SECONDS);
    deploy::block_on(operation::lock(scope, Timeout { timeout })).map(Some)
}

/// `apply`, `upgrade` and the `join` of a control plane take the lock themselves, once they are able to.
fn scope(words: &[&str], has_flag: impl Fn(&str) -> bool) -> Option<Scope> {
    let is_worker = || deploy::node::Host::open().is_ok_and(|host| !host.machine.control_plane);

    match words {
        ["store", "status"] | ["volume", "list"] | ["certs", "check" | "revoked"] => None,
        // A revocation is urgent, and conflicts with nothing.
        ["certs", "revoke"] => None,
        // A worker's agent repeats this until it is allowed, and must hold up no other command.
        ["address", "change"] if is_worker() => None,
        ["join"] if has_flag("control_plane") => None,

        ["init" | "join"] | ["certs", "renew"] | ["address", "reconnect"] => Some(Scope::Host),
        ["backup"] if has_flag("from_local_data") => Some(Scope::Recovery),
        ["config", "apply"] if has_flag("all") => Some(Scope::Cluster),
        ["restore"] if has_flag("volumes") => Some(Scope::Cluster),
        ["node" | "volume" | "certs", _] => Some(Scope::Cluster),
        ["reset" | "restore"] | ["store", _] | ["config", "apply"] | ["address", "change"] => {
            Some(Scope::Recovery)
        }
        _ => None,
    }
}
