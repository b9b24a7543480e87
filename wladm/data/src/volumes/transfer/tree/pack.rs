//! Writes a tree as its compressed stream.

use std::fs::{File, Metadata};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Result;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use nix::errno::Errno;
use nix::libc::{S_IFDIR, S_IFMT};
use nix::unistd::{Whence, lseek};

use super::super::wire::{CHUNK_BYTES, write_line};
use super::walk::{Visitor, walk};
use super::{BLOCK_BYTES, Record, Stats};

/// Writes the tree at `root`, and counts as changed what was modified after `start`. Sockets are left out.
pub(crate) fn pack(root: &Path, start: Timestamp, out: &mut dyn Write) -> Result<Stats> {
    let mut packer = Packer::new(out);
    let changed = walk(root, start, &mut packer)?;
    Ok(Stats { changed, ..packer.finish()? })
}

pub(super) struct Packer<'a> {
    out: GzEncoder<&'a mut dyn Write>,
    buffer: Vec<u8>,
    stats: Stats,
}

impl<'a> Packer<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Self {
        // Level 1 expands incompressible data.
        let out = GzEncoder::new(out, Compression::new(2));
        Self { out, buffer: vec![0; CHUNK_BYTES], stats: Stats::default() }
    }

    pub(super) fn finish(self) -> Result<Stats> {
        self.out.finish()?;
        Ok(self.stats)
    }
}

impl Visitor for Packer<'_> {
    fn record(&mut self, record: &Record) -> Result<()> {
        if let Record::Inode(inode) = record {
            self.stats.files += 1;
            self.stats.blocks += u64::from(inode.mode & S_IFMT == S_IFDIR);
        }
        write_line(&mut self.out, record)
    }

    fn contents(&mut self, file: &File, metadata: &Metadata) -> Result<u64> {
        read_extents(file, metadata.len(), &mut self.buffer, |offset, data| {
            let length = data.len() as u64;
            self.stats.bytes += length;
            self.stats.blocks += length.div_ceil(BLOCK_BYTES);

            write_line(&mut self.out, &Record::Extent { offset, length })?;
            Ok(self.out.write_all(data)?)
        })
    }
}

/// Passes the first `size` bytes of `file` to `visit`, each piece with its offset, and skips the holes. Returns `size`, or
/// less if the file has shrunk.
pub(super) fn read_extents(
    file: &File,
    size: u64,
    buffer: &mut [u8],
    mut visit: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<u64> {
    let mut offset = seek(file, 0, Whence::SeekData, size)?;
    let mut copied = 0;
    while offset < size {
        let end = seek(file, offset, Whence::SeekHole, size)?.max(offset + 1);
        while offset < end {
            let wanted = (end - offset).min(buffer.len() as u64) as usize;
            let count = file.read_at(&mut buffer[..wanted], offset)?;
            if count == 0 {
                return Ok(offset);
            }
            visit(offset, &buffer[..count])?;
            offset += count as u64;
        }

        copied = offset;
        offset = seek(file, offset, Whence::SeekData, size)?;
    }
    Ok(file.metadata()?.len().clamp(copied, size))
}

/// The start of the next data or hole from `offset` on, or `limit` if none comes before that.
pub(super) fn seek(file: &File, offset: u64, whence: Whence, limit: u64) -> Result<u64> {
    match lseek(file, offset.try_into()?, whence) {
        Err(Errno::ENXIO) => Ok(limit),
        found => Ok(limit.min(found?.try_into()?)),
    }
}
