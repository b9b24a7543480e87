//! TLS configurations from PEM files or bytes. One crypto provider (ring) for the whole process.

mod args;
mod identity;
mod key_exchange;
mod possession;
mod trusted;
mod unsupported;
mod unverified;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, ServerConfig, WantsVerifier};
use yasna::models::ObjectIdentifier;

pub use args::TlsArgs;
pub use identity::certified_key;
pub use key_exchange::{accept, finish_accept};
pub use possession::{verify_tls12_possession, verify_tls13_possession};
pub use trusted::trusting_client_config;
use unsupported::Unsupported;
pub use unverified::unverified_client_config;

/// Why TLS could not be set up.
#[derive(Debug)]
pub enum TlsError {
    /// A file could not be read.
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The text is not PEM, or holds nothing of the wanted kind.
    Pem(&'static str),
    /// rustls rejected the certificate, the key or the CA.
    Refused(rustls::Error),
    /// The client CA cannot be used.
    ClientCa(rustls::server::VerifierBuilderError),
}

// Not derived, since the message of `Refused` depends on its source.
impl fmt::Display for TlsError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read { path, .. } => write!(formatter, "cannot read {}", path.display()),
            Self::Pem(wanted) => write!(formatter, "no {wanted} in PEM form found"),
            Self::Refused(error) => match Unsupported::find(error) {
                Some(unsupported) => write!(formatter, "{unsupported}"),
                None => formatter.write_str("invalid certificate, key or CA"),
            },
            Self::ClientCa(_) => formatter.write_str("invalid client CA"),
        }
    }
}

impl std::error::Error for TlsError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Read { source, .. } => Some(source),
            Self::Refused(error) if Unsupported::find(error).is_none() => Some(error),
            Self::ClientCa(error) => Some(error),
            Self::Pem(_) | Self::Refused(_) => None,
        }
    }
}

/// The one crypto provider of all our TLS.
// ring builds in seconds and needs no C toolchain; its deprecation is about post-quantum key exchange,
// which upstream's components do not require either.
#[allow(deprecated)]
pub fn provider() -> Arc<CryptoProvider> {
    let kx_groups = key_exchange::GROUPS.to_vec();
    Arc::new(CryptoProvider {
        kx_groups,
        secure_random: &ThreadRandom,
        ..rustls::crypto::ring::default_provider()
    })
}

/// The thread's CSPRNG, which saves seven system calls in a handshake. It supplies nonces and session IDs; ring still
/// takes keys from the kernel.
#[derive(Debug)]
struct ThreadRandom;

impl SecureRandom for ThreadRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        rand::fill(bytes);
        Ok(())
    }
}

/// Makes [`provider`] the process's default, which tonic uses, unless it has one already.
pub fn install_provider() {
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// Reads a PEM file.
pub fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|source| TlsError::Read { path: path.to_owned(), source })
}

/// The certificates in a PEM text, at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let Ok(found) = found else {
        // Skipping a damaged entry would silently drop a CA, or a link of a chain.
        let index = CertificateDer::pem_slice_iter(pem).take_while(Result::is_ok).count();
        let is_bundle = String::from_utf8_lossy(pem).matches("-----BEGIN CERTIFICATE-----").count() > 1;
        let error = TlsError::Refused(unsupported::damaged_entry(index));
        return Err(if index > 0 || is_bundle { error } else { TlsError::Pem("certificate") });
    };
    if found.is_empty() { Err(TlsError::Pem("certificate")) } else { Ok(found) }
}

/// The first private key in a PEM text, as PKCS #8.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    any_private_key(pem).map(pkcs8)
}

fn any_private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| TlsError::Pem("private key"))
}

/// Converts a PKCS #1 (RFC 8017) or SEC 1 (RFC 5915) key, as kubeadm and OpenSSL write them, to PKCS #8 (RFC 5958),
/// the only form that the libraries for signing certificates and tokens take.
pub fn pkcs8(key: PrivateKeyDer<'_>) -> PrivateKeyDer<'static> {
    const RSA: &[u64] = &[1, 2, 840, 113549, 1, 1, 1];
    const ELLIPTIC: &[u64] = &[1, 2, 840, 10045, 2, 1];
    const CURVES: [&[u64]; 2] = [&[1, 2, 840, 10045, 3, 1, 7], &[1, 3, 132, 0, 34]];
    let object = ObjectIdentifier::from_slice;
    let (kind, curve) = match &key {
        PrivateKeyDer::Pkcs1(_) => (RSA, None),
        PrivateKeyDer::Sec1(key) => {
            let bytes = key.secret_sec1_der();
            let named = |curve: &&&[u64]| {
                let name = yasna::construct_der(|writer| writer.write_oid(&object(curve)));
                bytes.windows(name.len()).any(|part| part == name)
            };
            (ELLIPTIC, CURVES.iter().find(named))
        }
        _ => return key.clone_key(),
    };
    let wrapped = yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_u8(0);
            writer.next().write_sequence(|writer| {
                writer.next().write_oid(&object(kind));
                match curve {
                    Some(curve) => writer.next().write_oid(&object(curve)),
                    None => writer.next().write_null(),
                }
            });
            writer.next().write_bytes(key.secret_der());
        });
    });
    PrivatePkcs8KeyDer::from(wrapped).into()
}

