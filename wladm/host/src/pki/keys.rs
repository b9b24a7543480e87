//! The keys that all control planes share: CAs, the service-account key and encryption keys.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::certificate::Certificate;
use super::encryption::{self, EncryptionKeys};
use super::{Ca, new_key, new_secret, parse_key};
use crate::files;

/// The CA of API servers, kubelets and their clients.
pub const CLUSTER_CA: &str = "ca";
/// The CA of store members and their clients, whose certificates read all state.
pub(crate) const STORE_CA: &str = "store-ca";
/// The CA by which aggregated API servers authenticate the API servers' request headers.
pub(crate) const FRONT_PROXY_CA: &str = "front-proxy-ca";
/// Each is a bundle `NAME.crt` whose first certificate belongs to `NAME.key`.
pub const CAS: [&str; 3] = [CLUSTER_CA, STORE_CA, FRONT_PROXY_CA];
/// The API servers' EncryptionConfiguration.
pub const ENCRYPTION: &str = "encryption.yaml";
/// Encrypts these keys where the cluster stores them. It is never stored in the cluster in the clear.
pub(crate) const SEALING_KEY: &str = "sealing.key";
/// The new sealing key before a rotation's switch.
pub(super) const NEXT_SEALING_KEY: &str = "sealing.next.key";
/// The old sealing key after a rotation's switch.
pub(super) const PREVIOUS_SEALING_KEY: &str = "sealing.previous.key";
/// Holds [`Keys::cluster_id`] from the first rotation of the sealing key on.
pub(super) const CLUSTER_ID: &str = "cluster-id";
/// The new cluster CA as signed by the old one, during a rotation.
pub(crate) const CROSS_CERTIFICATE: &str = "ca.cross.crt";
/// Counts the steps of all rotations, so that older keys never replace newer ones.
pub(crate) const GENERATION: &str = "generation";

/// In the order in which a key passes through them, so that a reader misses none during a step.
const SEALING_KEYS: [&str; 3] = [NEXT_SEALING_KEY, SEALING_KEY, PREVIOUS_SEALING_KEY];
/// The files that agents install and report only from their first rotation on, as earlier releases never do.
const SYMMETRIC: [&str; 2] = [ENCRYPTION, SEALING_KEY];
/// The signing keys and their bundles, in the order of writing. A bundle precedes its key: it has the certificate of the
/// key before as well, so the pair is usable at every moment.
const ROTATED: [&str; 8] = [
    "ca.crt",
    "ca.key",
    "store-ca.crt",
    "store-ca.key",
    "front-proxy-ca.crt",
    "front-proxy-ca.key",
    "sa.pub",
    "sa.key",
];
/// The files that only rotations create. The last proves that all before it were written.
const OPTIONAL: [&str; 9] = [
    "ca.next.key",
    "store-ca.next.key",
    "front-proxy-ca.next.key",
    "sa.next.key",
    CROSS_CERTIFICATE,
    CLUSTER_ID,
    PREVIOUS_SEALING_KEY,
    NEXT_SEALING_KEY,
    GENERATION,
];

/// The contents of the files in a control plane's PKI directory, by name.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    pub files: BTreeMap<String, String>,
}

impl Keys {
    /// Reads the keys in `directory`, after creating any that are missing.
    pub fn create(directory: &Path) -> Result<Self> {
        let is_missing = |name: &str| !directory.join(name).exists();
        for name in CAS.into_iter().filter(|name| is_missing(&format!("{name}.crt"))) {
            let pair = Ca::create(name)?;
            files::write_secret(&directory.join(format!("{name}.key")), pair.private)?;
            files::write_public(&directory.join(format!("{name}.crt")), pair.public)?;
        }
        if is_missing("sa.pub") {
            let key = new_key()?;
            files::write_secret(&directory.join("sa.key"), key.serialize_pem())?;
            files::write_public(&directory.join("sa.pub"), key.public_key_pem())?;
        }
        if is_missing(ENCRYPTION) {
            files::write_secret(&directory.join(ENCRYPTION), EncryptionKeys::create().render())?;
        }
        if is_missing(SEALING_KEY) {
            files::write_secret(&directory.join(SEALING_KEY), new_secret())?;
        }
        Self::read(directory)
    }

    /// Reads the keys in `directory`. Only the files of a rotation may be missing.
    pub(crate) fn read(directory: &Path) -> Result<Self> {
        let mut all = BTreeMap::new();
        for name in ROTATED.into_iter().chain(SYMMETRIC) {
            all.insert(name.to_owned(), files::read(&directory.join(name))?);
        }
        for name in OPTIONAL {
            all.extend(files::read_optional(&directory.join(name))?.map(|text| (name.to_owned(), text)));
        }
        Ok(Self { files: all })
    }

