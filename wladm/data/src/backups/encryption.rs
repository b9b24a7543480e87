//! Encrypts whole archives in the age format (age-encryption.org/v1).

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, Write};
use std::path::PathBuf;

use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use anyhow::{Context, Result, bail, ensure};
use wladm_host::config::{BackupConfig, read_text};

const MAGIC: &[u8] = b"age-encryption.org/";

/// The private keys that may decrypt an archive.
#[derive(Default)]
pub(crate) struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

/// The decrypted bytes of an archive.
pub(crate) trait Plaintext: Read + Seek {}

impl<T: Read + Seek> Plaintext for T {}

impl Identities {
    /// Reads files that `age-keygen` wrote.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self> {
        let mut all = Vec::new();
        for path in paths {
            ensure!(
                !path.to_string_lossy().starts_with("AGE-SECRET-KEY-"),
                "--identity takes the path of a file, not the key itself"
            );
            let text = read_text(path)?;
            let text = Vec::from_iter(text.lines().map(str::trim)).join("\n");
            let invalid = || format!("{} is not a private key file of `age-keygen`", path.display());
            let found =
                IdentityFile::from_buffer(text.as_bytes()).with_context(invalid)?.into_identities()?;
            ensure!(!found.is_empty(), invalid());
            all.extend(found);
        }
        Ok(Self(all))
    }

    /// Reads `file` from its start, and decrypts it if it is encrypted.
    pub(crate) fn open<'a>(&self, mut file: &'a File) -> Result<Box<dyn Plaintext + 'a>> {
        file.rewind()?;
        let mut reader = BufReader::new(file);
        if !reader.fill_buf()?.starts_with(MAGIC) {
            return Ok(Box::new(reader));
        }
        ensure!(!self.0.is_empty(), "it is encrypted: give a recipient's private key with --identity FILE");
        let identities = self.0.iter().map(|one| &**one as &dyn Identity);
        match Decryptor::new_buffered(reader).and_then(|decryptor| decryptor.decrypt(identities)) {
            Ok(plaintext) => Ok(Box::new(plaintext)),
            Err(DecryptError::NoMatchingKeys) => bail!("it is not encrypted to any key of --identity"),
            Err(error) => bail!("the archive's age header is damaged: {error}"),
        }
    }
}

/// Writes what `fill` supplies, encrypted if `config` has recipients. Returns a key that reads it back: the host has no
/// recipient's private key, so each archive gets one more recipient, whose key is never stored.
pub(crate) fn write(
    mut out: impl Write,
    config: &BackupConfig,
    fill: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<Identities> {
    let recipients = config.parse_recipients()?;
    if recipients.is_empty() {
        return fill(&mut out).map(|()| Identities::default());
    }
    let (recipient, identity) = ephemeral_key(config.is_post_quantum());
    let recipients = recipients.iter().chain([&recipient]).map(|one| &**one);
    let mut encrypted = Encryptor::with_recipients(recipients)?.wrap_output(out)?;
    fill(&mut encrypted)?;
    encrypted.finish()?;
    Ok(Identities(vec![identity]))
}

#[allow(deprecated, reason = "age does not mix X25519 recipients with post-quantum ones")]
fn ephemeral_key(is_post_quantum: bool) -> (Box<dyn Recipient>, Box<dyn Identity + Send + Sync>) {
    if is_post_quantum {
        let identity = age::pq::Identity::generate();
        (Box::new(identity.to_public()), Box::new(identity))
    } else {
        let identity = age::x25519::Identity::generate();
        (Box::new(identity.to_public()), Box::new(identity))
    }
}
