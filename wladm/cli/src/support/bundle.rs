//! The archive of a support bundle. Every file passes the redactor on its way in.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use tempfile::NamedTempFile;
use wladm_host::redaction::Redactor;

/// A `.tar.gz` that is being written, readable by its owner alone. Dropping it removes the file.
pub(super) struct Bundle {
    pub redactor: Redactor,
    archive: tar::Builder<GzEncoder<NamedTempFile>>,
    /// The archive's top directory.
    name: String,
    missing: Vec<String>,
}

impl Bundle {
    /// Creates a temporary file beside the absolute `path`.
    pub(crate) fn create(path: &Path, name: String, redactor: Redactor) -> Result<Self> {
        ensure!(path.symlink_metadata().is_err(), "it exists: remove it, or choose another name");
        let directory =
            path.parent().filter(|parent| parent.is_dir()).context("its directory does not exist")?;
        let file = NamedTempFile::with_prefix_in(".wladm-support-", directory)?;
        if let Some(user) = wladm_host::sudo::user() {
            // That user is to read and share it. Some filesystems, such as vfat, have no owners.
            let _ = std::os::unix::fs::fchown(&file, Some(user.uid.as_raw()), Some(user.gid.as_raw()));
        }
        // Level 1 expands incompressible data.
        let archive = tar::Builder::new(GzEncoder::new(file, Compression::new(2)));
        Ok(Self { redactor, archive, name, missing: Vec::new() })
    }

    /// Adds a file, or records why it is missing. Fails only if the archive cannot be written.
    pub(crate) fn add(&mut self, file: &str, content: Result<String>) -> Result<()> {
        let Some(text) = self.or_missing(file, content) else { return Ok(()) };
        let (text, mut header) = (self.redactor.redact(&text), tar::Header::new_gnu());
        header.set_size(text.len().try_into()?);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(Timestamp::now().as_second().try_into()?);
        Ok(self.archive.append_data(&mut header, format!("{}/{file}", self.name), text.as_bytes())?)
    }

    /// Returns the value, or records the error as the reason why `item` is missing.
    pub(super) fn or_missing<T>(&mut self, item: &str, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.missing.push(self.redactor.redact(&format!("{item}: {error:#}")))).ok()
    }

    /// Moves the archive to `path`, and returns what is missing from it.
    pub(super) fn finish(mut self, path: &Path) -> Result<Vec<String>> {
        self.add("missing.txt", Ok(self.missing.iter().flat_map(|line| [line, "\n"]).collect()))?;
        self.archive.into_inner()?.finish()?.persist_noclobber(path)?;
        Ok(self.missing)
    }
}
