//! Signs the non-expiring tokens that are kept in Secrets.

use anyhow::{Context, bail};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use client::Object;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use k8s_openapi::api::core::v1::ServiceAccount;
use rcgen::{KeyPair, PublicKeyData};
use serde_json::json;
use sha2::{Digest, Sha256};

/// The key of `--service-account-private-key-file`.
#[derive(Clone)]
pub(crate) struct Signer {
    key: EncodingKey,
    header: Header,
}

impl std::fmt::Debug for Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signer").field("header", &self.header).finish_non_exhaustive()
    }
}

impl Signer {
    /// Reads a PEM file with a private key.
    pub(crate) fn read(path: &str) -> anyhow::Result<Self> {
        const UNSUPPORTED: &str = "only RSA, P-256 and P-384 keys can sign tokens";
        let pair =
            KeyPair::try_from(&process::tls::private_key(&std::fs::read(path)?)?).context(UNSUPPORTED)?;
        let pem = pair.serialize_pem().into_bytes();
        let (algorithm, key) = match pair.algorithm() {
            it if it == &rcgen::PKCS_RSA_SHA256 => (Algorithm::RS256, EncodingKey::from_rsa_pem(&pem)?),
            it if it == &rcgen::PKCS_ECDSA_P256_SHA256 => (Algorithm::ES256, EncodingKey::from_ec_pem(&pem)?),
            it if it == &rcgen::PKCS_ECDSA_P384_SHA384 => (Algorithm::ES384, EncodingKey::from_ec_pem(&pem)?),
            _ => bail!(UNSUPPORTED),
        };
        let kid = Some(BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(pair.subject_public_key_info())));
        Ok(Self { key, header: Header { kid, typ: None, ..Header::new(algorithm) } })
    }

    /// A token that is valid while the account exists and the named Secret holds it.
    pub(crate) fn token(&self, account: &ServiceAccount, secret: &str) -> Result<String, client::Error> {
        let claims = json!({
            "iss": "kubernetes/serviceaccount",
            "sub": format!("system:serviceaccount:{}:{}", account.namespace(), account.name()),
            "kubernetes.io/serviceaccount/namespace": account.namespace(),
            "kubernetes.io/serviceaccount/secret.name": secret,
            "kubernetes.io/serviceaccount/service-account.name": account.name(),
            "kubernetes.io/serviceaccount/service-account.uid": account.uid(),
        });
        jsonwebtoken::encode(&self.header, &claims, &self.key)
            .map_err(|error| client::Error::Config(format!("cannot sign a token: {error}")))
    }
}
