//! Server certificates by SNI name.

use std::sync::Arc;

use process::tls::{self, TlsError};
use rustls::SignatureScheme;
use rustls::sign::CertifiedKey;

use super::hosts::{Host, Hosts};

/// A certificate chain with its private key. Cheap to clone, costly to parse.
#[derive(Clone, Debug)]
pub struct Certificate(Arc<CertifiedKey>);

impl Certificate {
    /// Parses a Secret's `tls.crt` and `tls.key`. Fails unless the key belongs to the first certificate.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let key = CertifiedKey::from_der(tls::certificates(chain)?, tls::private_key(key)?, &tls::provider());
        key.map(|key| Self(Arc::new(key))).map_err(TlsError::Refused)
    }
}

/// The certificates of one port. A handshake for a name that has none fails.
#[derive(Debug, Default)]
pub struct Certificates(Hosts<Vec<Certificate>>);

impl Certificates {
    /// Serves `certificate` for `host`; [`Host::Any`] also serves clients that send no name.
    /// Of several for one host, a client gets the first whose key type it supports.
    pub fn add(&mut self, host: &Host, certificate: Certificate) {
        let known = self.0.entry(host);
        known.reserve_exact(1);
        known.push(certificate);
    }

    /// Whether every handshake would fail.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn select(&self, name: &str, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let usable = |certificate: &&Certificate| certificate.0.key.choose_scheme(schemes).is_some();
        self.0.matching(name).flatten().find(usable).map(|certificate| certificate.0.clone())
    }
}
