//! The file of `--cloud-config`, with the keys of cluster-autoscaler's external gRPC provider.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity, Uri};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of HTTP/2 keep-alive pings. A connection that does not acknowledge one is replaced.
const PING_INTERVAL: Duration = Duration::from_secs(300);

/// How to reach a provider.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) endpoint: Endpoint,
    is_plaintext: bool,
}

/// Why a provider configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration, or a file that it names, cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The file is not YAML, or has an unknown key.
    #[error("invalid cloud provider configuration")]
    Syntax(#[from] serde_yaml::Error),
    /// A value is wrong.
    #[error("{0}")]
    Invalid(String),
    /// A certificate or key cannot be parsed.
    #[error("cannot use cert, key and cacert")]
    Pem(#[from] process::tls::TlsError),
    /// The certificates and key were rejected by the TLS client.
    #[error("cannot set up TLS")]
    Tls(#[from] tonic::transport::Error),
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct File {
    address: String,
    cert: String,
    key: String,
    cacert: String,
    grpc_timeout: Option<String>,
}

impl Config {
    /// Reads the file and those that it names; relative paths start at its directory.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let read = |path: PathBuf| std::fs::read(&path).map_err(|source| ConfigError::Read { path, source });
        let text = input::read(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let file: File = serde_yaml::from_str(&text)?;
        let invalid = ConfigError::Invalid;
        let names = [&file.cert, &file.key, &file.cacert];
        let is_plaintext = names.iter().all(|name| name.is_empty());
        if !is_plaintext && names.iter().any(|name| name.is_empty()) {
            return Err(invalid("cert, key and cacert go together".to_owned()));
        }
        let uri =
            format!("{}://{}", if is_plaintext { "http" } else { "https" }, file.address).parse::<Uri>();
        let uri = uri.ok().filter(|uri| uri.port().is_some() && uri.path() == "/");
        let uri = uri.ok_or_else(|| invalid(format!("address must be HOST:PORT, not {:?}", file.address)))?;
        let timeout = file.grpc_timeout.as_deref().map_or(Ok(DEFAULT_TIMEOUT), process::flags::duration);
        let timeout = timeout.map_err(|why| invalid(format!("grpc_timeout: {why}")))?;
        if timeout.is_zero() {
            return Err(invalid("grpc_timeout must be more than 0".to_owned()));
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let mut endpoint = Endpoint::from(uri)
            .timeout(timeout)
            .connect_timeout(timeout)
            .http2_keep_alive_interval(PING_INTERVAL);
        if !is_plaintext {
            let [cert, key, ca] = names.map(|name| read(path.parent().unwrap_or(path).join(name)));
            let (cert, key, ca) = (cert?, key?, ca?);
            // tonic would take a file without a certificate for an empty list of CAs.
            process::tls::client_config(&ca, Some((&cert, &key)))?;
            process::tls::install_provider();
            let tls = ClientTlsConfig::new().domain_name(host).ca_certificate(Certificate::from_pem(ca));
            endpoint = endpoint.tls_config(tls.identity(Identity::from_pem(cert, key)).timeout(timeout))?;
        }
        Ok(Self { endpoint, is_plaintext })
    }

    /// [`Config::load`] as the parser of a flag, whose error has all causes.
    pub fn from_flag(path: &str) -> Result<Self, String> {
        Self::load(Path::new(path)).map_err(|error| process::error_chain(&error))
    }

    /// Logs a warning if calls are neither encrypted nor authenticated.
    pub fn warn(&self) {
        if self.is_plaintext {
            tracing::warn!("--cloud-config has no cert, key and cacert: calls to the provider use no TLS");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_file_is_rejected_with_its_reason() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cloud.yaml");
        for (text, expected) in [
            ("{address: '127.0.0.1:1', grpc_timeout: 2s}", ""),
            ("{}", "HOST:PORT"),
            ("address: localhost", "HOST:PORT"),
            ("address: 'https://localhost:1'", "HOST:PORT"),
            ("adress: 'localhost:1'", "unknown field `adress`"),
            ("{address: 'localhost:1', grpc_timeout: soon}", "grpc_timeout"),
            ("{address: 'localhost:1', cacert: ca.crt}", "go together"),
            ("{address: 'localhost:1', cert: a.crt, key: a.key, cacert: ca.crt}", "a.crt"),
            (
                "{address: 'localhost:1', cert: cloud.yaml, key: cloud.yaml, cacert: cloud.yaml}",
                "cannot use cert",
            ),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = Config::from_flag(path.to_str().unwrap()).err().unwrap_or_default();
            assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{text}: {error}");
        }
    }
}
