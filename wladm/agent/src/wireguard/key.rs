//! A host's WireGuard key, and the proof that it has it. Keys are in base64, as `wg` prints them.

use std::path::Path;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use ring::hmac;
use wladm_host::files;
use x25519_dalek::{PublicKey, StaticSecret};

pub(super) struct PrivateKey(StaticSecret);

impl PrivateKey {
    pub(super) fn generate() -> Self {
        Self(rand::random::<[u8; 32]>().into())
    }

    pub(super) fn load_or_create(path: &Path) -> Result<Self> {
        let Some(text) = files::read_optional(path)? else {
            let key = Self::generate();
            files::write_secret(path, BASE64_STANDARD.encode(key.0.as_bytes()) + "\n")?;
            return Ok(key);
        };
        let bytes = decode(text.trim()).with_context(|| {
            format!("{} is not a WireGuard key: delete it to get a new one", path.display())
        })?;
        Ok(Self(bytes.into()))
    }

    pub(super) fn public(&self) -> String {
        BASE64_STANDARD.encode(PublicKey::from(&self.0))
    }

    /// Proves to the holder of the public key `verifier` that `node` has this key. X25519 keys cannot sign, so the
    /// proof is a MAC under the shared secret of the two.
    pub(super) fn prove(&self, node: &str, verifier: &str) -> Option<String> {
        Some(BASE64_STANDARD.encode(hmac::sign(&self.shared(verifier)?, &statement(node, &self.public()))))
    }

    /// Whether one of `proofs` shows this key's holder that `node` has the private key of `public`.
    pub(super) fn verifies(&self, node: &str, public: &str, proofs: &[String]) -> bool {
        let Some(shared) = self.shared(public) else { return false };
        let mut tags = proofs.iter().filter_map(|proof| decode(proof));
        tags.any(|tag| hmac::verify(&shared, &statement(node, public), &tag).is_ok())
    }

    /// `None` for a point of low order, whose shared secret everybody knows.
    fn shared(&self, public: &str) -> Option<hmac::Key> {
        let secret = self.0.diffie_hellman(&decode(public)?.into());
        secret.was_contributory().then(|| hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()))
    }
}

fn statement(node: &str, public: &str) -> Vec<u8> {
    format!("windlass wireguard key 1\n{node}\n{public}").into()
}

fn decode(text: &str) -> Option<[u8; 32]> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok()
}
