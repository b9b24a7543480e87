//! Generates RSA keys. ring signs with them, but generates none.

use anyhow::Result;
use rcgen::KeyPair;
use rsa::PrivateKey;
use rsa::pkcs8::EncodePrivateKey;

/// The size of kubeadm's keys.
const KEY_BITS: usize = 2048;

/// Generates a key. Blocks, for a time that depends on chance.
pub(crate) fn new_key() -> Result<KeyPair> {
    Ok(KeyPair::try_from(PrivateKey::new(&mut getrandom::SysRng, KEY_BITS)?.to_pkcs8_der()?.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openssl_finds_a_key_valid() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, new_key().unwrap().serialize_pem()).unwrap();
        let arguments = ["rsa", "-check", "-text", "-noout", "-in", file.path().to_str().unwrap()];
        let report = crate::command::run("openssl", &arguments).unwrap();
        assert!(report.contains("(2048 bit, 2 primes)") && report.contains("RSA key ok"), "{report}");
    }
}
