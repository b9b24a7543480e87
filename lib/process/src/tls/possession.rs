//! Verifies that a TLS client holds the private key of its certificate, whoever issued it.
//!
//! The key is taken from the certificate here, since webpki reads neither X.509 version 1 nor a certificate with an
//! unknown critical extension.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::provider;

/// Verifies the signature of a TLS 1.2 handshake with the key of the DER certificate `leaf`.
pub fn verify_tls12_possession(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let (_, certificate) = X509Certificate::from_der(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let key = &certificate.public_key().subject_public_key.data;

    // In TLS 1.2, a scheme does not name the curve.
    let schemes = provider().signature_verification_algorithms.mapping;
    let is_signed = schemes
        .iter()
        .filter(|(scheme, _)| *scheme == signed.scheme)
        .flat_map(|(_, algorithms)| *algorithms)
        .any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok());
    is_signed.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
}

/// Verifies the signature of a TLS 1.3 handshake with the key of the DER certificate `leaf`.
pub fn verify_tls13_possession(
    message: &[u8],
    leaf: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let (_, certificate) = X509Certificate::from_der(leaf).map_err(|_| CertificateError::BadEncoding)?;
    let algorithms = provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &certificate.public_key().raw.into(), signed, &algorithms)
}
