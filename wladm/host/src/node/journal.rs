//! Journals: files that a command writes before a change, so that an interrupted run can resume.

use anyhow::Result;

use super::host::Host;
use crate::files;
use crate::format::Format;

pub trait JournalFile: serde::Serialize + serde::de::DeserializeOwned {
    const PATH: &str;
    const FORMAT: Format;
    const IS_SECRET: bool;

    fn find(host: &Host) -> Result<Option<Self>> {
        Self::FORMAT.read(&host.path(Self::PATH))
    }

    /// Writes the journal atomically and durably.
    fn save(&self, host: &Host) -> Result<()> {
        let write = if Self::IS_SECRET { files::write_secret } else { files::write_public };
        write(&host.path(Self::PATH), Self::FORMAT.encode(self)?).map(drop)
    }

    /// Marks the change as complete.
    fn close(host: &Host) -> Result<()> {
        files::remove(&host.path(Self::PATH)).map(drop)
    }
}
