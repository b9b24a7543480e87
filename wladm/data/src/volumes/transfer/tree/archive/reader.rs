//! Reads the entries of a tar archive, each with all that its headers say.

use std::io::{ErrorKind, Read};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::ByteString;
use nix::libc::{S_IFBLK, S_IFCHR, S_IFDIR, S_IFIFO, S_IFLNK, S_IFREG, makedev};

use super::super::{Inode, xattr};
use super::acl::Acl;
use super::decompress::decompress;
use super::header::{self, Header, until_nul};
use super::pax::{Extensions, INCREMENTAL, MULTI_VOLUME, Sparse};
use super::{Layout, RECORD_BYTES, padding, quoted};

/// The limit on the long names and extended headers of one entry, which are held in memory.
const MAX_HEADER_BYTES: u64 = 4 << 20;
/// A global header counts for every entry after it.
const MAX_GLOBAL_HEADER_BYTES: u64 = 64 << 10;
/// Writers pad an archive to their block size. Endless zeros compress to nearly nothing, and would only take time.
const MAX_TRAILING_BYTES: u64 = 64 << 20;
const CUT_SHORT: &str = "the tar archive is cut short";

pub struct Entry {
    /// As the archive has it, unchecked.
    pub path: Vec<u8>,
    pub kind: Kind,
    /// The attributes as Linux will report them, without a name. Those of a hard link are unset.
    pub inode: Inode,
    /// What the archive records and no volume keeps, as the objects of a warning.
    pub skipped: Vec<String>,
    /// The names and values of the skipped attributes. Some filesystems have them, such as NFS and Btrfs.
    pub foreign_xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

pub enum Kind {
    Directory,
    /// The data of all its extents must be read before the next entry.
    File(Layout),
    Symlink,
    Fifo,
    /// A character or block device.
    Device,
    /// With the path of an earlier entry.
    HardLink(Vec<u8>),
}

pub struct Reader<'a> {
    input: Box<dyn Read + 'a>,
    global: Extensions,
    /// The zeros that follow the last entry's data.
    padding: usize,
    has_header: bool,
}

impl Entry {
    fn new(path: Vec<u8>, kind: Kind, inode: Inode) -> Self {
        Self { path, kind, inode, skipped: Vec::new(), foreign_xattrs: Vec::new() }
    }
}

impl<'a> Reader<'a> {
    pub fn new(input: &'a mut dyn Read) -> Result<Self> {
        Ok(Self { input: decompress(input)?, global: Extensions::default(), padding: 0, has_header: false })
    }

    /// `None` once the whole input has been read, and the checksums of its compression are right.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        let Some((header, mut extensions)) = self.headers()? else { return Ok(None) };

