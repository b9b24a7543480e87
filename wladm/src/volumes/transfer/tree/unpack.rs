//! Recreates a tree. The stream is another node's, so every inode is created anew and no link is followed.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use flate2::read::GzDecoder;
use k8s_openapi::ByteString;
use nix::fcntl::AT_FDCWD;
use nix::libc::{S_IFBLK, S_IFCHR, S_IFDIR, S_IFIFO, S_IFLNK, S_IFMT, S_IFREG};
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;

use super::super::wire::{CHUNK_BYTES, read_line};
use super::{Inode, MAX_DEPTH, Record, pinned, xattr};
use crate::backups::space;

/// Creates the tree in `staging`, an empty directory that only this process uses, and returns its root. The caller
/// moves that away and removes `staging`, which also has a link to each inode with several names.
pub(crate) fn unpack(input: &mut dyn Read, staging: &Path) -> Result<PathBuf> {
    let (mut input, root) = (BufReader::new(GzDecoder::new(input)), staging.join("root"));
    match read_line(&mut input)? {
        Record::Inode(inode) if inode.mode & S_IFMT == S_IFDIR => {
            Unpacker { input: &mut input, staging, disk: File::open(staging)? }.inode(&root, &inode, 0)?
        }
        _ => bail!("the data does not begin with a directory"),
    }
    // This also checks gzip's CRC.
    ensure!(input.fill_buf()?.is_empty(), "data follows the tree");
    Ok(root)
}

struct Unpacker<'a> {
    input: &'a mut dyn BufRead,
    staging: &'a Path,
    disk: File,
}

impl Unpacker<'_> {
    fn inode(&mut self, path: &Path, inode: &Inode, depth: usize) -> Result<()> {
        ensure!(depth <= MAX_DEPTH, "the tree is more than {MAX_DEPTH} levels deep");
        let kind = inode.mode & S_IFMT;
        let file = match kind {
            S_IFDIR => Some(fs::create_dir(path).and_then(|()| File::open(path))?),
            S_IFREG => Some(File::create_new(path)?),
            S_IFLNK => symlink(OsStr::from_bytes(&inode.target.0), path).map(|()| None)?,
            S_IFIFO | S_IFCHR | S_IFBLK => {
                mknod(path, SFlag::from_bits_truncate(kind), Mode::empty(), inode.device).map(|()| None)?
            }
            _ => bail!("a file has the unknown type {kind:o}"),
        };
        self.contents(kind, file.as_ref(), depth)?;
        if let Some(link) = inode.link {
            fs::hard_link(path, self.staging.join(link.to_string()))?;
        }
        // In this order, as a change of owner clears the setuid bit and capabilities.
        lchown(path, Some(inode.uid), Some(inode.gid))?;
        if kind != S_IFLNK {
            fs::set_permissions(path, Permissions::from_mode(inode.mode & !S_IFMT))?;
        }
        for (ByteString(name), ByteString(value)) in &inode.xattrs {
            let set =
                xattr::set(file.as_ref().context("a special file has extended attributes")?, name, value);
            set.with_context(|| format!("cannot set the extended attribute {}", name.escape_ascii()))?;
        }
        let time = TimeSpec::new(inode.mtime.0 as _, inode.mtime.1 as _);
        Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
    }

    fn contents(&mut self, kind: u32, file: Option<&File>, depth: usize) -> Result<()> {
        loop {
            space::ensure_reserve(&self.disk)?;
            match (read_line(self.input)?, kind, file) {
                (Record::Inode(inode), S_IFDIR, Some(directory)) => {
                    self.inode(&vacant(directory, &inode.name)?, &inode, depth + 1)?
                }
                (Record::HardLink { name, link }, S_IFDIR, Some(directory)) => {
                    fs::hard_link(self.staging.join(link.to_string()), vacant(directory, &name)?)?
                }
                (Record::Extent { offset, length }, S_IFREG, Some(mut file))
                    if length <= CHUNK_BYTES as u64 =>
                {
                    file.seek(SeekFrom::Start(offset))?;
                    io::copy(&mut self.input.take(length), &mut file)?;
                }
                (Record::End { size }, S_IFREG, Some(file)) => return Ok(file.set_len(size)?),
                (Record::End { .. }, ..) => return Ok(()),
                _ => bail!("a record is out of place"),
            }
        }
    }
}

/// The path for a new entry. A directory that changed while it was read may list a name twice, and the later one wins.
fn vacant(directory: &File, ByteString(name): &ByteString) -> Result<PathBuf> {
    let is_valid = !matches!(&name[..], b"" | b"." | b"..") && !name.contains(&b'/');
    ensure!(is_valid, "\"{}\" is not a file name", name.escape_ascii());
    let path = pinned(directory).join(OsStr::from_bytes(name));
    if path.symlink_metadata().is_ok() {
        process::remove_tree(&path)?;
    }
    Ok(path)
}
