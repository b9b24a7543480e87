//! Which subcommands exclude each other. The matches are exhaustive, so a new subcommand must make that choice.

use wladm_data::backups::commands::{BackupArgs, RestoreArgs};
use wladm_fleet::certs;
use wladm_fleet::join::JoinArgs;
use wladm_host::node::host::Host;
use wladm_host::operation::Scope;

use super::address::AddressCommand;
use super::config::ConfigCommand;
use super::{store, volume};

/// A command whose lock depends on its subcommand or its flags.
pub trait Locking {
    /// What the command must exclude; `None` if it takes no lock, or takes it by itself.
    fn scope(&self) -> Option<Scope>;
}

impl Locking for AddressCommand {
    fn scope(&self) -> Option<Scope> {
        match self {
            // A worker's agent repeats this until it is allowed, and must hold up no other command.
            Self::Change(_) if Host::open().is_ok_and(|host| !host.machine.control_plane) => None,
            Self::Change(_) => Some(Scope::Recovery),
            Self::Allow(_) => None,
            Self::Reconnect { .. } => Some(Scope::Host),
        }
    }
}

impl Locking for BackupArgs {
    fn scope(&self) -> Option<Scope> {
        self.from_local_data.then_some(Scope::Recovery)
    }
}

impl Locking for certs::Command {
    fn scope(&self) -> Option<Scope> {
        match self {
            // A revocation is urgent, and conflicts with nothing.
            Self::Check | Self::Revoked | Self::Revoke(_) => None,
            Self::Renew(_) => Some(Scope::Host),
            Self::RotateCa(_)
            | Self::RotateServiceAccountKey(_)
            | Self::RotateEncryptionKey(_)
            | Self::RotateSealingKey(_) => Some(Scope::Cluster),
        }
    }
}

impl Locking for ConfigCommand {
    fn scope(&self) -> Option<Scope> {
        match self {
            Self::Defaults | Self::Show => None,
            Self::Apply { fleet, .. } if fleet.all => Some(Scope::Cluster),
            Self::Apply { .. } => Some(Scope::Recovery),
        }
    }
}

impl Locking for JoinArgs {
    fn scope(&self) -> Option<Scope> {
        // A control plane takes the cluster's lock itself, once it is able to.
        (!self.control_plane).then_some(Scope::Host)
    }
}

impl Locking for RestoreArgs {
    fn scope(&self) -> Option<Scope> {
        Some(if self.volumes { Scope::Cluster } else { Scope::Recovery })
    }
}

impl Locking for store::Command {
    fn scope(&self) -> Option<Scope> {
        match self {
            Self::Status => None,
            Self::Recover(_) | Self::Rebuild(_) | Self::Fence { .. } | Self::Unfence(_) => {
                Some(Scope::Recovery)
            }
        }
    }
}

impl Locking for volume::Command {
    fn scope(&self) -> Option<Scope> {
        match self {
            Self::List => None,
            Self::Move { .. } | Self::Adopt { .. } | Self::Recover(_) | Self::Import(_) => {
                Some(Scope::Cluster)
            }
        }
    }
}
