//! Writes a directory as a pax archive in gzip, so that a node has one way to import.

use std::fs::File;
use std::io::{BufWriter, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use k8s_openapi::ByteString;
use nix::libc::{S_IFDIR, S_IFLNK, S_IFMT};
use nix::unistd::Whence;
use tar::{EntryType, Header};

use super::super::super::wire::CHUNK_BYTES;
use super::super::Inode;
use super::super::entries::{Found, for_each_entry};
use super::super::pack::seek;
use super::pax::{format_time, push_record, xattr_key};
use super::{Layout, RECORD_BYTES, padding};

/// Writes the tree at `root`. Sockets are left out.
pub(crate) fn write_archive(root: &Path, out: &mut dyn Write) -> Result<()> {
    // Level 1 expands incompressible data.
    let out = GzEncoder::new(BufWriter::with_capacity(CHUNK_BYTES, out), Compression::new(2));
    let mut writer = Writer { out, first_names: Vec::new(), buffer: vec![0; CHUNK_BYTES] };
    for_each_entry(root, &mut |path, found| writer.entry(&Path::new(".").join(path), found))?;

    writer.out.write_all(&[0; 2 * RECORD_BYTES])?;
    Ok(writer.out.finish()?.flush()?)
}

struct Writer<W: Write> {
    out: W,
    /// The path of each inode with several names, by its `link`.
    first_names: Vec<PathBuf>,
    buffer: Vec<u8>,
}

impl<W: Write> Writer<W> {
    fn entry(&mut self, path: &Path, found: Found<'_>) -> Result<()> {
        let mut records = Vec::new();
        push_record(&mut records, b"path", path.as_os_str().as_bytes());

        let (inode, contents) = match found {
            Found::Socket => return Ok(()),
            Found::HardLink(link) => {
                let target = self.first_names.get(link).context("a hard link has no earlier name")?;
                push_record(&mut records, b"linkpath", target.as_os_str().as_bytes());
                return self.headers(&records, EntryType::Link, 0, 0);
            }
            Found::Inode(inode, contents) => (inode, contents),
        };
        if inode.link.is_some() {
            self.first_names.push(path.to_owned());
        }
        push_attributes(&mut records, inode);

        let kind = match (contents, inode.mode & S_IFMT) {
            (Some((file, size)), _) => return self.file(records, inode.mode, file, size),
            (None, S_IFDIR) => EntryType::Directory,
            (None, S_IFLNK) => EntryType::Symlink,
            (None, _) => EntryType::Fifo,
        };
        self.headers(&records, kind, inode.mode, 0)
    }

    /// Writes a regular file in the sparse format 1.0, also if it has no hole.
    fn file(&mut self, mut records: Vec<u8>, mode: u32, file: &File, size: u64) -> Result<()> {
        let layout = layout(file, size)?;
        let mut map = layout.to_lines().into_bytes();
        map.resize(map.len().next_multiple_of(RECORD_BYTES), 0);

        push_record(&mut records, b"GNU.sparse.major", b"1");
        push_record(&mut records, b"GNU.sparse.minor", b"0");
        push_record(&mut records, b"GNU.sparse.realsize", size.to_string().as_bytes());
        self.headers(&records, EntryType::Regular, mode, map.len() as u64 + layout.data_bytes())?;
        self.out.write_all(&map)?;

        for extent in &layout.extents {
            for offset in extent.clone().step_by(CHUNK_BYTES) {
                let data = &mut self.buffer[..(extent.end - offset).min(CHUNK_BYTES as u64) as usize];
                match file.read_exact_at(data, offset) {
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                        bail!("a file has shrunk: stop whatever writes to the source")
                    }
                    result => result?,
                }
                self.out.write_all(data)?;
            }
        }
        self.pad(layout.data_bytes())
    }

    fn headers(&mut self, records: &[u8], kind: EntryType, mode: u32, size: u64) -> Result<()> {
        let header = |kind, size| {
            let mut header = Header::new_ustar();
            header.set_entry_type(kind);
            header.set_mode(mode & !S_IFMT);
            header.set_size(size);
            header.set_cksum();
            header
        };

        self.out.write_all(header(EntryType::XHeader, records.len() as u64).as_bytes())?;
        self.out.write_all(records)?;
        self.pad(records.len() as u64)?;
        Ok(self.out.write_all(header(kind, size).as_bytes())?)
    }

    fn pad(&mut self, length: u64) -> Result<()> {
        Ok(self.out.write_all(&[0; RECORD_BYTES][..padding(length)])?)
    }
}

fn push_attributes(records: &mut Vec<u8>, inode: &Inode) {
    push_record(records, b"uid", inode.uid.to_string().as_bytes());
    push_record(records, b"gid", inode.gid.to_string().as_bytes());
    push_record(records, b"mtime", format_time(inode.mtime).as_bytes());
    if inode.mode & S_IFMT == S_IFLNK {
        push_record(records, b"linkpath", &inode.target.0);
    }
    for (ByteString(name), ByteString(value)) in &inode.xattrs {
        push_record(records, &xattr_key(name), value);
    }
}

fn layout(file: &File, size: u64) -> Result<Layout> {
    let mut layout = Layout::new(size);
    let mut offset = seek(file, 0, Whence::SeekData, size)?;
    while offset < size {
        let end = seek(file, offset, Whence::SeekHole, size)?.max(offset + 1);
        layout.push(offset, end - offset)?;
        offset = seek(file, end, Whence::SeekData, size)?;
    }
    Ok(layout)
}
