//! The secure-port flags of the scheduler and the controller manager, some of which kubeadm passes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use process::flags::ProfilingArgs;
use process::tls::TlsArgs;
use process::{Drain, Health};
use tracing::warn;

use super::SecurePortError;
use crate::Client;

/// Why some flags of upstream's HTTPS port for health and metrics have no effect.
pub const NO_SECURE_PORT: &str = "health and metrics are served over plain HTTP at --ops-bind-address, \
    and at --secure-port, if given, to bearer tokens that are reviewed with --kubeconfig";

/// The flags of the secure port, which is off by default. [`SecurePortArgs::warn`] names those that have no effect.
#[derive(Args, Clone, Debug)]
pub struct SecurePortArgs {
    /// HTTPS port for health checks, and for metrics with an authorized bearer token; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    secure_port: u16,
    /// IP address on which --secure-port listens [default: 0.0.0.0].
    #[arg(long, value_name = "IP")]
    bind_address: Option<IpAddr>,
    /// Serving certificate for --secure-port.
    #[arg(long, value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file.
    #[arg(long, value_name = "FILE")]
    tls_private_key_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    profiling: ProfilingArgs,
    /// Accepted for compatibility and ignored with a warning: reviews use --kubeconfig.
    #[arg(long, value_name = "FILE")]
    authentication_kubeconfig: Option<String>,
    /// Accepted for compatibility and ignored with a warning: reviews use --kubeconfig.
    #[arg(long, value_name = "FILE")]
    authorization_kubeconfig: Option<String>,
}

impl SecurePortArgs {
    /// Logs a warning for each flag that was given and has no effect.
    pub fn warn(&self) {
        for (is_given, flag) in [
            (self.bind_address.is_some(), "--bind-address"),
            (self.tls_cert_file.is_some(), "--tls-cert-file"),
            (self.tls_private_key_file.is_some(), "--tls-private-key-file"),
            (self.tls.tls_min_version.is_some(), "--tls-min-version"),
            (!self.tls.tls_cipher_suites.is_empty(), "--tls-cipher-suites"),
        ] {
            warn_if(is_given && self.secure_port == 0, flag, "there is no --secure-port");
        }
        self.profiling.warn();
        warn_if(self.authentication_kubeconfig.is_some(), "--authentication-kubeconfig", NO_SECURE_PORT);
        warn_if(self.authorization_kubeconfig.is_some(), "--authorization-kubeconfig", NO_SECURE_PORT);
    }

    /// Serves the secure port, if there is one, until the drain. `client` reviews the tokens.
    pub async fn serve(
        &self,
        client: &Client,
        health: &Health,
        drain: &Drain,
    ) -> Result<(), SecurePortError> {
        if self.secure_port == 0 {
            return Ok(());
        }
        let files = self.tls_cert_file.clone().zip(self.tls_private_key_file.clone());
        let files = files.ok_or(SecurePortError::NoCertificate)?;
        let ip = self.bind_address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let address = SocketAddr::new(ip, self.secure_port);
        super::serve(address, files, self.tls.clone(), client.clone(), health.clone(), drain).await
    }
}

/// Logs that a flag has no effect, and why.
pub fn warn_if(is_given: bool, flag: &str, reason: &str) {
    if is_given {
        warn!("{flag} has no effect: {reason}");
    }
}
