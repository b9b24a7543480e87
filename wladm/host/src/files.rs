//! File helpers whose errors name the path. Writes are atomic and durable.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use process::AtomicFile;
use serde::Serialize;

/// Reads a text file, in any encoding that [`input::decode`] knows; the error names it.
pub fn read(path: &Path) -> Result<String> {
    input::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// As [`read`], but a missing file is `None`.
pub fn read_optional(path: &Path) -> Result<Option<String>> {
    if path.try_exists().with_context(|| format!("cannot read {}", path.display()))? {
        read(path).map(Some)
    } else {
        Ok(None)
    }
}

/// Writes a file that only its owner can read. Returns whether the content changed.
pub fn write_secret(path: &Path, content: impl AsRef<[u8]>) -> Result<bool> {
    write(path, content.as_ref(), 0o600, None)
}

/// Writes a file that only the user `owner` can read.
pub(crate) fn write_secret_for(owner: u32, path: &Path, content: impl AsRef<[u8]>) -> Result<bool> {
    write(path, content.as_ref(), 0o400, Some(owner))
}

/// Writes a file that everybody can read. Returns whether the content changed.
pub fn write_public(path: &Path, content: impl AsRef<[u8]>) -> Result<bool> {
    write(path, content.as_ref(), 0o644, None)
}

/// Writes `value` as JSON that everybody can read.
pub fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    write_public(path, serde_json::to_vec_pretty(value)?).map(drop)
}

/// Removes a file. Returns whether it existed.
pub fn remove(path: &Path) -> Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error).with_context(|| format!("cannot remove {}", path.display())),
    }
}

/// Where an absolute path of the host below `root` is for this process.
pub(crate) fn below(root: &Path, path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// The sorted names and paths in a directory; none if it cannot be read.
pub fn entries(directory: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut entries =
        Vec::from_iter(entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())));
    entries.sort();
    entries
}

fn write(path: &Path, content: &[u8], mode: u32, owner: Option<u32>) -> Result<bool> {
    // Components reconnect when a file's timestamp changes.
    if fs::read(path).is_ok_and(|present| present == content) {
        // An earlier release may have left it readable by more users.
        if fs::metadata(path).is_ok_and(|present| present.permissions().mode() & 0o077 & !mode != 0) {
            fs::set_permissions(path, Permissions::from_mode(mode))
                .with_context(|| format!("cannot change the mode of {}", path.display()))?;
        }
        return Ok(false);
    }
    AtomicFile::new(path).mode(mode).owner(owner).create_directories(0o777).concurrent().write(content)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_becomes_secret_loses_its_readers_without_a_change() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("unit");
        assert!(write_public(&path, "text").unwrap() && !write_secret(&path, "text").unwrap());
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
