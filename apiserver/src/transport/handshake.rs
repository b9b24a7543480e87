//! Asks for a client certificate without judging it (Go's `tls.RequestClientCert`).
//!
//! A client with an expired or foreign certificate may also have a token, and otherwise needs a 401 to renew its
//! credentials. In this server, `Peer::certificates` is therefore unverified: only `auth::certificates` may derive a user
//! from it.

use std::sync::Arc;

use process::tls::{self, TlsError};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};

/// A server like `base` that asks clients for a certificate of the CAs in the PEM bundle `ca`, and accepts any.
pub(super) fn request_client_certificate(
    base: &ServerConfig,
    ca: &[u8],
) -> Result<Arc<ServerConfig>, TlsError> {
    let provider = base.crypto_provider().clone();
    let mut versions = rustls::DEFAULT_VERSIONS.to_vec();
    versions.retain(|version| provider.cipher_suites.iter().any(|suite| suite.version() == *version));

    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(TlsError::Refused)?
        .with_client_cert_verifier(Arc::new(ProofOfPossession(tls::client_verifier(ca)?)))
        .with_cert_resolver(base.cert_resolver.clone());
    config.alpn_protocols.clone_from(&base.alpn_protocols);
    Ok(Arc::new(config))
}

/// Verifies only that the client holds its certificate's private key.
#[derive(Debug)]
struct ProofOfPossession(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for ProofOfPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls::verify_tls12_possession(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls::verify_tls13_possession(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair};
    use rustls::server::ParsedCertificate;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[tokio::test]
    async fn any_certificate_passes_but_only_with_its_key() {
        let own = rcgen::generate_simple_self_signed(["server".to_owned()]).unwrap();
        let pem = own.cert.pem().into_bytes();
        let base = tls::server_config(&pem, own.signing_key.serialize_pem().as_bytes(), None).unwrap();
        let acceptor = TlsAcceptor::from(request_client_certificate(&base, &pem).unwrap());
        let mut roots = RootCertStore::empty();
        roots.add(own.cert.der().clone()).unwrap();

        let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        unknown.set_criticality(true);
        for (is_supported, has_key) in [(true, true), (true, false), (false, true), (false, false)] {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::default();
            params.custom_extensions.extend((!is_supported).then(|| unknown.clone()));
            let leaf = params.self_signed(&key).unwrap().der().clone();
            assert_eq!(ParsedCertificate::try_from(&leaf).is_ok(), is_supported);

            let key = if has_key { key } else { KeyPair::generate().unwrap() };
            let key = tls::private_key(key.serialize_pem().as_bytes()).unwrap();
            let key = tls::provider().key_provider.load_private_key(key).unwrap();
            let identity = Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![leaf], key)));

            for version in rustls::DEFAULT_VERSIONS {
                let client = ClientConfig::builder_with_provider(tls::provider())
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_root_certificates(roots.clone())
                    .with_client_cert_resolver(identity.clone());
                let (near, far) = tokio::io::duplex(1 << 16);
                let connect =
                    TlsConnector::from(Arc::new(client)).connect("server".try_into().unwrap(), near);
                let (_client, accepted) = tokio::join!(connect, acceptor.accept(far));
                assert_eq!(accepted.is_ok(), has_key, "{version:?}, supported: {is_supported}");
            }
        }
    }
}
