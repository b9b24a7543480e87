//! A walk of a tree as an import sees it: with paths, with the attributes of special files, and without devices.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use nix::libc::{S_IFBLK, S_IFCHR, S_IFMT, S_IFREG};

use super::walk::{Visitor, walk};
use super::{Inode, Record, xattr};

pub(super) enum Found<'a> {
    /// A regular file comes open, and with its size.
    Inode(&'a Inode, Option<(&'a File, u64)>),
    /// Another name of the inode with this `link`.
    HardLink(usize),
    Socket,
}

type Visit<'a> = &'a mut dyn FnMut(&Path, Found<'_>) -> Result<()>;

/// Calls `visit` with each entry and its relative path, a directory before its entries. The root's path is empty.
pub(super) fn for_each_entry(root: &Path, visit: Visit<'_>) -> Result<()> {
    walk(root, Timestamp::MAX, &mut Entries { visit, path: PathBuf::new(), file: None }).map(drop)
}

struct Entries<'a> {
    visit: Visit<'a>,
    path: PathBuf,
    /// The regular file whose contents come next.
    file: Option<Inode>,
}

impl Visitor for Entries<'_> {
    fn record(&mut self, record: &Record) -> Result<()> {
        match record {
            Record::Inode(inode) => {
                self.path.push(OsStr::from_bytes(&inode.name.0));
                match inode.mode & S_IFMT {
                    S_IFBLK | S_IFCHR => bail!("it is a device"),
                    S_IFREG => self.file = Some(inode.clone()),
                    _ => (self.visit)(&self.path, Found::Inode(inode, None))?,
                }
            }
            Record::HardLink { name, link } => {
                (self.visit)(&self.path.join(OsStr::from_bytes(&name.0)), Found::HardLink(*link))?;
            }
            Record::End { .. } => _ = self.path.pop(),
            Record::Extent { .. } => {}
        }
        Ok(())
    }

    fn contents(&mut self, file: &File, metadata: &Metadata) -> Result<u64> {
        let inode = self.file.take().context("contents came without their file")?;
        (self.visit)(&self.path, Found::Inode(&inode, Some((file, metadata.len()))))?;
        Ok(metadata.len())
    }

    fn special_file(&mut self, handle: &File, inode: &mut Inode) -> Result<()> {
        inode.xattrs = xattr::read_all(handle)?;
        Ok(())
    }

    fn socket(&mut self, name: &OsStr) -> Result<()> {
        (self.visit)(&self.path.join(name), Found::Socket)
    }
}
