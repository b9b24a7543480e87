//! Reads a tree that a pod may be changing. Each inode is opened with `O_PATH | O_NOFOLLOW` before it is examined, so
//! the pod cannot swap in a link to the host's files, or a FIFO that blocks.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{ErrorKind, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, readlinkat};
use nix::libc;
use nix::sys::stat::Mode;
use nix::unistd::{Whence, lseek};

use super::super::wire::{CHUNK_BYTES, write_line};
use super::{BLOCK_BYTES, Inode, MAX_DEPTH, Record, Stats, pinned, xattr};

const MAX_HARD_LINKED_FILES: usize = 1_000_000;
/// File timestamps come from a clock that lags by up to one timer tick.
pub(crate) const TIMESTAMP_LAG: SignedDuration = SignedDuration::from_millis(10);

/// Writes the tree at `root`, and counts as changed what was modified after `start`. Sockets are left out.
pub(crate) fn pack(root: &Path, start: Timestamp, out: &mut dyn Write) -> Result<Stats> {
    let handle = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(root);
    let handle = handle.with_context(|| format!("cannot read {}", root.display()))?;
    let start = start - TIMESTAMP_LAG;
    let mut packer = Packer {
        // Level 1 expands incompressible data.
        out: GzEncoder::new(out, Compression::new(2)),
        start: (start.as_second(), start.subsec_nanosecond().into()),
        device: handle.metadata()?.dev(),
        path: root.to_owned(),
        links: HashMap::new(),
        buffer: vec![0; CHUNK_BYTES],
        stats: Stats::default(),
    };
    packer
        .inode(&handle, OsStr::new(""), 0)
        .with_context(|| format!("cannot copy {}", packer.path.display()))?;
    packer.out.finish()?;
    Ok(packer.stats)
}

struct Packer<'a> {
    out: GzEncoder<&'a mut dyn Write>,
    start: (i64, i64),
    device: u64,
    /// The current file, for errors.
    path: PathBuf,
    /// By inode number and birth time, as a deleted file's number is reused.
    links: HashMap<(u64, Option<SystemTime>), usize>,
    buffer: Vec<u8>,
    stats: Stats,
}

impl Packer<'_> {
    fn inode(&mut self, handle: &File, name: &OsStr, depth: usize) -> Result<()> {
        let (metadata, name) = (handle.metadata()?, ByteString(name.as_bytes().to_vec()));
        ensure!(depth <= MAX_DEPTH, "it is more than {MAX_DEPTH} levels deep");
        ensure!(!metadata.is_dir() || metadata.dev() == self.device, "another filesystem is mounted there");
        if metadata.file_type().is_socket() {
            return Ok(());
        }
        let mut inode = describe(name, &metadata);
        if metadata.nlink() > 1 && !metadata.is_dir() {
            let next = self.links.len();
            ensure!(next < MAX_HARD_LINKED_FILES, "more than {MAX_HARD_LINKED_FILES} files have hard links");
            let link = *self.links.entry((metadata.ino(), metadata.created().ok())).or_insert(next);
            if link != next {
                return write_line(&mut self.out, &Record::HardLink { name: inode.name, link });
            }
            inode.link = Some(link);
        }
        let file =
            (metadata.is_dir() || metadata.is_file()).then(|| File::open(pinned(handle))).transpose()?;
        if let Some(file) = &file {
            inode.xattrs = xattr::read_all(file)?;
        } else if metadata.is_symlink() {
            inode.target = ByteString(readlinkat(handle, "")?.into_vec());
        }
        write_line(&mut self.out, &Record::Inode(inode))?;
        let size = match file {
            Some(file) if metadata.is_file() => self.extents(&file, metadata.len())?,
            Some(directory) => self.entries(&directory, depth).map(|()| 0)?,
            None => 0,
        };
        let after = handle.metadata()?;
        self.stats.files += 1;
        self.stats.blocks += u64::from(metadata.is_dir());
        self.stats.changed += u64::from((after.ctime(), after.ctime_nsec()) >= self.start);
        write_line(&mut self.out, &Record::End { size })
    }

    fn entries(&mut self, directory: &File, depth: usize) -> Result<()> {
        for entry in fs::read_dir(pinned(directory))? {
            let name = match entry {
                Err(error) if error.kind() == ErrorKind::NotFound => break,
                entry => entry?.file_name(),
            };
            self.path.push(&name);
            match openat(
                directory,
                &*name,
                OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC,
                Mode::empty(),
            ) {
                Err(Errno::ENOENT) => self.stats.changed += 1,
                handle => self.inode(&handle?.into(), &name, depth + 1)?,
            }
            self.path.pop();
        }
        Ok(())
    }

    /// Writes the first `size` bytes without their holes. Returns less if the file has shrunk.
    fn extents(&mut self, file: &File, size: u64) -> Result<u64> {
        let seek = |offset: u64, whence| match lseek(file, offset.try_into()?, whence) {
            Err(Errno::ENXIO) => Ok(size),
            found => anyhow::Ok(size.min(found?.try_into()?)),
        };
        let mut offset = seek(0, Whence::SeekData)?;
        let mut copied = 0;
        while offset < size {
            let end = seek(offset, Whence::SeekHole)?.max(offset + 1);
            while offset < end {
                let wanted = (end - offset).min(CHUNK_BYTES as u64) as usize;
                let count = file.read_at(&mut self.buffer[..wanted], offset)?;
                if count == 0 {
                    return Ok(offset);
                }
                write_line(&mut self.out, &Record::Extent { offset, length: count as u64 })?;
                self.out.write_all(&self.buffer[..count])?;
                offset += count as u64;
                self.stats.bytes += count as u64;
                self.stats.blocks += (count as u64).div_ceil(BLOCK_BYTES);
            }
            (copied, offset) = (offset, seek(offset, Whence::SeekData)?);
        }
        Ok(file.metadata()?.len().clamp(copied, size))
    }
}

fn describe(name: ByteString, metadata: &Metadata) -> Inode {
    Inode {
        name,
        mode: metadata.mode(),
        uid: metadata.uid(),
        gid: metadata.gid(),
        mtime: (metadata.mtime(), metadata.mtime_nsec()),
        device: metadata.rdev(),
        ..Inode::default()
    }
}
