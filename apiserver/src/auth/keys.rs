//! The keys of service-account tokens.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use process::jwt::{Algorithm, JwtError, SigningKey, Token, VerifyingKey};
use process::tls;
use rcgen::{KeyPair, PublicKeyData};
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use thiserror::Error as ThisError;
use x509_parser::pem::Pem;

/// Why a service account key cannot be used.
#[derive(Debug, ThisError)]
pub(crate) enum KeyError {
    /// The text has no PEM block with a key.
    #[error("no public key in PEM form found")]
    NoPublicKey,
    /// Neither RSA nor an elliptic curve that tokens may use.
    #[error("only RSA keys and P-256 and P-384 keys can sign tokens")]
    Unsupported,
    /// The signing key file holds no private key.
    #[error(transparent)]
    NoPrivateKey(tls::TlsError),
    /// The signing key cannot be parsed.
    #[error("the signing key cannot be used")]
    SigningKey(#[source] JwtError),
    /// None of the verification keys belongs to the signing key.
    #[error("the public key of the signing key is not among the service-account key files")]
    NoPair,
}

/// A key that verifies tokens.
pub(crate) struct Verifier {
    /// The `kid` in token headers: a hash of the public key.
    pub(crate) id: String,
    key: VerifyingKey,
    algorithm: Algorithm,
    /// The JSON Web Key published at `/openid/v1/jwks`.
    pub(crate) jwk: Value,
}

/// The key that signs new tokens.
pub(crate) struct Signer {
    key: SigningKey,
    id: String,
}

impl Verifier {
    /// The public keys of all public keys, certificates and private keys in a PEM text.
    pub(crate) fn from_pem(text: &[u8]) -> Result<Vec<Self>, KeyError> {
        let (mut found, mut problem) = (Vec::new(), KeyError::NoPublicKey);
        for pem in Pem::iter_from_buffer(text).flatten() {
            // Like upstream, skips unusable blocks as long as there is one key.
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
        let key = VerifyingKey::from_spki(der).map_err(|_| KeyError::Unsupported)?;
        let (algorithm, mut jwk) = key.for_service_accounts().ok_or(KeyError::Unsupported)?;
        let id = URL_SAFE_NO_PAD.encode(Sha256::digest(der));
        jwk["use"] = "sig".into();
        jwk["kid"] = id.as_str().into();
        Ok(Self { id, key, algorithm, jwk })
    }

    /// Whether this key signed the token. Says nothing about time, issuer and audience.
    pub(crate) fn has_signed(&self, token: &Token<'_>) -> bool {
        token.is_signed_by(&self.key, &[self.algorithm])
    }
}

impl Signer {
    /// Loads a PEM private key, whose public key must be among the verifiers.
    pub(crate) fn new(pem: &[u8], verifiers: &[Verifier]) -> Result<Self, KeyError> {
        tls::private_key(pem).map_err(KeyError::NoPrivateKey)?;
        let key = SigningKey::for_service_accounts(pem).map_err(|_| KeyError::Unsupported)?;
        let probe = key.token(None, &json!({})).map_err(KeyError::SigningKey)?;
        let probe = Token::parse(&probe).map_err(KeyError::SigningKey)?;
        let verifier =
            verifiers.iter().find(|verifier| verifier.has_signed(&probe)).ok_or(KeyError::NoPair)?;
        Ok(Self { key, id: verifier.id.clone() })
    }

    /// Signs a token with these claims.
    pub(crate) fn sign(&self, claims: &Value) -> Result<String, KeyError> {
        self.key.token(Some(&self.id), claims).map_err(KeyError::SigningKey)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_signed_with_keys_of_older_forms_and_verified_with_certificates() {
        for name in ["p256", "p384", "rsa"] {
            let path = format!("{}/../lib/process/testdata/{name}.pem", env!("CARGO_MANIFEST_DIR"));
            let private = std::fs::read(path).unwrap();
            let pair = KeyPair::try_from(&tls::private_key(&private).unwrap()).unwrap();
            let names = vec!["tokens".to_owned()];
            let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&pair).unwrap();
            for public in [&private, &certificate.pem().into_bytes()] {
                let verifiers = Verifier::from_pem(public).unwrap();
                let token = Signer::new(&private, &verifiers).unwrap().sign(&json!({"sub": name})).unwrap();
                let token = Token::parse(&token).unwrap();
                assert!(verifiers[0].has_signed(&token));
                assert_eq!((token.key_id(), &token.claims()["sub"]), (Some(&*verifiers[0].id), &json!(name)));
            }
        }
    }

    #[test]
    fn unusable_pem_blocks_are_skipped() {
        let of = |algorithm| KeyPair::generate_for(algorithm).unwrap().public_key_pem();
        let (bad, good) = (of(&rcgen::PKCS_ED25519), of(&rcgen::PKCS_ECDSA_P256_SHA256));
        assert_eq!(Verifier::from_pem((bad.clone() + &good).as_bytes()).unwrap().len(), 1);
        assert!(matches!(Verifier::from_pem(bad.as_bytes()), Err(KeyError::Unsupported)));
        assert!(matches!(Verifier::from_pem(b"none"), Err(KeyError::NoPublicKey)));
    }
}