        let path = extensions.take_path(header.path());
        let name = quoted(&path);
        self.entry(path, &header, extensions).map(Some).with_context(|| format!("the entry {name}"))
    }

    /// Fills `buffer` with the current file's next data.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<()> {
        match self.input.read_exact(buffer) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof && !self.has_header => {
                bail!("it is not a tar archive, or is cut short")
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => bail!(CUT_SHORT),
            result => Ok(result?),
        }
    }

    /// Reads up to the next entry's own header, and gathers the headers that precede it.
    fn headers(&mut self) -> Result<Option<(Header, Extensions)>> {
        let mut long_path = None;
        let mut long_link_path = None;
        let mut extended = Vec::new();
        let mut allowance = MAX_HEADER_BYTES;

        let header = loop {
            let Some(header) = self.header()? else {
                ensure!(long_path.is_none() && long_link_path.is_none() && extended.is_empty(), CUT_SHORT);
                return Ok(None);
            };
            match header.type_flag() {
                b'L' => long_path = Some(until_nul(&self.body(&header, &mut allowance)?).to_vec()),
                b'K' => long_link_path = Some(until_nul(&self.body(&header, &mut allowance)?).to_vec()),
                b'x' | b'X' => extended.push(self.body(&header, &mut allowance)?),
                b'g' => {
                    let records = self.body(&header, &mut allowance)?;
                    ensure!(records.len() as u64 <= MAX_GLOBAL_HEADER_BYTES, "a global header is too long");
                    self.global = Extensions::default();
                    self.global.parse(&records)?;
                }
                // The archive's label.
                b'V' => _ = self.body(&header, &mut allowance)?,
                _ => break header,
            }
        };

        let mut extensions = self.global.clone();
        for records in extended {
            extensions.parse(&records).with_context(|| format!("the entry {}", quoted(&header.path())))?;
        }
        extensions.path = extensions.path.or(long_path);
        extensions.link_path = extensions.link_path.or(long_link_path);
        Ok(Some((header, extensions)))
    }

    /// `None` at the end of the archive.
    fn header(&mut self) -> Result<Option<Header>> {
        let padding = std::mem::take(&mut self.padding);
        self.read(&mut [0; RECORD_BYTES][..padding])?;

        let header = Header(self.record()?);
        if header.0 == [0; RECORD_BYTES] {
            return self.finish().map(|()| None);
        }
        match (header.is_valid(), self.has_header) {
            (true, _) => self.has_header = true,
            (false, true) => bail!("the tar archive is damaged: a header has a wrong checksum"),
            (false, false) => bail!("it is not a tar archive, plain or in gzip, xz or zstd"),
        }
        Ok(Some(header))
    }

    fn record(&mut self) -> Result<[u8; RECORD_BYTES]> {
        let mut record = [0; RECORD_BYTES];
        self.read(&mut record)?;
        Ok(record)
    }

    /// Reads the data of a header that describes the next entry.
    fn body(&mut self, header: &Header, allowance: &mut u64) -> Result<Vec<u8>> {
        let size: u64 = header.number(header::SIZE)?;
        let left = allowance.checked_sub(size.saturating_add(RECORD_BYTES as u64));
        *allowance = left.context("an entry's headers are too long")?;

        let mut body = vec![0; size as usize];
        self.read(&mut body)?;
        self.padding = padding(size);
        Ok(body)
    }

    /// Reads what follows the first of the two records of zeros that end an archive.
    fn finish(&mut self) -> Result<()> {
        let mut record = Vec::new();
        let mut rest = 0;
        while self.input.by_ref().take(RECORD_BYTES as u64).read_to_end(&mut record)? > 0 {
            rest += record.len() as u64;
            let is_padding = [0; RECORD_BYTES].starts_with(&record) && rest <= MAX_TRAILING_BYTES;
            ensure!(is_padding, "data follows the end of the tar archive");
            record.clear();
        }

        ensure!(rest >= RECORD_BYTES as u64, CUT_SHORT);
        Ok(())
    }

    fn entry(&mut self, path: Vec<u8>, header: &Header, mut extensions: Extensions) -> Result<Entry> {
        let target = extensions.link_path.take().unwrap_or_else(|| header.link_path());
        let flag = header.type_flag();
        ensure!(!matches!(flag, b'1' | b'2') || !target.is_empty(), "it has no target");

        // Only a regular file has data, whatever size the others state.
        let (kind, file_type) = match flag {
            0 | b'0' | b'7' | b'S' => match self.layout(header, &extensions)? {
                // The format of V7 has no type for directories.
                Layout { size: 0, .. } if path.ends_with(b"/") => (Kind::Directory, S_IFDIR),
                layout => (Kind::File(layout), S_IFREG),
            },
            b'1' => {
                let kind = Kind::HardLink(target);
                return Ok(Entry::new(path, kind, Inode::default()));
            }
            b'2' => (Kind::Symlink, S_IFLNK),
            b'3' => (Kind::Device, S_IFCHR),
            b'4' => (Kind::Device, S_IFBLK),
            b'5' => (Kind::Directory, S_IFDIR),
            b'6' => (Kind::Fifo, S_IFIFO),
            b'D' => bail!(INCREMENTAL),
            b'M' => bail!(MULTI_VOLUME),
            other => bail!("it has the unsupported type {}", quoted(&[other])),
        };

        let mut inode = inode(header, &extensions, file_type)?;
        if file_type == S_IFLNK {
            inode.target = ByteString(target);
        }
        if matches!(kind, Kind::Device) {
            inode.device =
                makedev(header.number(header::DEVICE_MAJOR)?, header.number(header::DEVICE_MINOR)?);
        }

        let mut entry = Entry::new(path, kind, inode);
        add_xattrs(&mut entry, extensions)?;
        Ok(entry)
    }

    /// Reads a regular file's map of holes, if it has one.
    fn layout(&mut self, header: &Header, extensions: &Extensions) -> Result<Layout> {
        let mut stored = extensions.size.map_or_else(|| header.number(header::SIZE), Ok)?;
        self.padding = padding(stored);

        let sparse = &extensions.sparse;
        let layout = match (sparse.version, sparse.size) {
            _ if header.type_flag() == b'S' && header.is_gnu() => {
                Layout::read_gnu(header, &mut || self.record())?
            }
            _ if header.type_flag() != b'S' && *sparse == Sparse::default() => {
                Layout::from_numbers(stored, &[0, stored])?
            }
            ((0, 0 | 1), Some(size)) => Layout::from_numbers(size, &sparse.map)?,
            ((1, 0), Some(size)) => Layout::read_lines(size, &mut || {
                stored = stored.checked_sub(RECORD_BYTES as u64).context("its map of holes has no end")?;
                self.record()
            })?,
            _ => bail!("it is sparse in an unknown format: create the archive with GNU tar or bsdtar"),
        };

        ensure!(layout.data_bytes() == stored, "its map of holes does not match its data");
        Ok(layout)
    }
}

