//! Errors that name the key type or algorithm that ring lacks. docs/reference/certificates.md lists them.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};
use x509_parser::der_parser::Oid;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;

/// The names of key types, curves and signature algorithms, by OID.
const NAMES: &[(&str, &str)] = &[
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.10045.2.1", "ECDSA with explicit curve parameters"),
    ("1.2.840.10045.3.1.7", "ECDSA P-256"),
    ("1.2.840.10045.4.1", "ECDSA with SHA-1"),
    ("1.2.840.10045.4.3.2", "ECDSA with SHA-256"),
    ("1.2.840.10045.4.3.3", "ECDSA with SHA-384"),
    ("1.2.840.10045.4.3.4", "ECDSA with SHA-512"),
    ("1.2.840.113549.1.1.5", "RSA with SHA-1"),
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.3.101.112", "Ed25519"),
    ("1.3.101.113", "Ed448"),
    ("1.3.132.0.10", "ECDSA secp256k1"),
    ("1.3.132.0.33", "ECDSA P-224"),
    ("1.3.132.0.34", "ECDSA P-384"),
    ("1.3.132.0.35", "ECDSA P-521"),
];

/// A message that needs no context, and quotes nothing of a private key.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unsupported(String);

impl Unsupported {
    pub(super) fn find(error: &Error) -> Option<&Self> {
        let Error::Other(OtherError(error)) = error else { return None };
        error.downcast_ref()
    }
}

/// The error for a private key that cannot be loaded, whose type its `certificate` shows.
pub(super) fn own_key(certificate: &[u8]) -> Error {
    let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
        return CertificateError::BadEncoding.into();
    };
    unsupported(format!(
        "the certificate's private key ({}) is unsupported or damaged; supported are RSA 2048, 3072 and 4096, \
         ECDSA P-256 and P-384, and Ed25519, but not RSA with over two primes or an ECDSA key file without the public key",
        key_type(certificate.public_key())
    ))
}

/// Replaces the `rejection` of a server's `certificate` if its cause is something unsupported.
pub(super) fn explain_rejection(rejection: Error, certificate: &[u8]) -> Error {
    let Error::InvalidCertificate(cause) = &rejection else { return rejection };
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return rejection };
    let allows_any_usage = parsed.extended_key_usage().ok().flatten().is_some_and(|usage| usage.value.any);

    // rustls passes these on as errors of its own version of webpki.
    let is = |name: &str| matches!(cause, CertificateError::Other(error) if error.to_string() == name);

    let what = match cause {
        CertificateError::UnsupportedSignatureAlgorithmContext { signature_algorithm_id, .. } => {
            format!("a signature by {}", algorithm(signature_algorithm_id))
        }
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            public_key_algorithm_id,
            ..
        } => {
            format!("a CA's key of the type {}", algorithm(public_key_algorithm_id))
        }
        CertificateError::Other(_) if parsed.version() == X509Version::V1 => "X.509 version 1".to_owned(),
        CertificateError::InvalidPurposeContext { .. } if allows_any_usage => {
            "anyExtendedKeyUsage in place of serverAuth".to_owned()
        }
        _ if is("CaUsedAsEndEntity") => "CA:TRUE in a server's certificate".to_owned(),
        _ if is("UnsupportedCriticalExtension") => {
            "a critical extension in its chain, such as certificatePolicies,".to_owned()
        }
        _ => return rejection,
    };
    unsupported(format!("cannot verify the server's certificate: {what} is unsupported"))
}

/// The error for an entry of a PEM text, which is counted from 0. Go skips such an entry.
pub(super) fn damaged_entry(index: usize) -> Error {
    unsupported(format!("certificate {} of the PEM text is damaged or unsupported: remove it", index + 1))
}

fn unsupported(message: String) -> Error {
    Error::Other(OtherError(Arc::new(Unsupported(message))))
}

fn key_type(key: &SubjectPublicKeyInfo<'_>) -> String {
    let Ok(PublicKey::RSA(rsa)) = key.parsed() else {
        let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
        return name(curve.as_ref().unwrap_or(&key.algorithm.algorithm));
    };

    let bits = 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
    match rsa.try_exponent() {
        Ok(exponent) if exponent != 65537 => format!("RSA {bits} with the exponent {exponent}"),
        _ => format!("RSA {bits}"),
    }
}

/// Names the contents of an AlgorithmIdentifier (RFC 5280) by its curve, if it has one.
fn algorithm(identifier: &[u8]) -> String {
    let Ok((parameters, algorithm)) = Oid::from_der(identifier) else {
        return "an unknown algorithm".to_owned();
    };
    name(&Oid::from_der(parameters).map_or(algorithm, |(_, curve)| curve))
}

fn name(oid: &Oid<'_>) -> String {
    let id = oid.to_id_string();
    let known = NAMES.iter().find(|(known, _)| *known == id);
    known.map_or_else(|| format!("OID {id:.100}"), |(_, name)| (*name).to_owned())
}
