//! Reads the files of a `staticManifestsDir`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base16ct::HexDisplay;
use sha2::{Digest, Sha256};

/// The size of all manifests of one plugin.
const MAX_BYTES: u64 = 16 << 20;

/// The paths and texts of the YAML and JSON files, in the order of their names. Subdirectories are skipped.
pub(super) fn read(directory: &Path) -> anyhow::Result<Vec<(PathBuf, String)>> {
    let unreadable = |path: &Path| format!("cannot read {}", path.display());
    let entries = fs::read_dir(directory).and_then(|entries| entries.collect::<Result<Vec<_>, _>>());
    let entries = entries.with_context(|| unreadable(directory))?;
    let mut paths: Vec<_> = entries.iter().map(fs::DirEntry::path).filter(|path| is_manifest(path)).collect();
    paths.sort();

    let mut files = Vec::new();
    let mut size = 0;
    for path in paths {
        let metadata = path.metadata().with_context(|| unreadable(&path))?;
        size += metadata.len();
        ensure!(metadata.is_file(), "{} is not a regular file", path.display());
        ensure!(size <= MAX_BYTES, "the manifests in {} exceed {MAX_BYTES} bytes", directory.display());
        let text = input::read(&path).with_context(|| unreadable(&path))?;
        files.push((path, text));
    }
    Ok(files)
}

/// The hash of the texts, by which the manifests of several servers can be compared.
pub(super) fn hash(files: &[(PathBuf, String)]) -> String {
    let mut hash = Sha256::new();
    for (_, text) in files.iter().filter(|(_, text)| !text.is_empty()) {
        hash.update(text);
        hash.update([0_u8]);
    }
    format!("sha256:{:x}", HexDisplay(&hash.finalize()))
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    ["yaml", "yml", "json"].iter().any(|known| extension.eq_ignore_ascii_case(known)) && !path.is_dir()
}
