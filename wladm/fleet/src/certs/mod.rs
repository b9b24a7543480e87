//! `wladm certs`: checks, renews, rotates and revokes certificates and keys.

mod check;
mod reencrypt;
mod renew;
mod revoke;
mod rotate;

use anyhow::Result;
use clap::Subcommand;
use wladm_host::pki::shared_key::SharedKey;

pub(super) use self::revoke::{node_entries, revoke_node};

/// The subcommands of `wladm certs`.
#[derive(Debug, Subcommand)]
pub enum Command {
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
            Self::Check => check::run(),
            Self::Renew(args) => renew::run(&args).await,
            Self::RotateCa(args) => rotate::run(SharedKey::CAS, &args).await,
            Self::RotateServiceAccountKey(args) => rotate::run(SharedKey::SERVICE_ACCOUNT, &args).await,
            Self::RotateEncryptionKey(args) => rotate::run(SharedKey::Encryption, &args.into()).await,
            Self::RotateSealingKey(args) => rotate::run(SharedKey::Sealing, &args.into()).await,
            Self::Revoke(args) => revoke::run(&args).await,
            Self::Revoked => revoke::list().await,
        }
    }
}
