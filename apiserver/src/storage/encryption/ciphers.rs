//! The ciphers of encryption at rest, in upstream's layout: the nonce, then the ciphertext.

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, BlockModeEncrypt, KeyIvInit};
use aes::{Aes128, Aes192, Aes256};
use aes_gcm::AesGcm;
use aes_gcm::aead::consts::U12;
use aes_gcm::aead::{AeadInOut, KeyInit, Nonce};
use crypto_secretbox::aead::Aead as _;
use crypto_secretbox::{KeyInit as _, XSalsa20Poly1305};
use rand::Rng;

/// Encrypts and decrypts values. `storage_key` is authenticated as associated data by ciphers that support it.
pub(super) trait Cipher: Send + Sync {
    fn encrypt(&self, text: &[u8], storage_key: &[u8]) -> Option<Vec<u8>>;
    /// Decrypts a value. `None` if the key is wrong or the value is damaged.
    fn decrypt(&self, encrypted: &[u8], storage_key: &[u8]) -> Option<Vec<u8>>;
}

/// The cipher of a provider, as `aesgcm`, with a key; `None` if the key has a wrong length.
pub(super) fn of(provider: &str, key: &[u8]) -> Option<Box<dyn Cipher>> {
    fn gcm<C>(key: &[u8]) -> Option<Box<dyn Cipher>>
    where
        C: KeyInit + AeadInOut + Send + Sync + 'static,
    {
        Some(Box::new(Gcm(C::new_from_slice(key).ok()?)))
    }
    Some(match (provider, key.len()) {
        ("aesgcm", 16) => gcm::<AesGcm<Aes128, U12>>(key)?,
        ("aesgcm", 24) => gcm::<AesGcm<Aes192, U12>>(key)?,
        ("aesgcm", 32) => gcm::<AesGcm<Aes256, U12>>(key)?,
        ("aescbc", 16 | 24 | 32) => Box::new(AesCbc(key.to_vec())),
        ("secretbox", 32) => Box::new(Secretbox(XSalsa20Poly1305::new_from_slice(key).ok()?)),
        _ => return None,
    })
}

/// AES-GCM, which authenticates the storage key.
struct Gcm<C>(C);

impl<C: AeadInOut + Send + Sync> Cipher for Gcm<C> {
    fn encrypt(&self, text: &[u8], storage_key: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = Nonce::<C>::default();
        rand::rng().fill_bytes(&mut nonce);
        let mut buffer = text.to_vec();
        self.0.encrypt_in_place(&nonce, storage_key, &mut buffer).ok()?;
        Some([&nonce[..], &buffer[..]].concat())
    }

    fn decrypt(&self, encrypted: &[u8], storage_key: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = encrypted.split_at_checked(Nonce::<C>::default().len())?;
        let mut buffer = encrypted.to_vec();
        self.0.decrypt_in_place(nonce.try_into().ok()?, storage_key, &mut buffer).ok()?;
        Some(buffer)
    }
}

/// NaCl's secretbox, which has no associated data.
struct Secretbox(XSalsa20Poly1305);

impl Cipher for Secretbox {
    fn encrypt(&self, text: &[u8], _: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = [0; XSalsa20Poly1305::NONCE_SIZE];
        rand::rng().fill_bytes(&mut nonce);
        let encrypted = self.0.encrypt(&nonce.into(), text).ok()?;
        Some([&nonce[..], &encrypted[..]].concat())
    }

    fn decrypt(&self, encrypted: &[u8], _: &[u8]) -> Option<Vec<u8>> {
        let (nonce, encrypted) = encrypted.split_first_chunk::<{ XSalsa20Poly1305::NONCE_SIZE }>()?;
        self.0.decrypt(nonce.into(), encrypted).ok()
    }
}

/// AES-CBC, which is not authenticated. Supported for stores that have such values.
struct AesCbc(Vec<u8>);

const BLOCK: usize = 16;

impl Cipher for AesCbc {
    fn encrypt(&self, text: &[u8], _: &[u8]) -> Option<Vec<u8>> {
        fn run<C: KeyIvInit + BlockModeEncrypt>(key: &[u8], iv: &[u8], text: &[u8]) -> Option<Vec<u8>> {
            Some(C::new_from_slices(key, iv).ok()?.encrypt_padded_vec::<Pkcs7>(text))
        }
        let mut iv = [0; BLOCK];
        rand::rng().fill_bytes(&mut iv);
        let encrypted = match self.0.len() {
            16 => run::<cbc::Encryptor<Aes128>>(&self.0, &iv, text),
            24 => run::<cbc::Encryptor<Aes192>>(&self.0, &iv, text),
            _ => run::<cbc::Encryptor<Aes256>>(&self.0, &iv, text),
        };
        Some([&iv[..], &encrypted?[..]].concat())
    }

    fn decrypt(&self, encrypted: &[u8], _: &[u8]) -> Option<Vec<u8>> {
        fn run<C: KeyIvInit + BlockModeDecrypt>(key: &[u8], iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
            C::new_from_slices(key, iv).ok()?.decrypt_padded_vec::<Pkcs7>(encrypted).ok()
        }
        let (iv, encrypted) = encrypted.split_at_checked(BLOCK)?;
        match self.0.len() {
            16 => run::<cbc::Decryptor<Aes128>>(&self.0, iv, encrypted),
            24 => run::<cbc::Decryptor<Aes192>>(&self.0, iv, encrypted),
            _ => run::<cbc::Decryptor<Aes256>>(&self.0, iv, encrypted),
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    /// A round trip would not notice a library that changes the layout of stored values.
    #[test]
    fn values_that_openssl_and_libsodium_encrypted_are_read() {
        for (provider, stored) in [
            ("aesgcm", "AAECAwQFBgcICQoLaO2IGXMprSwPxuXTiDQ5/lKmKC3GS1ztiWo="),
            ("aescbc", "AAECAwQFBgcICQoLDA0OD6IokcB+Cc1a8s4eyS6Rxuk="),
            ("secretbox", "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXKHS8zjuSdu+S2oEvGvs+GOpyiCblVRagneQ="),
        ] {
            let cipher = super::of(provider, &[7; 32]).unwrap();
            let text = cipher.decrypt(&STANDARD.decode(stored).unwrap(), b"/registry/secrets/a/b");
            assert_eq!(text.as_deref(), Some(&b"plain text"[..]), "{provider}");
        }
    }
}
