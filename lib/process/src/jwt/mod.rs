//! Signed JSON Web Tokens in compact form (RFC 7515, RFC 7519), on ring. Callers check the claims.

mod keys;
#[cfg(test)]
mod tests;

use std::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Value, json};
use thiserror::Error;

pub use keys::{SigningKey, VerifyingKey};

/// Why a token or a key cannot be used.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum JwtError {
    /// Not three parts of base64, the first two JSON objects.
    #[error("malformed token")]
    Malformed,
    /// An unknown algorithm, or `none`.
    #[error("unsupported signature algorithm")]
    Algorithm,
    /// The header has `crit`, and no extension is understood.
    #[error("unsupported critical header")]
    Critical,
    /// Unreadable, of an unsupported type, or not of the algorithm's.
    #[error("unusable key")]
    Key,
}

/// A signature algorithm of RFC 7518 or RFC 8037, by its name there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Algorithm {
    HS256,
    HS384,
    HS512,
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    EdDSA,
}

impl Algorithm {
    const ALL: [Self; 12] = {
        use Algorithm::*;
        [HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA]
    };

    /// The name in a token's `alg` header.
    pub fn name(self) -> String {
        format!("{self:?}")
    }

    /// Whether one secret both signs and verifies.
    pub fn is_symmetric(self) -> bool {
        matches!(self, Self::HS256 | Self::HS384 | Self::HS512)
    }
}

impl FromStr for Algorithm {
    type Err = JwtError;

    fn from_str(name: &str) -> Result<Self, JwtError> {
        Self::ALL.into_iter().find(|algorithm| algorithm.name() == name).ok_or(JwtError::Algorithm)
    }
}

/// A parsed token. Nothing in it can be trusted before [`Token::is_signed_by`] says so.
pub struct Token<'a> {
    algorithm: Algorithm,
    key_id: Option<String>,
    claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> Token<'a> {
    /// Parses without verifying.
    pub fn parse(text: &'a str) -> Result<Self, JwtError> {
        let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| JwtError::Malformed);
        let object = |part: &str| {
            serde_json::from_slice(&decode(part)?).ok().filter(Value::is_object).ok_or(JwtError::Malformed)
        };
        let (signed, signature) = text.rsplit_once('.').ok_or(JwtError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(JwtError::Malformed)?;
        let header = object(header)?;
        if header.get("crit").is_some() {
            return Err(JwtError::Critical);
        }
        Ok(Self {
            algorithm: header["alg"].as_str().unwrap_or_default().parse()?,
            key_id: header["kid"].as_str().filter(|id| !id.is_empty()).map(str::to_owned),
            claims: object(claims)?,
            signed,
            signature: decode(signature)?,
        })
    }

    /// The header's `alg`.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The header's `kid`, unless it is empty.
    pub fn key_id(&self) -> Option<&str> {
        self.key_id.as_deref()
    }

    /// The token's claims, a JSON object.
    pub fn claims(&self) -> &Value {
        &self.claims
    }

    /// Whether the key signed it with one of the allowed algorithms. An algorithm for another type of key never verifies.
    pub fn is_signed_by(&self, key: &VerifyingKey, allowed: &[Algorithm]) -> bool {
        allowed.contains(&self.algorithm)
            && key.verifies(self.algorithm, self.signed.as_bytes(), &self.signature)
    }
}

impl SigningKey {
    /// A token with these claims, and with `key_id` as the header's `kid`.
    pub fn token(&self, key_id: Option<&str>, claims: &Value) -> Result<String, JwtError> {
        let mut header = json!({"alg": self.algorithm().name()});
        if let Some(id) = key_id {
            header["kid"] = id.into();
        }
        let signed = [&header, claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        Ok(format!("{signed}.{}", self.signature(&signed)?))
    }
}