fn roots(pem: &[u8]) -> Result<RootCertStore, TlsError> {
    root_store(&certificates(pem)?)
}

fn root_store(cas: &[CertificateDer<'static>]) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    for (index, ca) in cas.iter().enumerate() {
        store.add(ca.clone()).map_err(|_| TlsError::Refused(unsupported::damaged_entry(index)))?;
    }
    Ok(store)
}

/// A verifier that accepts client certificates signed by `ca`, and clients without one.
pub fn client_verifier(ca: &[u8]) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider());
    builder.allow_unauthenticated().build().map_err(TlsError::ClientCa)
}

/// A server that speaks HTTP/2 and HTTP/1.1. With `client_ca`, client certificates are optional,
/// but one that is shown must be signed by it.
pub fn server_config(
    cert: &[u8],
    key: &[u8],
    client_ca: Option<&[u8]>,
) -> Result<Arc<ServerConfig>, TlsError> {
    server_config_with(provider(), cert, key, client_ca.map(client_verifier).transpose()?)
}

/// Like [`server_config`], but the handshake fails without a client certificate from `client_ca`.
pub fn mutual_server_config(
    cert: &[u8],
    key: &[u8],
    client_ca: &[u8],
) -> Result<Arc<ServerConfig>, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(client_ca)?), provider());
    server_config_with(provider(), cert, key, Some(verifier.build().map_err(TlsError::ClientCa)?))
}

/// Serves the protocol versions that `provider` has cipher suites for.
fn server_config_with(
    provider: Arc<CryptoProvider>,
    cert: &[u8],
    key: &[u8],
    verifier: Option<Arc<dyn ClientCertVerifier>>,
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut versions = rustls::DEFAULT_VERSIONS.to_vec();
    versions.retain(|version| provider.cipher_suites.iter().any(|suite| suite.version() == *version));
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(TlsError::Refused)?
        .with_client_cert_verifier(verifier.unwrap_or_else(WebPkiClientVerifier::no_client_auth));
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(cert, key)?)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// A client configuration that trusts `ca` alone and presents `identity` (certificate, key) if given.
pub fn client_config(ca: &[u8], identity: Option<(&[u8], &[u8])>) -> Result<ClientConfig, TlsError> {
    trusted::verifying_client_config(roots(ca)?, Vec::new(), identity)
}

/// A client configuration that trusts no server, for plain HTTP.
pub fn plain_client_config() -> Result<ClientConfig, TlsError> {
    finish(client_builder()?.with_root_certificates(RootCertStore::empty()), None)
}

fn client_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, TlsError> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Refused)
}

fn finish(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    identity: Option<(&[u8], &[u8])>,
) -> Result<ClientConfig, TlsError> {
    match identity {
        None => Ok(builder.with_no_client_auth()),
        Some((cert, key)) => with_identity(builder, cert, key),
    }
}

/// Completes a client configuration with a client certificate and its key.
pub fn with_identity(
    builder: ConfigBuilder<ClientConfig, WantsClientCert>,
    cert: &[u8],
    key: &[u8],
) -> Result<ClientConfig, TlsError> {
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(cert, key)?))))
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;

    pub(super) fn testdata(name: &str) -> Vec<u8> {
        read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name)).unwrap()
    }

    #[test]
    fn keys_of_older_forms_are_read() {
        // As `openssl ecparam -genkey` and `openssl genrsa -traditional` write them.
        for (name, algorithm) in [
            ("p256", &rcgen::PKCS_ECDSA_P256_SHA256),
            ("p384", &rcgen::PKCS_ECDSA_P384_SHA384),
            ("rsa", &rcgen::PKCS_RSA_SHA256),
        ] {
            let key = private_key(&testdata(&format!("{name}.pem"))).unwrap();
            assert!(KeyPair::try_from(&key).unwrap().is_compatible(algorithm), "{name}");
        }
        assert!(matches!(private_key(b"none"), Err(TlsError::Pem("private key"))));
    }
}
