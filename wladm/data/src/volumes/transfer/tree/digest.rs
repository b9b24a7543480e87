//! A checksum of a tree that does not depend on the order of its entries, so that a tar stream can be compared with a
//! disk. It is never stored.

use std::fs::File;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use flate2::Crc;
use k8s_openapi::ByteString;
use nix::libc::{O_NOFOLLOW, O_PATH, S_IFDIR, S_IFLNK, S_IFMT};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::super::wire::CHUNK_BYTES;
use super::entries::{Found, for_each_entry};
use super::pack::read_extents;
use super::walk::describe;
use super::warnings::Warnings;
use super::{BLOCK_BYTES, Inode, Meter, Stats, xattr};

const BLOCK: usize = BLOCK_BYTES as usize;

/// Covers the names, type, mode, owner, modification time, extended attributes, ACLs and contents of every inode but
/// sockets. It is a sum of one [`Term`] for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    sum: u64,
    /// Apart from the rest, as some filesystems round times.
    times: u64,
    /// The names of all but directories.
    pub files: u64,
    /// With the holes of sparse files.
    pub bytes: u64,
}

/// What [`Digest::of`] has found.
pub struct Scan {
    pub digest: Digest,
    pub stats: Stats,
    pub warnings: Warnings,
}

/// One inode's part of a digest.
#[derive(Clone, Copy)]
pub(super) struct Term {
    /// The sum of its paths' hashes.
    names: u64,
    attributes: u64,
    mtime: u64,
}

/// The size and the checksum of a regular file.
#[derive(Clone, Copy, Default)]
pub(super) struct Contents {
    size: u64,
    crc: u32,
}

/// Computes [`Contents`] from the blocks that are not all zeros, so that holes take no time and equal zeros.
pub(super) struct Checksum {
    crc: Crc,
    block: [u8; BLOCK],
    index: u64,
}

impl Digest {
    /// Reads the tree at `root`, and passes the length of each piece to `meter`. Fails at a device.
    pub(crate) fn of(root: &Path, meter: Meter<'_>) -> Result<Scan> {
        let mut digest = Self::default();
        let mut stats = Stats::default();
        let mut warnings = Warnings::default();
        let mut linked: Vec<Term> = Vec::new();
        let mut buffer = vec![0; CHUNK_BYTES];

        for_each_entry(root, &mut |path, found| {
            meter(0)?;
            match found {
                Found::Socket => warnings.add("skipped a socket", path),
                Found::HardLink(link) => {
                    digest.link(linked.get_mut(link).context("a hard link has no earlier name")?, path);
                }
                Found::Inode(inode, file) => {
                    let mut count = |bytes: u64| {
                        stats.bytes += bytes;
                        stats.blocks += bytes.div_ceil(BLOCK_BYTES);
                        meter(bytes)
                    };
                    let contents = match file {
                        Some((file, size)) => Contents::read(file, size, &mut buffer, &mut count)?,
                        None => Contents::default(),
                    };

                    let term = digest.add(path, inode, contents);
                    linked.extend(inode.link.map(|_| term));
                    stats.files += 1;
                    stats.blocks += u64::from(inode.mode & S_IFMT == S_IFDIR);
                }
            }
            Ok(())
        })?;
        Ok(Scan { digest, stats, warnings })
    }

    pub(crate) fn without_times(self) -> Self {
        Self { times: 0, ..self }
    }

    pub(super) fn add(&mut self, relative: &Path, inode: &Inode, contents: Contents) -> Term {
        let term = Term::new(relative, inode, contents);
        self.combine(term, u64::wrapping_add);
        self.files += u64::from(inode.mode & S_IFMT != S_IFDIR);
        self.bytes = self.bytes.saturating_add(contents.size);
        term
    }

    /// Takes a directory out, so that it can be added with other attributes.
    pub(super) fn remove(&mut self, directory: Term) {
        self.combine(directory, u64::wrapping_sub);
    }

