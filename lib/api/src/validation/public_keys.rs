//! The keys that a pod's certificate may have, and the proof that a requester holds one.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use sha2::{Digest, Sha256, Sha384, Sha512};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384,
    OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519,
};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// Why a key is not accepted.
pub(super) enum KeyError {
    UnknownType,
    UnsupportedCurve,
    /// An RSA modulus of this many bits.
    UnsupportedSize(usize),
    InvalidSignature,
}

/// Checks that a PKCS #10 request has an Ed25519, ECDSA or RSA key of a supported size, and is signed with it.
pub(super) fn check_request(request: &X509CertificationRequest<'_>) -> Result<(), KeyError> {
    let key = &request.certification_request_info.subject_pki;
    let curve = key.algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());

    let is_signed = match key.parsed() {
        Ok(PublicKey::EC(point)) if curve == Some(OID_NIST_EC_P521) => {
            is_signed_with_p521(request, point.data())
        }
        Ok(PublicKey::EC(_)) if curve != Some(OID_EC_P256) && curve != Some(OID_NIST_EC_P384) => {
            return Err(KeyError::UnsupportedCurve);
        }
        Ok(PublicKey::EC(_)) => request.verify_signature().is_ok(),
        Ok(PublicKey::RSA(rsa)) => match 8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count() {
            3072 | 4096 => request.verify_signature().is_ok(),
            bits => return Err(KeyError::UnsupportedSize(bits)),
        },
        _ if key.algorithm.algorithm == OID_SIG_ED25519 => request.verify_signature().is_ok(),
        _ => return Err(KeyError::UnknownType),
    };
    if is_signed { Ok(()) } else { Err(KeyError::InvalidSignature) }
}

pub(super) fn is_same_key(key: &SubjectPublicKeyInfo<'_>, other: &SubjectPublicKeyInfo<'_>) -> bool {
    key.algorithm.algorithm == other.algorithm.algorithm
        && key.subject_public_key.data == other.subject_public_key.data
}

/// ring, which verifies the other signatures, lacks this curve.
fn is_signed_with_p521(request: &X509CertificationRequest<'_>, point: &[u8]) -> bool {
    let signed = request.certification_request_info.raw;
    // Leading zeros keep a digest's value. The verifier rejects one that is shorter than half a field element.
    let mut digest = [0; 64];
    match &request.signature_algorithm.algorithm {
        oid if *oid == OID_SIG_ECDSA_WITH_SHA256 => digest[32..].copy_from_slice(&Sha256::digest(signed)),
        oid if *oid == OID_SIG_ECDSA_WITH_SHA384 => digest[16..].copy_from_slice(&Sha384::digest(signed)),
        oid if *oid == OID_SIG_ECDSA_WITH_SHA512 => digest.copy_from_slice(&Sha512::digest(signed)),
        _ => return false,
    }

    match (VerifyingKey::from_sec1_bytes(point), Signature::from_der(&request.signature_value.data)) {
        (Ok(key), Ok(signature)) => key.verify_prehash(&digest, &signature).is_ok(),
        _ => false,
    }
}
