//! The keys that sign and verify tokens.

use std::fmt;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair, RsaParameters,
    RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde_json::{Value, json};
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::{Algorithm, JwtError};

/// A private key or a secret, for one algorithm.
pub struct SigningKey {
    algorithm: Algorithm,
    private: Private,
}

enum Private {
    Secret(hmac::Key, Vec<u8>),
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// A public key or a secret.
#[derive(Clone)]
pub struct VerifyingKey(Public);

#[derive(Clone)]
enum Public {
    Secret(Vec<u8>),
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An uncompressed point of P-256 or P-384.
    Ecdsa(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl SigningKey {
    /// `key` is the secret for a symmetric algorithm, else a private key in PEM form.
    pub fn new(algorithm: Algorithm, key: &[u8]) -> Result<Self, JwtError> {
        if let Some(hash) = hmac_of(algorithm) {
            return Ok(Self { algorithm, private: Private::Secret(hmac::Key::new(hash, key), key.to_vec()) });
        }
        let key = crate::tls::private_key(key).map_err(|_| JwtError::Key)?;
        let der = key.secret_der();
        let ecdsa = |curve| EcdsaKeyPair::from_pkcs8(curve, der, &SystemRandom::new()).map(Private::Ecdsa);
        let private = match (algorithm, rsa_of(algorithm)) {
            (_, Some((padding, _))) => RsaKeyPair::from_pkcs8(der).map(|pair| Private::Rsa(pair, padding)),
            (Algorithm::ES256, _) => ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            (Algorithm::ES384, _) => ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            _ => Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(Private::Ed25519),
        };
        Ok(Self { algorithm, private: private.map_err(|_| JwtError::Key)? })
    }

    /// A private key in PEM form with the algorithm that Kubernetes uses for its type: RS256, ES256 or ES384.
    pub fn for_service_accounts(pem: &[u8]) -> Result<Self, JwtError> {
        let mut algorithms = [Algorithm::RS256, Algorithm::ES256, Algorithm::ES384].into_iter();
        algorithms.find_map(|algorithm| Self::new(algorithm, pem).ok()).ok_or(JwtError::Key)
    }

    /// The algorithm that this key signs with.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The key that verifies this key's signatures.
    pub fn verifying_key(&self) -> VerifyingKey {
        VerifyingKey(match &self.private {
            Private::Secret(_, secret) => Public::Secret(secret.clone()),
            Private::Rsa(pair, _) => Public::Rsa(pair.public().into()),
            Private::Ecdsa(pair) => Public::Ecdsa(pair.public_key().as_ref().to_vec()),
            Private::Ed25519(pair) => Public::Ed25519(pair.public_key().as_ref().to_vec()),
        })
    }

    /// The last part of a token whose other parts are `signed`.
    pub fn signature(&self, signed: &str) -> Result<String, JwtError> {
        let (message, random) = (signed.as_bytes(), SystemRandom::new());
        Ok(match &self.private {
            Private::Secret(key, _) => BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(key, message)),
            Private::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &random, message, &mut signature).map_err(|_| JwtError::Key)?;
                BASE64_URL_SAFE_NO_PAD.encode(signature)
            }
            Private::Ecdsa(pair) => {
                BASE64_URL_SAFE_NO_PAD.encode(pair.sign(&random, message).map_err(|_| JwtError::Key)?)
            }
            Private::Ed25519(pair) => BASE64_URL_SAFE_NO_PAD.encode(pair.sign(message)),
        })
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("SigningKey").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

impl VerifyingKey {
    /// The first public key, or that of the first certificate, in a PEM text.
    pub fn from_pem(text: &[u8]) -> Result<Self, JwtError> {
        let key = |pem: Pem| match pem.label.as_str() {
            "PUBLIC KEY" => Self::from_spki(&pem.contents).ok(),
            "CERTIFICATE" => Self::from_spki(pem.parse_x509().ok()?.public_key().raw).ok(),
            "RSA PUBLIC KEY" => {
                let (_, key) = x509_parser::public_key::RSAPublicKey::from_der(&pem.contents).ok()?;
                Some(Self::rsa(key.modulus, key.exponent))
            }
            _ => None,
        };
        Pem::iter_from_buffer(text).map_while(Result::ok).find_map(key).ok_or(JwtError::Key)
    }

    /// Reads a SubjectPublicKeyInfo in DER form.
    pub fn from_spki(der: &[u8]) -> Result<Self, JwtError> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der).map_err(|_| JwtError::Key)?;
        if info.algorithm.algorithm == OID_SIG_ED25519 {
            return Ok(Self(Public::Ed25519(info.subject_public_key.data.to_vec())));
        }
        match info.parsed() {
            Ok(PublicKey::RSA(key)) => Ok(Self::rsa(key.modulus, key.exponent)),
            Ok(PublicKey::EC(point)) if matches!(point.data().len(), 65 | 97) => {
                Ok(Self(Public::Ecdsa(point.data().to_vec())))
            }
            _ => Err(JwtError::Key),
        }
    }

