//! The keys that all control planes share: CAs, the service-account key and encryption keys.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::{Ca, new_key};
use crate::files;

/// For everybody who talks to API servers and kubelets.
pub(crate) const CLUSTER_CA: &str = "ca";
/// For the store's members and API servers alone: its certificates read all state.
pub(crate) const STORE_CA: &str = "store-ca";
/// For API servers when they name the client to an aggregated server.
pub(crate) const FRONT_PROXY_CA: &str = "front-proxy-ca";
/// Each is a bundle `NAME.crt` whose first certificate belongs to `NAME.key`.
pub(crate) const CAS: [&str; 3] = [CLUSTER_CA, STORE_CA, FRONT_PROXY_CA];
/// The API servers' EncryptionConfiguration.
pub(crate) const ENCRYPTION: &str = "encryption.yaml";
/// Encrypts these keys where the cluster stores them. It is never stored in the cluster in the clear.
pub(crate) const SEALING_KEY: &str = "sealing.key";

/// Each private file comes before the public one that proves both were written.
const FILES: [&str; 10] = [
    "ca.key",
    "ca.crt",
    "store-ca.key",
    "store-ca.crt",
    "front-proxy-ca.key",
    "front-proxy-ca.crt",
    "sa.key",
    "sa.pub",
    ENCRYPTION,
    SEALING_KEY,
];

/// The contents of the files in a control plane's PKI directory, by name.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Keys {
    pub files: BTreeMap<String, String>,
}

impl Keys {
    /// Those in `directory`, after creating any that are missing.
    pub(crate) fn create(directory: &Path) -> Result<Self> {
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
        let secret = || STANDARD.encode(rand::random::<[u8; 32]>());
        if is_missing(ENCRYPTION) {
            files::write_secret(&directory.join(ENCRYPTION), encryption_config(&secret()))?;
        }
        if is_missing(SEALING_KEY) {
            files::write_secret(&directory.join(SEALING_KEY), secret())?;
        }
        Self::read(directory)
    }

    /// Those in `directory`; all must be there.
    pub(crate) fn read(directory: &Path) -> Result<Self> {
        let read = |name: &&str| Ok(((*name).to_owned(), files::read(&directory.join(name))?));
        Ok(Self { files: FILES.iter().map(read).collect::<Result<_>>()? })
    }

    /// Puts them into `directory`. Returns whether a file changed.
    pub(crate) fn write(&self, directory: &Path) -> Result<bool> {
        let mut changed = false;
        for name in FILES {
            let (path, content) = (directory.join(name), self.file(name)?);
            changed |= if name.ends_with(".crt") || name.ends_with(".pub") {
                files::write_public(&path, content)?
            } else {
                files::write_secret(&path, content)?
            };
        }
        Ok(changed)
    }

    /// The content of one file.
    pub(crate) fn file(&self, name: &str) -> Result<&str> {
        self.files.get(name).map(String::as_str).with_context(|| format!("the cluster's keys lack {name}"))
    }

    /// The signing CA of one of [`CAS`].
    pub(crate) fn ca(&self, name: &str) -> Result<Ca> {
        Ca::new(self.file(&format!("{name}.crt"))?, self.file(&format!("{name}.key"))?)
            .with_context(|| format!("cannot use {name}.crt and {name}.key"))
    }
}

/// Secretbox has a 192-bit nonce, so unlike AES-GCM its key does not wear out with use.
fn encryption_config(secret: &str) -> String {
    format!(
        "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - secretbox: {{keys: [{{name: key1, secret: \"{secret}\"}}]}}
"
    )
}
