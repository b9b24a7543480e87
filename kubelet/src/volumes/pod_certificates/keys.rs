//! Generates a pod's private key, and the stub PKCS #10 request that shows its public key to the signer.

use p521::ecdsa::signature::Signer;
use p521::elliptic_curve::Generate;
use p521::pkcs8::{EncodePrivateKey, EncodePublicKey};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tokio::sync::Semaphore;
use x509_parser::prelude::{FromDer, X509Certificate, X509CertificationRequest};

use crate::volumes::{blocking, pem};

/// An RSA key takes seconds of a CPU, so the node generates one at a time.
static RSA_TURN: Semaphore = Semaphore::const_new(1);

/// What precedes the seed of an Ed25519 key in PKCS #8 v1 (RFC 8410). ring writes v2, which OpenSSL 3.0 rejects.
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The `AlgorithmIdentifier` of ecdsa-with-SHA512 (RFC 5758).
const ECDSA_WITH_SHA512: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x04";
const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A new key. It has no `Debug`, so that it cannot be logged.
pub(super) struct PrivateKey {
    /// PKCS #8 in PEM.
    pub(super) pem: String,
    /// A signed PKCS #10 request without a subject, in DER.
    pub(super) stub_request: Vec<u8>,
}

impl PrivateKey {
    /// Generates a key of a source's `keyType` on a blocking thread.
    pub(super) async fn generate(key_type: &str) -> std::io::Result<Self> {
        let turn = if key_type.starts_with("RSA") { RSA_TURN.acquire().await.ok() } else { None };
        let key_type = key_type.to_owned();
        blocking(move || {
            // The thread holds the turn, since it goes on if its pod is deleted.
            let _turn = turn;
            generate(&key_type).map_err(std::io::Error::other)
        })
        .await
    }

    /// Whether a certificate in DER is for this key.
    pub(super) fn matches(&self, certificate: &[u8]) -> bool {
        let request = X509CertificationRequest::from_der(&self.stub_request).ok();
        request.zip(X509Certificate::from_der(certificate).ok()).is_some_and(|((_, request), (_, leaf))| {
            request.certification_request_info.subject_pki.subject_public_key.data
                == leaf.public_key().subject_public_key.data
        })
    }

    fn new(pkcs8: &[u8], stub_request: Vec<u8>) -> Self {
        Self { pem: pem::encode("PRIVATE KEY", pkcs8), stub_request }
    }
}

fn generate(key_type: &str) -> Result<PrivateKey> {
    let rsa = |bits| -> Result<Vec<u8>> {
        Ok(rsa::PrivateKey::new(&mut getrandom::SysRng, bits)?.to_pkcs8_der()?.as_bytes().to_vec())
    };
    let pkcs8 = match key_type {
        "RSA3072" => rsa(3072)?,
        "RSA4096" => rsa(4096)?,
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_der(),
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?.serialize_der(),
        "ECDSAP521" => return generate_p521(),
        "ED25519" => {
            let mut seed = [0; 32];
            getrandom::fill(&mut seed)?;
            [ED25519_PREFIX, &seed].concat()
        }
        other => return Err(format!("unknown key type {other:?}").into()),
    };

    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&KeyPair::try_from(pkcs8.as_slice())?)?;
    Ok(PrivateKey::new(&pkcs8, request.der().to_vec()))
}

/// ring lacks this curve, and so rcgen cannot write its request (RFC 2986).
fn generate_p521() -> Result<PrivateKey> {
    const VERSION_AND_SUBJECT: &[u8] = b"\x02\x01\x00\x30\x00";
    const NO_ATTRIBUTES: &[u8] = b"\xa0\x00";
    const NO_UNUSED_BITS: &[u8] = b"\x00";

    let key = p521::ecdsa::SigningKey::generate();
    let public_key = key.verifying_key().to_public_key_der()?;
    let info = element(SEQUENCE, &[VERSION_AND_SUBJECT, public_key.as_bytes(), NO_ATTRIBUTES]);

    let signature: p521::ecdsa::Signature = key.sign(&info);
    let signature = element(BIT_STRING, &[NO_UNUSED_BITS, signature.to_der().as_bytes()]);
    let request = element(SEQUENCE, &[&info, ECDSA_WITH_SHA512, &signature]);
    Ok(PrivateKey::new(key.to_pkcs8_der()?.as_bytes(), request))
}

/// A DER element of less than 64 KiB.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let head = match u16::try_from(contents.len()).expect("a request is short").to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [head, contents].concat()
}
