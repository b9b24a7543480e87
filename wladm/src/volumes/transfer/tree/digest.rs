//! A checksum of a tree's files that does not depend on their order, so that a tar stream can be compared with a disk.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use flate2::CrcReader;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{BLOCK_BYTES, MAX_DEPTH, Stats};

/// Covers the path, type, mode, owner and contents of everything but directories and sockets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    sum: u64,
    pub files: u64,
    /// With the holes of sparse files.
    pub bytes: u64,
}

/// What a digest covers of one file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Summary {
    /// As `st_mode`.
    pub mode: u32,
    pub owner: (u32, u32),
    /// The length and the CRC-32 of a regular file, or of a link's target.
    pub contents: (u64, u32),
}

impl Digest {
    /// Reads the tree at `root`, and reports the bytes so far to `progress`. Fails at a device.
    pub(crate) fn of(root: &Path, progress: &mut dyn FnMut(u64)) -> Result<(Self, Stats)> {
        let mut walk = Walk { root, digest: Self::default(), stats: Stats::default(), progress };
        walk.directory(Path::new(""), 0)?;
        Ok((walk.digest, walk.stats))
    }

    pub(super) fn add(&mut self, relative: &Path, Summary { mode, owner, contents }: Summary) {
        let hash = Sha256::new()
            .chain_update(format!("{mode} {owner:?} {contents:?} "))
            .chain_update(relative.as_os_str().as_bytes())
            .finalize();
        let number = hash.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte));

        self.sum = self.sum.wrapping_add(number);
        self.files += 1;
        self.bytes += contents.0;
    }
}

impl Summary {
    pub(super) fn read(path: &Path, metadata: &Metadata) -> Result<Self> {
        let contents = if metadata.is_file() {
            checksum(File::open(path)?)?
        } else if metadata.is_symlink() {
            checksum(path.read_link()?.as_os_str().as_bytes())?
        } else {
            ensure!(metadata.file_type().is_fifo(), "it is a device");
            (0, 0)
        };
        Ok(Self { mode: metadata.mode(), owner: (metadata.uid(), metadata.gid()), contents })
    }
}

pub(super) fn checksum(input: impl Read) -> io::Result<(u64, u32)> {
    let mut input = CrcReader::new(input);
    let length = io::copy(&mut input, &mut io::sink())?;
    Ok((length, input.crc().sum()))
}

struct Walk<'a> {
    root: &'a Path,
    digest: Digest,
    stats: Stats,
    progress: &'a mut dyn FnMut(u64),
}

impl Walk<'_> {
    fn directory(&mut self, relative: &Path, depth: usize) -> Result<()> {
        let directory = self.root.join(relative);
        ensure!(depth <= MAX_DEPTH, "{} is more than {MAX_DEPTH} levels deep", directory.display());
        self.stats.files += 1;

        for entry in
            fs::read_dir(&directory).with_context(|| format!("cannot read {}", directory.display()))?
        {
            let entry = entry?;
            let path = entry.path();
            let context = || format!("cannot read {}", path.display());
            let metadata = entry.metadata().with_context(context)?;

            if metadata.is_dir() {
                self.directory(&relative.join(entry.file_name()), depth + 1)?;
            } else if !metadata.file_type().is_socket() {
                let summary = Summary::read(&path, &metadata).with_context(context)?;
                self.digest.add(&relative.join(entry.file_name()), summary);
                self.stats.files += 1;
                // A file with several names takes its space once.
                self.stats.blocks +=
                    metadata.len().min(metadata.blocks() * 512) / metadata.nlink().max(1) / BLOCK_BYTES;
                (self.progress)(self.digest.bytes);
            }
        }
        Ok(())
    }
}