    /// Writes the keys into `directory`. Returns whether a file changed.
    pub fn write(&self, directory: &Path) -> Result<bool> {
        let mut changed = false;
        for name in SYMMETRIC {
            changed |= files::write_secret(&directory.join(name), self.file(name)?)?;
        }
        Ok(self.write_rotated(directory)? | changed)
    }

    /// As [`Keys::write`], but leaves a symmetric key that was never rotated alone.
    pub fn write_rotated(&self, directory: &Path) -> Result<bool> {
        ROTATED.into_iter().chain(SYMMETRIC).try_for_each(|name| self.file(name).map(drop))?;
        let mut changed = false;
        for name in self.synchronized() {
            let path = directory.join(name);
            changed |= match self.files.get(name) {
                None => files::remove(&path)?,
                Some(content) if name.ends_with(".key") || name == ENCRYPTION => {
                    files::write_secret(&path, content)?
                }
                Some(content) => files::write_public(&path, content)?,
            };
        }
        Ok(changed)
    }

    /// The files that agents keep equal to these keys, in the order of writing.
    fn synchronized(&self) -> impl Iterator<Item = &'static str> {
        let encryption = self.file(ENCRYPTION).is_ok_and(encryption::is_rotated).then_some(ENCRYPTION);
        let sealing = self.files.contains_key(CLUSTER_ID).then_some(SEALING_KEY);
        encryption.into_iter().chain(sealing).chain(ROTATED).chain(OPTIONAL)
    }

    /// Identifies the cluster across all rotations: the digest of its first sealing key.
    pub fn cluster_id(&self) -> String {
        let first = || digest(self.file(SEALING_KEY).unwrap_or_default());
        self.files.get(CLUSTER_ID).cloned().unwrap_or_else(first)
    }

    /// The sealing key and, during its rotation, the other one.
    pub fn sealing_keys(&self) -> Vec<String> {
        SEALING_KEYS.iter().filter_map(|name| self.files.get(*name).cloned()).collect()
    }

    /// Reads [`Keys::sealing_keys`] from a directory whose other files may be missing.
    pub fn read_sealing_keys(directory: &Path) -> Result<Vec<String>> {
        SEALING_KEYS
            .iter()
            .filter_map(|name| files::read_optional(&directory.join(name)).transpose())
            .collect()
    }

    /// A copy for the next step of a rotation to change.
    pub(super) fn next_generation(&self) -> Self {
        let mut next = self.clone();
        next.files.insert(GENERATION.to_owned(), format!("{}\n", self.generation() + 1));
        next
    }

    /// The number of rotation steps that these keys have been through.
    pub fn generation(&self) -> u64 {
        self.files.get(GENERATION).and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }

    /// A digest that differs in every state that rotations lead through.
    pub fn digest(&self) -> String {
        let rotated = self.synchronized().filter_map(|name| self.files.get(name));
        digest(&rotated.map(String::as_str).collect::<String>())
    }

    /// What follows an API server's certificate in the TLS handshake. A joining host finds there the CA that its
    /// token pins and, once a new CA signs, a client that has only the old one finds a path to that.
    pub(crate) fn serving_chain(&self) -> Result<String> {
        // By the key that signs: the other files may be a step ahead or behind while a rotation writes them.
        let signing = parse_key(self.file("ca.key")?)?;
        match self.files.get(CROSS_CERTIFICATE) {
            Some(cross) if Certificate::parse_all(cross)?.iter().any(|one| one.is_for(&signing)) => {
                Ok(cross.clone() + self.file("ca.crt")?)
            }
            _ => Ok(self.ca(CLUSTER_CA)?.certificate),
        }
    }

    /// The content of one file.
    pub fn file(&self, name: &str) -> Result<&str> {
        self.files.get(name).map(String::as_str).with_context(|| format!("the cluster's keys lack {name}"))
    }

    /// The signing CA of one of [`CAS`].
    pub fn ca(&self, name: &str) -> Result<Ca> {
        Ca::new(self.file(&format!("{name}.crt"))?, self.file(&format!("{name}.key"))?)
            .with_context(|| format!("cannot use {name}.crt and {name}.key"))
    }
}

/// A truncated SHA-256, in hexadecimal.
pub fn digest(content: &str) -> String {
    crate::text::hex(&Sha256::digest(content)[..16])
}
