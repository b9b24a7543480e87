//! Reads a tree's records, and rejects a stream that is no whole tree. A backup and a restore apply the same rules.

use std::io::{self, BufRead, BufReader, Read};

use anyhow::{Result, bail, ensure};
use flate2::read::GzDecoder;
use k8s_openapi::ByteString;
use nix::libc::{S_IFBLK, S_IFCHR, S_IFDIR, S_IFIFO, S_IFLNK, S_IFMT, S_IFREG};

use super::super::wire::{CHUNK_BYTES, read_line};
use super::{BLOCK_BYTES, Inode, MAX_DEPTH, Record, Stats};

const MAX_FILE_BYTES: u64 = i64::MAX as u64;

/// Reads a whole tree, and returns its size. Only the sender knows what has `changed`.
pub(crate) fn verify(input: &mut dyn Read) -> Result<Stats> {
    let mut reader = Reader::new(input);
    reader.record()?;
    while !reader.open.is_empty() {
        reader.record()?;
    }
    reader.finish()
}

/// As a [`Read`], it yields the bytes of the last [`Record::Extent`].
pub(super) struct Reader<'a> {
    input: BufReader<GzDecoder<&'a mut dyn Read>>,
    /// The types of the inodes that have not ended, from the root.
    open: Vec<u32>,
    /// How many inodes with several names there have been.
    links: usize,
    /// The rest of the last extent.
    unread: u64,
    stats: Stats,
}

impl<'a> Reader<'a> {
    pub(super) fn new(input: &'a mut dyn Read) -> Self {
        let input = BufReader::with_capacity(CHUNK_BYTES, GzDecoder::new(input));
        Self { input, open: Vec::new(), links: 0, unread: 0, stats: Stats::default() }
    }

    /// The next record. The first is the root directory, and none may be read after its end.
    pub(super) fn record(&mut self) -> Result<Record> {
        io::copy(&mut (&mut self.input).take(self.unread), &mut io::sink())?;
        self.unread = 0;

        let record = read_line(&mut self.input)?;
        match (&record, self.open.last().copied()) {
            (Record::Inode(inode), None) if inode.mode & S_IFMT == S_IFDIR => self.begin(inode)?,
            (_, None) => bail!("the data does not begin with a directory"),
            (Record::Inode(inode), Some(S_IFDIR)) => {
                check_name(&inode.name)?;
                self.begin(inode)?;
            }
            (Record::HardLink { name, link }, Some(S_IFDIR)) => {
                check_name(name)?;
                ensure!(*link < self.links, "a hard link names no earlier file");
            }
            (&Record::Extent { offset, length }, Some(S_IFREG)) => {
                let is_valid = length <= CHUNK_BYTES as u64 && offset <= MAX_FILE_BYTES - length;
                ensure!(is_valid, "an extent is out of range");
                self.unread = length;
                self.stats.bytes += length;
                self.stats.blocks += length.div_ceil(BLOCK_BYTES);
            }
            (Record::End { size }, Some(_)) => {
                ensure!(*size <= MAX_FILE_BYTES, "a file's size is out of range");
                self.open.pop();
            }
            _ => bail!("a record is out of place"),
        }
        Ok(record)
    }

    /// Checks gzip's CRC, after the end of the root.
    pub(super) fn finish(mut self) -> Result<Stats> {
        ensure!(self.input.fill_buf()?.is_empty(), "data follows the tree");
        Ok(self.stats)
    }

    fn begin(&mut self, inode: &Inode) -> Result<()> {
        let kind = inode.mode & S_IFMT;
        ensure!(self.open.len() <= MAX_DEPTH, "the tree is more than {MAX_DEPTH} levels deep");
        match kind {
            S_IFDIR | S_IFREG => {}
            S_IFLNK | S_IFIFO | S_IFCHR | S_IFBLK => {
                ensure!(inode.xattrs.is_empty(), "a special file has extended attributes");
            }
            _ => bail!("a file has the unknown type {kind:o}"),
        }
        let ByteString(target) = &inode.target;
        ensure!(kind != S_IFLNK || !target.is_empty() && !target.contains(&0), "a link's target is invalid");

        if let Some(link) = inode.link {
            ensure!(link == self.links && kind != S_IFDIR, "a hard link is out of place");
            self.links += 1;
        }
        self.open.push(kind);
        self.stats.files += 1;
        self.stats.blocks += u64::from(kind == S_IFDIR);
        Ok(())
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = (&mut self.input).take(self.unread).read(buffer)?;
        self.unread -= count as u64;
        Ok(count)
    }
}

fn check_name(ByteString(name): &ByteString) -> Result<()> {
    let is_valid = !matches!(&name[..], b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0);
    ensure!(is_valid, "\"{}\" is not a file name", name.escape_ascii());
    Ok(())
}
