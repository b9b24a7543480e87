//! Versioned JSON documents: a newer one is rejected by name, never reported as damage.

use anyhow::{Context, Result, ensure};
use api::yaml::confidential::from_value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A kind of document and the newest version of it that this release reads.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    /// The format's name in error messages.
    pub name: &'static str,
    /// Written into each document. A document without one has version 1.
    pub version: u64,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: Option<u64>,
    #[serde(flatten)]
    state: T,
}

impl Format {
    /// Parses a document; `origin` says in errors where it came from.
    pub fn decode<T: DeserializeOwned>(self, json: &[u8], origin: &str) -> Result<T> {
        let damaged = || format!("{origin} is damaged");
        let document = serde_json::from_slice(json).with_context(damaged)?;
        let Versioned { version, state } = from_value(&document).with_context(damaged)?;
        let version = version.unwrap_or(1);
        ensure!(
            version <= self.version,
            "{origin}: {} version {version} is newer than this wladm supports (version {}); \
             use the release that wrote it, or a later one",
            self.name,
            self.version
        );
        from_value(&state).with_context(damaged)
    }

    /// Reads a document from a file, if that exists.
    pub fn read<T: DeserializeOwned>(self, path: &std::path::Path) -> Result<Option<T>> {
        let text = crate::files::read_optional(path)?;
        text.map(|text| self.decode(text.as_bytes(), &path.to_string_lossy())).transpose()
    }

    /// Serializes `state`, a struct, with the format's version.
    pub fn encode(self, state: &impl Serialize) -> Result<String> {
        Ok(serde_json::to_string_pretty(&Versioned { version: Some(self.version), state })?)
    }
}
