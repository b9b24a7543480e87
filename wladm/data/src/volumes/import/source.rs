//! What an import reads on the control plane: a directory, or a tar archive.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::volumes::transfer::tree::{self, Digest, Scan};
use crate::volumes::transfer::wire::{CHUNK_BYTES, ChunkWriter};

pub enum Source {
    Directory { path: PathBuf, scan: Scan },
    Tar(Box<dyn Read + Send>),
}

impl Source {
    /// Opens a directory, a file or, for `-`, standard input. Reads a directory whole, and reports its bytes. Blocks.
    pub fn open(path: &Path, progress: &mut dyn FnMut(u64)) -> Result<Self> {
        if path == Path::new("-") {
            return Ok(Self::Tar(Box::new(io::stdin())));
        }
        let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
        if !file.metadata()?.is_dir() {
            return Ok(Self::Tar(Box::new(file)));
        }

        let mut total = 0;
        let scan = Digest::of(path, &mut |bytes| {
            total += bytes;
            progress(total);
            Ok(())
        })?;
        Ok(Self::Directory { path: path.to_owned(), scan })
    }

    pub(super) fn scan(&self) -> Option<&Scan> {
        match self {
            Self::Directory { scan, .. } => Some(scan),
            Self::Tar(_) => None,
        }
    }

    /// Writes a tar stream in chunks, and ends them only if it is whole. What a slow pipe has given is not held back.
    pub(super) fn write(self, out: &mut dyn Write) -> Result<()> {
        let mut chunks = ChunkWriter(out);
        match self {
            Self::Directory { path, .. } => tree::write_archive(&path, &mut chunks)?,
            Self::Tar(input) => {
                let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
                io::copy(&mut input, &mut chunks).context("cannot read the archive")?;
            }
        }
        Ok(chunks.finish()?)
    }
}