    /// Gives the inode of `term` another name.
    pub(super) fn link(&mut self, term: &mut Term, relative: &Path) {
        self.combine(*term, u64::wrapping_sub);
        term.names = term.names.wrapping_add(hash([relative.as_os_str().as_bytes()]));
        self.combine(*term, u64::wrapping_add);
        self.files += 1;
    }

    fn combine(&mut self, term: Term, operation: fn(u64, u64) -> u64) {
        let with_names = |value: u64| hash([&term.names.to_le_bytes()[..], &value.to_le_bytes()[..]]);
        self.sum = operation(self.sum, with_names(term.attributes));
        self.times = operation(self.times, with_names(term.mtime));
    }
}

impl Term {
    /// Reads an inode with one name from the disk, so that no term has to be kept in case it changes. If the disk
    /// differs from what was added, the terms do not cancel, and the digest still shows that.
    pub(super) fn read(path: &Path, relative: &Path, buffer: &mut [u8], meter: Meter<'_>) -> Result<Self> {
        let handle = File::options().read(true).custom_flags(O_PATH | O_NOFOLLOW).open(path)?;
        let metadata = handle.metadata()?;
        let mut inode = describe(ByteString::default(), &metadata);
        inode.xattrs = xattr::read_all(&handle)?;

        let mut contents = Contents::default();
        if metadata.is_symlink() {
            inode.target = ByteString(path.read_link()?.into_os_string().into_vec());
        } else if metadata.is_file() {
            contents = Contents::read(&File::open(path)?, metadata.len(), buffer, meter)?;
        }
        Ok(Self::new(relative, &inode, contents))
    }

    fn new(relative: &Path, inode: &Inode, Contents { size, crc }: Contents) -> Self {
        // Linux has no permissions for a symbolic link.
        let mode = if inode.mode & S_IFMT == S_IFLNK { S_IFLNK } else { inode.mode };
        let numbers = format!("{mode} {} {} {size} {crc}", inode.uid, inode.gid);

        let mut xattrs = Vec::from_iter(inode.xattrs.iter().map(|(name, value)| [&name.0[..], &value.0[..]]));
        xattrs.retain(|[name, value]| xattr::is_storable(mode, name, value) && !xattr::is_automatic(name));
        xattrs.sort();

        let fields = [numbers.as_bytes(), &inode.target.0[..]];
        Self {
            names: hash([relative.as_os_str().as_bytes()]),
            attributes: hash(fields.into_iter().chain(xattrs.into_iter().flatten())),
            mtime: hash([format!("{:?}", inode.mtime).as_bytes()]),
        }
    }
}

impl Contents {
    fn read(file: &File, size: u64, buffer: &mut [u8], meter: Meter<'_>) -> Result<Self> {
        let mut checksum = Checksum::new();
        let size = read_extents(file, size, buffer, |offset, data| {
            checksum.update(offset, data);
            meter(data.len() as u64)
        })?;
        Ok(checksum.finish(size))
    }
}

impl Checksum {
    pub(super) fn new() -> Self {
        Self { crc: Crc::new(), block: [0; BLOCK], index: 0 }
    }

    /// Takes the file's data in ascending order.
    pub(super) fn update(&mut self, mut offset: u64, mut data: &[u8]) {
        while !data.is_empty() {
            if offset / BLOCK_BYTES != self.index {
                self.end_block();
                self.index = offset / BLOCK_BYTES;
            }

            let start = (offset % BLOCK_BYTES) as usize;
            let (part, rest) = data.split_at(data.len().min(BLOCK - start));
            self.block[start..start + part.len()].copy_from_slice(part);
            offset += part.len() as u64;
            data = rest;
        }
    }

    pub(super) fn finish(mut self, size: u64) -> Contents {
        self.end_block();
        Contents { size, crc: self.crc.sum() }
    }

    fn end_block(&mut self) {
        if self.block != [0; BLOCK] {
            self.crc.update(&self.index.to_le_bytes());
            self.crc.update(&self.block);
            self.block = [0; BLOCK];
        }
    }
}

fn hash<'a>(fields: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hasher = Sha256::new();
    for field in fields {
        hasher.update((field.len() as u64).to_le_bytes());
        hasher.update(field);
    }
    hasher.finalize().iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}
