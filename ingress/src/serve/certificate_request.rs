//! Handshakes that ask for a client certificate, and what a connection keeps of it.
//!
//! Such a session is never resumed, and each request verifies the certificate against the current table.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};

use crate::table::{ClientAuth, ClientAuthMode, Defect, Identity, MAX_INTERMEDIATES, Routes, Trust};

/// Bounds the headers that name a client.
const MAX_CERTIFICATE_BYTES: usize = 16 << 10;
/// The certificates of a client that are read: its own, the intermediate CAs and a root.
const MAX_CHAIN: usize = MAX_INTERMEDIATES + 2;
/// With more names of CAs than this, none is sent, and a client may offer any certificate.
const MAX_HINT_BYTES: usize = 16 << 10;
/// The verdicts that one connection remembers.
const MAX_VERDICTS: usize = 4;

/// What a client sent when it was asked for a certificate.
#[derive(Debug)]
pub(super) struct Presented {
    chain: Vec<CertificateDer<'static>>,
    /// `None` if the client sent no certificate.
    pub identity: Option<Identity>,
    verdicts: Mutex<Vec<Verdict>>,
}

#[derive(Debug)]
struct Verdict {
    trust: Trust,
    /// The last second in which the result holds.
    until: i64,
    result: Result<(), Defect>,
}

impl Presented {
    pub(super) fn new(chain: &[CertificateDer<'static>]) -> Self {
        Self {
            chain: chain.iter().take(MAX_CHAIN).cloned().collect(),
            identity: chain.first().and_then(|leaf| Identity::of(leaf)),
            verdicts: Mutex::default(),
        }
    }

    /// Verifies the certificate, if there is one. `now` is in Unix seconds.
    pub(super) fn verify(&self, trust: &Trust, now: i64) -> Option<Result<(), Defect>> {
        self.identity.as_ref()?;
        let mut verdicts = self.verdicts.lock();
        verdicts.retain(|verdict| now <= verdict.until);
        if let Some(known) = verdicts.iter().find(|verdict| verdict.trust == *trust) {
            return Some(known.result);
        }

        let verified = trust.verify(&self.chain, now);
        let result = verified.map(drop);
        verdicts.truncate(MAX_VERDICTS - 1);
        verdicts.insert(0, Verdict { trust: trust.clone(), until: verified.unwrap_or(now), result });
        Some(result)
    }
}

/// The configuration for a handshake with this server name, if it asks for a certificate.
pub(super) fn config(base: &ServerConfig, routes: &Routes, name: &str) -> Option<Arc<ServerConfig>> {
    let mut asking = routes.demands(name).filter(|demand| demand.check.asks()).peekable();
    asking.peek()?;

    let provider = base.crypto_provider().clone();
    let enforced =
        asking.clone().find(|demand| demand.covers_host && demand.check.mode == ClientAuthMode::ValidOnly);
    let verifier = Verifier {
        enforced: enforced.map(|demand| demand.check.clone()),
        hints: hints(asking.map(|demand| &*demand.check)),
        algorithms: provider.signature_verification_algorithms,
    };

    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(base.cert_resolver.clone());
    config.alpn_protocols.clone_from(&base.alpn_protocols);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Some(Arc::new(config))
}

fn hints<'a>(checks: impl Iterator<Item = &'a ClientAuth>) -> Vec<DistinguishedName> {
    let mut names = BTreeSet::new();
    let mut bytes = 0;
    for name in checks.flat_map(|check| &check.trust.authorities).flat_map(|authority| authority.subjects()) {
        bytes += name.len();
        if bytes > MAX_HINT_BYTES {
            return Vec::new();
        }
        names.insert(name);
    }
    names.into_iter().map(|name| name.to_vec().into()).collect()
}

/// Verifies that a client holds its certificate's key.
#[derive(Debug)]
struct Verifier {
    /// The check without which the handshake fails. Otherwise a request gets a response that says what is wrong.
    enforced: Option<Arc<ClientAuth>>,
    hints: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.enforced.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if leaf.len() > MAX_CERTIFICATE_BYTES || Identity::of(leaf).is_none() {
            return Err(CertificateError::BadEncoding.into());
        }
        let Some(check) = &self.enforced else { return Ok(ClientCertVerified::assertion()) };

        let chain = Vec::from_iter([leaf].into_iter().chain(others).take(MAX_CHAIN).cloned());
        let alert = match check.trust.verify(&chain, now.as_secs().cast_signed()) {
            Ok(_) => return Ok(ClientCertVerified::assertion()),
            Err(Defect::Expired | Defect::NotYetValid) => CertificateError::Expired,
            Err(Defect::Revoked) => CertificateError::Revoked,
            Err(Defect::WrongPurpose) => CertificateError::InvalidPurpose,
            Err(defect) if defect.is_untrusted() => CertificateError::UnknownIssuer,
            Err(_) => CertificateError::ApplicationVerificationFailure,
        };
        Err(alert.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        process::tls::verify_tls12_possession(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        process::tls::verify_tls13_possession(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
