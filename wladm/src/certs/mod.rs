//! Certificate management: `wladm certs`, and the agent's tasks that renew certificates and apply key rotations.

mod api_servers;
mod check;
pub(crate) mod issued;
mod key_sync;
mod reencrypt;
mod renew;
mod report;
mod revoke;
mod rotate;

use std::sync::Arc;

use anyhow::Result;
use clap::Subcommand;
use client::Client;
use process::Drain;
use tokio::sync::{Notify, watch};

pub use self::issued::addresses::ensure_reservable;
pub(crate) use self::renew::repair;
pub(crate) use self::revoke::{node_entries, revoke_node};
use crate::pki::shared_key::SharedKey;
use crate::task::{self, HostWatch};

/// The subcommands of `wladm certs`.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Command {
    #[command(flatten)]
    Signing(CertsCommand),
    /// Replace the key that encrypts Secrets in the store, and re-encrypt them.
    ///
    /// Every control plane must be up. The old key stays until `--finish`.
    RotateEncryptionKey(rotate::RotateSymmetricArgs),
    /// Replace the key under which control planes share their keys.
    ///
    /// Every control plane must be up. Earlier tokens no longer admit control planes.
    RotateSealingKey(rotate::RotateSymmetricArgs),
    /// Make all API servers reject a user's or a worker's certificates, and end their open watches and sessions.
    Revoke(revoke::RevokeArgs),
    /// List the revocations.
    Revoked,
}

impl Command {
    /// Runs `wladm certs`.
    pub async fn run(self) -> Result<()> {
        match self {
            Self::Signing(command) => run(command).await,
            Self::RotateEncryptionKey(args) => rotate::run(SharedKey::Encryption, &args.into()).await,
            Self::RotateSealingKey(args) => rotate::run(SharedKey::Sealing, &args.into()).await,
            Self::Revoke(args) => revoke::run(&args).await,
            Self::Revoked => revoke::list().await,
        }
    }
}

/// The subcommands of `wladm certs` that maintain certificates and signing keys.
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// List this host's CAs and certificates. Fails if any is expired, unreadable or untrusted.
    Check,
    /// Renew this host's certificates now. The agent does so by itself before they expire.
    Renew(renew::RenewArgs),
    /// Replace the cluster, store and front-proxy CAs, and reissue every host's certificates.
    ///
    /// The old CAs stay trusted until `--finish`, which invalidates earlier kubeconfigs and join tokens.
    RotateCa(rotate::RotateArgs),
    /// Replace the key that signs service-account tokens.
    ///
    /// The old key stays trusted until `--finish`, which invalidates the tokens that it signed.
    RotateServiceAccountKey(rotate::RotateArgs),
}

/// Runs a [`CertsCommand`].
pub async fn run(command: CertsCommand) -> Result<()> {
    match command {
        CertsCommand::Check => check::run(),
        CertsCommand::Renew(args) => renew::run(&args).await,
        CertsCommand::RotateCa(args) => rotate::run(SharedKey::CAS, &args).await,
        CertsCommand::RotateServiceAccountKey(args) => rotate::run(SharedKey::SERVICE_ACCOUNT, &args).await,
    }
}

/// Starts the agent's tasks.
pub(crate) fn spawn(client: &Client, current: &HostWatch, drain: &Drain) {
    let (host, new_keys) = (current.borrow().clone(), Arc::new(Notify::new()));
    let (state, reported) = watch::channel(None);
    let renewer = renew::Renewer {
        client: client.clone(),
        current: current.clone(),
        new_keys: new_keys.clone(),
        state,
    };
    drain.spawn_until_drain("certificates", renewer.run());
    let (own, name) = (client.clone(), host.machine.name.clone());
    task::spawn_restarting(drain, "trust", move || report::run(own.clone(), name.clone(), reported.clone()));
    if host.machine.control_plane {
        let (own, current) = (client.clone(), current.clone());
        task::spawn_restarting(drain, "issued", move || {
            issued::control_plane::run(own.clone(), current.clone())
        });
        let client = client.clone();
        task::spawn_restarting(drain, "keys", move || {
            key_sync::run(client.clone(), host.clone(), new_keys.clone())
        });
    }
}
