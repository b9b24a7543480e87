//! A directory tree as a gzip stream of [`Record`]s.
//!
//! Unlike tar, it needs no file's size in advance, so files may change while they are read; and it has names but no
//! paths, so no stream can write outside its directory.

pub mod archive;

mod digest;
mod entries;
mod pack;
mod reader;
mod stage;
mod unpack;
mod untar;
mod walk;
mod warnings;
mod xattr;

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

pub(crate) use archive::write_archive;
pub(crate) use digest::{Digest, Scan};
pub(crate) use pack::pack;
pub(crate) use reader::verify;
pub(crate) use stage::{Meter, pack_stage, stage, update_stage};
pub(crate) use unpack::{unpack, unpack_counting};
pub(crate) use untar::untar;
pub(crate) use walk::TIMESTAMP_LAG;
pub(crate) use warnings::MAX_CAUSES;

/// In an agent's error, this says that the volume's own files are the cause, and not its node.
pub(crate) const UNSUPPORTED: &str = "its files exceed a limit of backups";
const MAX_DEPTH: usize = 256;
/// The block size of sized volumes, and of most disks.
pub(crate) const BLOCK_BYTES: u64 = 4096;

/// What was read of a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// Inodes of any type, with the root.
    pub files: u64,
    pub bytes: u64,
    /// The least that the files and directories occupy, in [`BLOCK_BYTES`].
    #[serde(default)]
    pub blocks: u64,
    /// Files that were changed or removed between the start of the copy and the end of their own.
    pub changed: u64,
}

/// A line of the stream.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Record {
    /// Followed by a directory's entries or a regular file's extents, and for every type by `End`.
    Inode(Inode),
    /// Another name of the inode with this `link`.
    HardLink { name: ByteString, link: usize },
    /// Followed by `length` bytes. What no extent covers is a hole.
    Extent { offset: u64, length: u64 },
    /// `size` is that of a regular file.
    End { size: u64 },
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Inode {
    name: ByteString,
    /// The type and the permissions, as `st_mode`.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds and nanoseconds.
    pub mtime: (i64, i64),
    pub device: u64,
    /// A symbolic link's target.
    pub target: ByteString,
    /// A number for an inode with several names.
    link: Option<usize>,
    pub xattrs: Vec<(ByteString, ByteString)>,
}

/// A path to an open inode that no rename or symbolic link can redirect, and that is short at any depth.
pub(crate) fn pinned(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[cfg(test)]
mod tests;
