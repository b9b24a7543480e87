//! Flags that kubeadm passes to scheduler and controller manager, and that have no effect here.

use clap::Args;
use tracing::warn;

/// Why the flags of upstream's HTTPS port for health and metrics have no effect.
pub const NO_SECURE_PORT: &str = "health and metrics are served over plain HTTP at --ops-bind-address";

/// Accepted so that kubeadm's command lines work; [`SecurePortArgs::warn`] names those that were given.
#[derive(Args, Clone, Debug)]
pub struct SecurePortArgs {
    /// No effect; see --ops-bind-address.
    #[arg(long, value_name = "IP")]
    bind_address: Option<std::net::IpAddr>,
    /// No effect.
    #[arg(long, value_name = "FILE")]
    authentication_kubeconfig: Option<String>,
    /// No effect.
    #[arg(long, value_name = "FILE")]
    authorization_kubeconfig: Option<String>,
}

impl SecurePortArgs {
    /// Logs a warning for each of them that was given.
    pub fn warn(&self) {
        warn_if(self.bind_address.is_some(), "--bind-address", NO_SECURE_PORT);
        warn_if(self.authentication_kubeconfig.is_some(), "--authentication-kubeconfig", NO_SECURE_PORT);
        warn_if(self.authorization_kubeconfig.is_some(), "--authorization-kubeconfig", NO_SECURE_PORT);
    }
}

/// Logs that a flag has no effect, and why.
pub fn warn_if(is_given: bool, flag: &str, reason: &str) {
    if is_given {
        warn!("{flag} has no effect: {reason}");
    }
}
