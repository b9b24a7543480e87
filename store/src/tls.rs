//! TLS for clients and peers. Certificates, keys and CAs are reloaded when their files change.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use process::{Reloading, tls};
use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedCipherSuite};

use crate::config::{Config, TlsVersion};

/// The TLS configuration for connecting to peers.
pub(crate) type PeerTls = Reloading<Arc<ClientConfig>>;

/// The TLS flags for either the client URLs or the peer URLs.
#[derive(Clone)]
pub(crate) struct TlsSettings {
    /// Certificate and key.
    identity: Option<(PathBuf, PathBuf)>,
    ca: Option<PathBuf>,
    needs_ca: bool,
    provider: Arc<CryptoProvider>,
}

impl TlsSettings {
    pub(crate) fn of_clients(config: &Config) -> Self {
        Self {
            identity: config.cert_file.clone().zip(config.key_file.clone()),
            ca: config.trusted_ca_file.clone(),
            needs_ca: config.client_cert_auth,
            provider: provider(config),
        }
    }

    pub(crate) fn of_peers(config: &Config) -> Self {
        Self {
            identity: config.peer_cert_file.clone().zip(config.peer_key_file.clone()),
            ca: config.peer_trusted_ca_file.clone(),
            needs_ca: config.peer_client_cert_auth,
            provider: provider(config),
        }
    }

    /// Builds a listener's configuration. With a CA, the handshake requires a client certificate from it.
    pub(crate) fn server(&self) -> anyhow::Result<Reloading<Arc<ServerConfig>>> {
        let security = self.clone();
        Reloading::new(self.files(), move || security.server_now())
    }

    /// Builds the configuration for connecting to peers; `None` without a CA to verify them by.
    pub(crate) fn client(self) -> Result<Option<PeerTls>, tls::TlsError> {
        let (Some(ca), files) = (self.ca.clone(), self.files()) else { return Ok(None) };
        let make = move || {
            let identity = self.read_identity()?;
            let identity = identity.as_ref().map(|[certificate, key]| (&certificate[..], &key[..]));
            let mut config = tls::client_config(&tls::read(&ca)?, identity)?;
            config.alpn_protocols = vec![b"h2".to_vec()];
            Ok(Arc::new(config))
        };
        Reloading::new(files, make).map(Some)
    }

    fn files(&self) -> Vec<PathBuf> {
        self.identity
            .iter()
            .flat_map(|(certificate, key)| [certificate, key])
            .chain(&self.ca)
            .cloned()
            .collect()
    }

    fn read_identity(&self) -> Result<Option<[Vec<u8>; 2]>, tls::TlsError> {
        let Some((certificate, key)) = &self.identity else { return Ok(None) };
        Ok(Some([tls::read(certificate)?, tls::read(key)?]))
    }

    fn server_now(&self) -> anyhow::Result<Arc<ServerConfig>> {
        let [certificate, key] = self.read_identity()?.context("a certificate and a key are needed")?;
        let verifier = match &self.ca {
            None if self.needs_ca => bail!("client certificates can only be verified with a trusted CA file"),
            None => WebPkiClientVerifier::no_client_auth(),
            Some(ca) => {
                let mut roots = RootCertStore::empty();
                tls::certificates(&tls::read(ca)?)?.into_iter().try_for_each(|root| roots.add(root))?;
                WebPkiClientVerifier::builder_with_provider(roots.into(), self.provider.clone()).build()?
            }
        };
        let mut versions = vec![&TLS13, &TLS12];
        versions
            .retain(|version| self.provider.cipher_suites.iter().any(|suite| suite.version() == *version));
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&versions)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(tls::certified_key(&certificate, &key)?)));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

/// Rejects a list without any known suite, which would silently turn TLS 1.2 off.
pub(crate) fn check_cipher_suites(config: &Config) -> anyhow::Result<()> {
    let known: Vec<_> = tls::provider().cipher_suites.iter().copied().map(iana_name).collect();
    ensure!(known.iter().any(|name| is_wanted(config, name)), "--cipher-suites names none of {known:?}");
    Ok(())
}

/// Returns a provider with the cipher suites that the flags allow. As in Go, those of TLS 1.3 are not configurable.
fn provider(config: &Config) -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(tls::provider());
    provider.cipher_suites.retain(|suite| {
        suite.tls13().is_some()
            || (is_wanted(config, &iana_name(*suite)) && config.tls_min_version == TlsVersion::V1_2)
    });
    Arc::new(provider)
}

/// Whether `--cipher-suites` allows a suite. As in Go, `_SHA256` at the end of a name may be left out.
fn is_wanted(config: &Config, name: &str) -> bool {
    let names = |given: &String| *given == name || name.strip_suffix("_SHA256") == Some(given);
    config.cipher_suites.iter().all(String::is_empty) || config.cipher_suites.iter().any(names)
}

/// Returns a suite's IANA name, from which rustls' differs for TLS 1.3.
fn iana_name(suite: SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}
