//! Recreates a tree. The stream is another node's, so every inode is created anew and no link is followed.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use k8s_openapi::ByteString;
use nix::fcntl::AT_FDCWD;
use nix::libc::{S_IFDIR, S_IFLNK, S_IFMT, S_IFREG};
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;

use super::reader::Reader;
use super::{Inode, Record, Stats, pinned, xattr};
use crate::space;

/// Creates the tree in `staging`, an empty directory that only this process uses, and returns its root. The caller
/// moves that away and removes `staging`, which also has a link to each inode with several names.
pub(crate) fn unpack(input: &mut dyn Read, staging: &Path) -> Result<PathBuf> {
    Ok(unpack_counting(input, staging)?.0)
}

/// As [`unpack`], and also returns the tree's size.
pub(crate) fn unpack_counting(input: &mut dyn Read, staging: &Path) -> Result<(PathBuf, Stats)> {
    // Every file would inherit a default ACL of the directory that holds the volumes.
    xattr::remove_acls(staging)?;

    let root = staging.join("root");
    let mut unpacker = Unpacker { input: Reader::new(input), staging, disk: File::open(staging)? };
    let Record::Inode(inode) = unpacker.input.record()? else { unreachable!("the reader rejects this") };

    unpacker.inode(&root, &inode)?;
    Ok((root, unpacker.input.finish()?))
}

/// Sets the owner, mode, extended attributes and time of what is at `path`, and follows no link there.
pub(super) fn set_attributes(path: &Path, inode: &Inode) -> Result<()> {
    // In this order, as a change of owner clears the setuid bit and capabilities.
    lchown(path, Some(inode.uid), Some(inode.gid))?;
    if inode.mode & S_IFMT != S_IFLNK {
        fs::set_permissions(path, Permissions::from_mode(inode.mode & !S_IFMT))?;
    }
    for (ByteString(name), ByteString(value)) in &inode.xattrs {
        xattr::set(path, name, value).with_context(|| {
            format!("cannot set the extended attribute {} of {} bytes", name.escape_ascii(), value.len())
        })?;
    }

    let time = TimeSpec::new(inode.mtime.0 as _, inode.mtime.1 as _);
    Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}

struct Unpacker<'a> {
    input: Reader<'a>,
    staging: &'a Path,
    disk: File,
}

impl Unpacker<'_> {
    fn inode(&mut self, path: &Path, inode: &Inode) -> Result<()> {
        let kind = inode.mode & S_IFMT;
        let file = match kind {
            S_IFDIR => Some(fs::create_dir(path).and_then(|()| File::open(path))?),
            S_IFREG => Some(File::create_new(path)?),
            S_IFLNK => symlink(OsStr::from_bytes(&inode.target.0), path).map(|()| None)?,
            _ => mknod(path, SFlag::from_bits_truncate(kind), Mode::empty(), inode.device).map(|()| None)?,
        };
        self.contents(kind, file.as_ref())?;
        if let Some(link) = inode.link {
            fs::hard_link(path, self.staging.join(link.to_string()))?;
        }
        set_attributes(path, inode)
    }

    fn contents(&mut self, kind: u32, file: Option<&File>) -> Result<()> {
        loop {
            space::ensure_reserve(&self.disk)?;
            match (self.input.record()?, kind, file) {
                (Record::Inode(inode), S_IFDIR, Some(directory)) => {
                    self.inode(&vacant(directory, &inode.name)?, &inode)?
                }
                (Record::HardLink { name, link }, S_IFDIR, Some(directory)) => {
                    fs::hard_link(self.staging.join(link.to_string()), vacant(directory, &name)?)?
                }
                (Record::Extent { offset, .. }, S_IFREG, Some(mut file)) => {
                    file.seek(SeekFrom::Start(offset))?;
                    io::copy(&mut self.input, &mut file)?;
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
    let path = pinned(directory).join(OsStr::from_bytes(name));
    if path.symlink_metadata().is_ok() {
        process::remove_tree(&path)?;
    }
    Ok(path)
}
