//! Authenticated encryption under a random secret: a nonce, then ChaCha20-Poly1305.

use anyhow::{Context, Result, anyhow};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest, Sha256};

/// Encrypts `plain`. `secret` must be random with at least 128 bits: it is hashed, not stretched.
pub(crate) fn seal(secret: &str, plain: &[u8]) -> Result<Vec<u8>> {
    let (nonce, mut sealed) = (rand::random::<[u8; NONCE_LEN]>(), plain.to_vec());
    key(secret)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
        .map_err(|_| anyhow!("too much to encrypt"))?;
    Ok([&nonce[..], &sealed].concat())
}

/// Decrypts and authenticates what [`seal`] returned.
pub(crate) fn open(secret: &str, sealed: &[u8]) -> Result<Vec<u8>> {
    let (nonce, rest) = sealed.split_first_chunk().context("the encrypted data is truncated")?;
    let mut rest = rest.to_vec();
    let plain = key(secret)?.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut rest);
    Ok(plain.map_err(|_| anyhow!("the key is wrong, or the encrypted data is damaged"))?.to_vec())
}

fn key(secret: &str) -> Result<LessSafeKey> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, &Sha256::digest(secret));
    Ok(LessSafeKey::new(key.map_err(|_| anyhow!("the key has the wrong length"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_opens_undamaged_data() {
        let mut sealed = seal("secret", b"CA key").unwrap();
        assert_eq!(open("secret", &sealed).unwrap(), b"CA key");
        assert!(open("other", &sealed).is_err() && open("secret", &sealed[..5]).is_err());
        sealed[NONCE_LEN] ^= 1;
        assert!(open("secret", &sealed).is_err());
    }
}