    /// Reads an RSA, P-256 or P-384 JSON Web Key (RFC 7517). Symmetric keys are rejected.
    pub fn from_jwk(jwk: &Value) -> Result<Self, JwtError> {
        let number = |name: &str| {
            let text = jwk[name].as_str().ok_or(JwtError::Key)?;
            BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| JwtError::Key)
        };
        match (jwk["kty"].as_str(), jwk["crv"].as_str()) {
            (Some("RSA"), _) => Ok(Self::rsa(&number("n")?, &number("e")?)),
            (Some("EC"), Some("P-256" | "P-384")) => {
                Ok(Self(Public::Ecdsa([vec![4], number("x")?, number("y")?].concat())))
            }
            _ => Err(JwtError::Key),
        }
    }

    /// The key as a JSON Web Key, with the algorithm that Kubernetes uses for it; `None` for a type that it does not
    /// use.
    pub fn for_service_accounts(&self) -> Option<(Algorithm, Value)> {
        let encode = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let (algorithm, mut jwk) = match &self.0 {
            Public::Rsa(key) => {
                (Algorithm::RS256, json!({"kty": "RSA", "n": encode(&key.n), "e": encode(&key.e)}))
            }
            Public::Ecdsa(point) => {
                let (x, y) = point[1..].split_at((point.len() - 1) / 2);
                let (algorithm, curve) =
                    if x.len() == 32 { (Algorithm::ES256, "P-256") } else { (Algorithm::ES384, "P-384") };
                (algorithm, json!({"kty": "EC", "crv": curve, "x": encode(x), "y": encode(y)}))
            }
            Public::Secret(_) | Public::Ed25519(_) => return None,
        };
        jwk["alg"] = algorithm.name().into();
        Some((algorithm, jwk))
    }

    /// Whether the key is of the type that the algorithm needs.
    pub fn fits(&self, algorithm: Algorithm) -> bool {
        match &self.0 {
            Public::Secret(_) => algorithm.is_symmetric(),
            Public::Rsa(_) => rsa_of(algorithm).is_some(),
            Public::Ecdsa(point) => {
                matches!((algorithm, point.len()), (Algorithm::ES256, 65) | (Algorithm::ES384, 97))
            }
            Public::Ed25519(_) => algorithm == Algorithm::EdDSA,
        }
    }

    pub(super) fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let verify = |method: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(method, key).verify(message, signature).is_ok()
        };
        match (&self.0, algorithm) {
            (Public::Secret(secret), _) => hmac_of(algorithm)
                .is_some_and(|hash| hmac::verify(&hmac::Key::new(hash, secret), message, signature).is_ok()),
            (Public::Rsa(key), _) => rsa_of(algorithm)
                .is_some_and(|(_, parameters)| key.verify(parameters, message, signature).is_ok()),
            (Public::Ecdsa(point), Algorithm::ES256) => verify(&signature::ECDSA_P256_SHA256_FIXED, point),
            (Public::Ecdsa(point), Algorithm::ES384) => verify(&signature::ECDSA_P384_SHA384_FIXED, point),
            (Public::Ed25519(key), Algorithm::EdDSA) => verify(&signature::ED25519, key),
            _ => false,
        }
    }

    fn rsa(modulus: &[u8], exponent: &[u8]) -> Self {
        let [n, e] =
            [modulus, exponent].map(|number| number.iter().copied().skip_while(|byte| *byte == 0).collect());
        Self(Public::Rsa(RsaPublicKeyComponents { n, e }))
    }
}

fn hmac_of(algorithm: Algorithm) -> Option<hmac::Algorithm> {
    match algorithm {
        Algorithm::HS256 => Some(hmac::HMAC_SHA256),
        Algorithm::HS384 => Some(hmac::HMAC_SHA384),
        Algorithm::HS512 => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

fn rsa_of(algorithm: Algorithm) -> Option<(&'static dyn RsaEncoding, &'static RsaParameters)> {
    match algorithm {
        Algorithm::RS256 => Some((&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256)),
        Algorithm::RS384 => Some((&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384)),
        Algorithm::RS512 => Some((&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512)),
        Algorithm::PS256 => Some((&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256)),
        Algorithm::PS384 => Some((&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384)),
        Algorithm::PS512 => Some((&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512)),
        _ => None,
    }
}
