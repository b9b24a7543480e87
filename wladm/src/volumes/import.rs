//! Sends a directory or a tar stream to a node, whose agent reads it back before it becomes a volume's data.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::demand::Demand;
use super::model::Volume;
use super::objects::current_claim;
use super::transfer::tree::{self, Digest, Stats};
use super::transfer::{Request, Transfers};

/// A stream may be compressed, so its files are taken to be this many times as large.
const TAR_COMPRESSION: u64 = 10;

pub(crate) enum Source {
    Directory { path: PathBuf, digest: Digest, stats: Stats },
    Tar(Box<dyn Read + Send>),
}

/// How the chunks of an import are to be read.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Format {
    /// A tree as in a backup, whose source had this digest.
    Tree(Digest),
    Tar,
}

impl Source {
    /// Opens a directory, a file or, for `-`, standard input. Reads a directory whole, and reports its bytes. Blocks.
    pub(crate) fn open(path: &Path, progress: &mut dyn FnMut(u64)) -> Result<Self> {
        if path == Path::new("-") {
            return Ok(Self::Tar(Box::new(io::stdin())));
        }
        let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
        if !file.metadata()?.is_dir() {
            return Ok(Self::Tar(Box::new(file)));
        }

        let (digest, stats) = Digest::of(path, progress)?;
        Ok(Self::Directory { path: path.to_owned(), digest, stats })
    }

    /// Returns once the data is durable at the volume's path. Only with `is_empty` is a directory there replaced. Blocks.
    pub(crate) fn send(
        self,
        transfers: &Transfers,
        volume: &Volume,
        is_empty: bool,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Digest> {
        let node = volume.node().context("it is not a local volume of a built-in class")?;
        let (format, stats) = match &self {
            Self::Directory { digest, stats, .. } => (Format::Tree(*digest), *stats),
            Self::Tar(_) => (Format::Tar, Stats::default()),
        };
        let claim = transfers.runtime.block_on(current_claim(&transfers.client, volume))?;
        let demand = Demand { stats, size: volume.enforced_size(&claim) };

        let request = Request::Import { volume: volume.clone(), overwrite: is_empty, demand, format };
        let upload =
            transfers.offer(node, &request).with_context(|| format!("{node} does not take the data"))?;

        upload.with_context(|| format!("{node} has data for it"))?.send(|out| {
            let mut counted = Counted { out, bytes: 0, progress };
            match self {
                Self::Directory { path, .. } => tree::pack(&path, Timestamp::now(), &mut counted),
                Self::Tar(mut input) => {
                    let bytes = io::copy(&mut input, &mut counted)?.saturating_mul(TAR_COMPRESSION);
                    Ok(Stats { bytes, ..Stats::default() })
                }
            }
        })
    }
}

impl Format {
    /// Creates the tree in `staging`, and compares what the disk then has with the source. Returns its root.
    pub(super) fn unpack(
        self,
        input: &mut dyn Read,
        staging: &Path,
        size: Option<u64>,
    ) -> Result<(PathBuf, Digest)> {
        let (root, expected) = match self {
            Self::Tree(digest) => (tree::unpack(input, staging)?, digest),
            Self::Tar => tree::untar(input, staging)?,
        };

        let (found, stats) = Digest::of(&root, &mut drop)?;
        ensure!(found == expected, "the copy differs from its source: stop whatever writes to the source");
        Demand { stats, size }.ensure_fits()?;
        Ok((root, found))
    }
}

struct Counted<'a> {
    out: &'a mut dyn Write,
    bytes: u64,
    progress: &'a mut dyn FnMut(u64),
}

impl Write for Counted<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let count = self.out.write(data)?;
        self.bytes += count as u64;
        (self.progress)(self.bytes);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_changes_during_its_import_is_rejected() {
        let source = tempfile::tempdir().unwrap();
        std::fs::write(source.path().join("db"), "old").unwrap();
        let (digest, _) = Digest::of(source.path(), &mut drop).unwrap();
        let import = || {
            let mut data = Vec::new();
            tree::pack(source.path(), Timestamp::now(), &mut data).unwrap();
            Format::Tree(digest).unpack(&mut &data[..], tempfile::tempdir().unwrap().path(), None)
        };

        assert_eq!(import().unwrap().1, digest);
        std::fs::write(source.path().join("db"), "new").unwrap();
        assert!(import().unwrap_err().to_string().contains("differs from its source"));
    }
}
