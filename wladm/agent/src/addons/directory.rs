//! Lists a directory of add-ons, and detects its changes without reading the files.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sha2::{Digest, Sha256};
use wladm_host::text::hex;

/// The name of the directory itself in a listing or a status.
pub(crate) const ROOT: &str = ".";
const MAX_ENTRIES: usize = 5000;
/// Also ends a loop of symbolic links.
const MAX_DEPTH: usize = 12;
/// How long files must stay the same before they are read.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The files below a directory, except hidden ones. Symbolic links are followed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    root: PathBuf,
    pub is_missing: bool,
    /// By relative path: a stamp that changes with the file, or why it cannot be read.
    pub files: BTreeMap<String, Result<String, String>>,
}

impl Listing {
    /// Lists a directory, or a single file.
    pub fn of(path: &Path) -> Self {
        let (root, name) = match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) if path.is_file() => (parent, Path::new(name)),
            _ => (path, Path::new("")),
        };
        let is_missing = path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let mut listing = Self { root: root.to_owned(), is_missing, files: BTreeMap::new() };
        if !is_missing && let Err(error) = listing.visit(name, &mut 0) {
            listing.files = [(ROOT.to_owned(), Err(error.to_string()))].into();
        }
        listing
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Changes when any file does.
    pub(crate) fn fingerprint(&self) -> String {
        digest(serde_json::json!([self.is_missing, self.files]).to_string())
    }

    /// Whether the directory is still as listed.
    pub(crate) fn is_current(&self) -> bool {
        Self::of(&self.root) == *self
    }

    /// Waits a moment, and returns whether nothing was being written.
    pub(crate) async fn is_settled(&self) -> bool {
        tokio::time::sleep(SETTLE_TIME).await;
        self.is_current()
    }

    fn visit(&mut self, name: &Path, entries: &mut usize) -> io::Result<()> {
        let path = self.root.join(name);
        let found = path.metadata()?;
        if found.is_file() {
            let stamp = format!("{}-{}-{}.{}", found.ino(), found.len(), found.ctime(), found.ctime_nsec());
            self.files.insert(name.display().to_string(), Ok(stamp));
            return Ok(());
        }
        if !found.is_dir() {
            return Err(io::Error::other("not a regular file"));
        }
        if name.components().count() > MAX_DEPTH {
            return Err(io::Error::other(format!("more than {MAX_DEPTH} levels of directories")));
        }
        for entry in path.read_dir()? {
            let own = entry?.file_name();
            let child = name.join(&own);
            *entries += 1;
            if !own.as_encoded_bytes().starts_with(b".")
                && let Err(error) = self.visit(&child, entries)
            {
                self.files.insert(child.display().to_string(), Err(error.to_string()));
            }
            if *entries > MAX_ENTRIES {
                return Err(io::Error::other(format!("more than {MAX_ENTRIES} files")));
            }
        }
        Ok(())
    }
}

/// Half of a SHA-256, which fits a label's value.
pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> String {
    hex(&Sha256::digest(bytes)[..16])
}
