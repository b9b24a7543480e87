//! The keys of service-account tokens.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation, decode, encode};
use process::tls;
use rcgen::{KeyPair, PublicKeyData};
use rustls::pki_types::PrivateKeyDer;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use thiserror::Error as ThisError;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// Why a key cannot be used.
#[derive(Debug, ThisError)]
pub(crate) enum KeyError {
    /// No PEM text, or one with nothing of use.
    #[error("no public key in PEM form found")]
    NoPublicKey,
    /// Neither RSA nor an elliptic curve that tokens may use.
    #[error("only RSA keys and P-256 and P-384 keys can sign tokens")]
    Unsupported,
    /// The file of the signing key holds none.
    #[error(transparent)]
    NoPrivateKey(tls::TlsError),
    /// The signing key cannot be parsed.
    #[error("the signing key cannot be used")]
    SigningKey(#[source] jsonwebtoken::errors::Error),
    /// None of the verification keys belongs to the signing key.
    #[error("the public key of the signing key is not among the service-account key files")]
    NoPair,
}

/// A key that verifies tokens.
pub(crate) struct Verifier {
    /// As in the header of tokens: hash of the public key.
    pub(crate) id: String,
    key: DecodingKey,
    algorithm: Algorithm,
    /// As published at `/openid/v1/jwks`.
    pub(crate) jwk: Value,
}

/// The key that signs new tokens.
pub(crate) struct Signer {
    key: EncodingKey,
    header: Header,
}

impl Verifier {
    /// All keys in a PEM text: public ones, by themselves or in certificates, and those of private ones.
    pub(crate) fn from_pem(text: &[u8]) -> Result<Vec<Self>, KeyError> {
        let (mut found, mut problem) = (Vec::new(), KeyError::NoPublicKey);
        for pem in Pem::iter_from_buffer(text).flatten() {
            // Like upstream, passes over what is no key of use as long as there is another.
            match Self::from_block(&pem) {
                Ok(key) => found.push(key),
                Err(error) => problem = error,
            }
        }
        if found.is_empty() { Err(problem) } else { Ok(found) }
    }

    fn from_block(pem: &Pem) -> Result<Self, KeyError> {
        match pem.label.as_str() {
            "PUBLIC KEY" => Self::from_der(&pem.contents),
            "CERTIFICATE" => {
                let certificate = pem.parse_x509().map_err(|_| KeyError::NoPublicKey)?;
                Self::from_der(certificate.public_key().raw)
            }
            _ => {
                let key = PrivateKeyDer::try_from(&pem.contents[..]).map_err(|_| KeyError::NoPublicKey)?;
                let pair = KeyPair::try_from(&tls::pkcs8(key)).map_err(|_| KeyError::Unsupported)?;
                Self::from_der(&pair.subject_public_key_info())
            }
        }
    }

    fn from_der(der: &[u8]) -> Result<Self, KeyError> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der).map_err(|_| KeyError::NoPublicKey)?;
        let id = URL_SAFE_NO_PAD.encode(Sha256::digest(der));
        let encoded = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let (key, algorithm, mut jwk) = match info.parsed().map_err(|_| KeyError::NoPublicKey)? {
            PublicKey::RSA(rsa) => {
                let (n, e) = (without_zeros(rsa.modulus), without_zeros(rsa.exponent));
                let jwk = json!({"kty": "RSA", "n": encoded(n), "e": encoded(e), "alg": "RS256"});
                (DecodingKey::from_rsa_raw_components(n, e), Algorithm::RS256, jwk)
            }
            PublicKey::EC(point) => {
                let coordinates = point.data().get(1..).ok_or(KeyError::Unsupported)?;
                let (algorithm, curve, name) = match coordinates.len() {
                    64 => (Algorithm::ES256, "P-256", "ES256"),
                    96 => (Algorithm::ES384, "P-384", "ES384"),
                    _ => return Err(KeyError::Unsupported),
                };
                let (x, y) = coordinates.split_at(coordinates.len() / 2);
                let jwk = json!({"kty": "EC", "crv": curve, "x": encoded(x), "y": encoded(y), "alg": name});
                (DecodingKey::from_ec_der(point.data()), algorithm, jwk)
            }
            _ => return Err(KeyError::Unsupported),
        };
        jwk["use"] = "sig".into();
        jwk["kid"] = id.as_str().into();
        Ok(Self { id, key, algorithm, jwk })
    }

    /// The claims, if this key signed the token. Says nothing about time, issuer and audience.
    pub(crate) fn claims<T: serde::de::DeserializeOwned>(&self, token: &str) -> Option<T> {
        let mut validation = Validation::new(self.algorithm);
        validation.validate_exp = false;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        decode(token, &self.key, &validation).ok().map(|data| data.claims)
    }
}

impl Signer {
    /// From a private key in PEM form; its public key must be among the verifiers.
    pub(crate) fn new(pem: &[u8], verifiers: &[Verifier]) -> Result<Self, KeyError> {
        let key = tls::private_key(pem).map_err(KeyError::NoPrivateKey)?;
        let pem = KeyPair::try_from(&key).map_err(|_| KeyError::Unsupported)?.serialize_pem();
        let key = EncodingKey::from_rsa_pem(pem.as_bytes())
            .or_else(|_| EncodingKey::from_ec_pem(pem.as_bytes()))
            .map_err(KeyError::SigningKey)?;
        for verifier in verifiers {
            let header =
                Header { kid: Some(verifier.id.clone()), typ: None, ..Header::new(verifier.algorithm) };
            let signer = Self { key: key.clone(), header };
            if signer.sign(&json!({})).is_ok_and(|probe| verifier.claims::<Value>(&probe).is_some()) {
                return Ok(signer);
            }
        }
        Err(KeyError::NoPair)
    }

    /// A token with these claims.
    pub(crate) fn sign<T: Serialize>(&self, claims: &T) -> Result<String, KeyError> {
        encode(&self.header, claims, &self.key).map_err(KeyError::SigningKey)
    }
}

fn without_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_signed_with_keys_of_older_forms_and_verified_with_certificates() {
        for name in ["p256", "p384", "rsa"] {
            let path = format!("{}/../process/testdata/{name}.pem", env!("CARGO_MANIFEST_DIR"));
            let private = std::fs::read(path).unwrap();
            let pair = KeyPair::try_from(&tls::private_key(&private).unwrap()).unwrap();
            let names = vec!["tokens".to_owned()];
            let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&pair).unwrap();
            for public in [&private, &certificate.pem().into_bytes()] {
                let verifiers = Verifier::from_pem(public).unwrap();
                let token = Signer::new(&private, &verifiers).unwrap().sign(&json!({"sub": name})).unwrap();
                assert_eq!(verifiers[0].claims::<Value>(&token).unwrap()["sub"], name);
            }
        }
    }

    #[test]
    fn blocks_without_a_key_of_use_are_passed_over() {
        let of = |algorithm| KeyPair::generate_for(algorithm).unwrap().public_key_pem();
        let (bad, good) = (of(&rcgen::PKCS_ED25519), of(&rcgen::PKCS_ECDSA_P256_SHA256));
        assert_eq!(Verifier::from_pem((bad.clone() + &good).as_bytes()).unwrap().len(), 1);
        assert!(matches!(Verifier::from_pem(bad.as_bytes()), Err(KeyError::Unsupported)));
        assert!(matches!(Verifier::from_pem(b"none"), Err(KeyError::NoPublicKey)));
    }
}