/// A field that is overridden is not read, as writers may leave anything in it.
fn inode(header: &Header, extensions: &Extensions, file_type: u32) -> Result<Inode> {
    let id = |extension: Option<u64>, field| {
        let number = extension.map_or_else(|| header.number(field), Ok)?;
        // The highest number would leave the owner unchanged.
        u32::try_from(number).ok().filter(|id| *id != u32::MAX).context("its owner is out of range")
    };
    let mtime = match extensions.mtime {
        Some(mtime) => mtime,
        None => (header.number(header::MTIME)?, 0),
    };

    Ok(Inode {
        mode: file_type | header.number::<u32>(header::MODE)? & 0o7777,
        uid: id(extensions.uid, header::UID)?,
        gid: id(extensions.gid, header::GID)?,
        mtime,
        ..Inode::default()
    })
}

/// Gives `entry` its extended attributes and ACLs, and says what is skipped.
fn add_xattrs(entry: &mut Entry, extensions: Extensions) -> Result<()> {
    let inode = &mut entry.inode;
    let Extensions { mut xattrs, acls, mut skipped, .. } = extensions;
    xattrs.remove(xattr::SELINUX);

    for name in [xattr::ACCESS_ACL, xattr::DEFAULT_ACL] {
        // The attribute comes first, as it has numbers where the text may have only names.
        let acl = match (xattrs.remove(name), acls.get(name)) {
            (Some(value), _) => Acl::from_xattr(&value)?,
            (None, Some(text)) => Acl::from_text(text)?,
            (None, None) => continue,
        };
        if acl.is_empty() {
            continue;
        }

        // In bsdtar's headers, the group's bits are not those of the mask.
        if name == xattr::ACCESS_ACL {
            inode.mode = inode.mode & !0o777 | acl.mode()?;
        }
        if name == xattr::DEFAULT_ACL || acl.is_extended() {
            xattrs.insert(name.to_vec(), acl.to_xattr());
        }
    }

    for (name, value) in xattrs {
        if xattr::is_storable(inode.mode, &name, &value) {
            inode.xattrs.push((ByteString(name), ByteString(value)));
        } else {
            skipped.insert(format!("the attribute {}, which Linux cannot store", quoted(&name)));
            entry.foreign_xattrs.push((name, value));
        }
    }

    entry.skipped = skipped.into_iter().collect();
    Ok(())
}
