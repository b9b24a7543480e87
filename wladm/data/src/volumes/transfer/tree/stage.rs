//! A copy of a tree on its own node, which is made while pods write and brought up to date while they are paused.
//!
//! The copy is a directory with the data of each regular file, named by its inode, and a manifest of the tree's
//! records. So nothing in it has a tenant's name, owner or mode, and a rename costs nothing.
//!
//! Size and mtime do not show every write, but the ctime does, which no pod can set. A write through `mmap` changes it
//! only if the page was clean, so the first pass begins with a flush. A file whose ctime is older than that flush, and
//! still the same at the end, was not written meanwhile. All other files are cloned or compared again.

use std::fs::{DirBuilder, File, Metadata};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use nix::libc::{S_IFMT, S_IFREG};
use nix::unistd::{Whence, syncfs};
use rustix::fs::{fstatfs, ioctl_ficlone};

use super::super::wire::{CHUNK_BYTES, read_line, write_line};
use super::pack::{Packer, read_extents, seek};
use super::walk::{Visitor, walk};
use super::{BLOCK_BYTES, Record, Stats};

const MANIFEST: &str = "manifest";
/// The data is spread over so many subdirectories, since a removal holds all names of a directory in memory.
const SHARDS: u64 = 251;
/// The magic numbers of ext4, XFS and btrfs, where a flush makes the next write to a mapped page change the ctime. On
/// tmpfs it does not.
const HAVE_RELIABLE_CTIME: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// A file that has changed this shortly before the flush counts as changing. Some filesystems have only whole seconds,
/// and a direct write may be under way.
const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(2);

/// Is called at each step of the work, with the bytes that the step adds to the disk. An error ends the work.
pub(crate) type Meter<'a> = &'a mut dyn FnMut(u64) -> Result<()>;

/// Copies the data of the tree at `root` into the empty `directory`, while pods write. It is `now` before the call.
pub(crate) fn stage(root: &Path, directory: &Path, now: Timestamp, meter: Meter<'_>) -> Result<()> {
    let disk = File::open(root)?;
    syncfs(&disk)?;

    let is_reliable = HAVE_RELIABLE_CTIME.contains(&(fstatfs(&disk)?.f_type as u32));
    let settled = if is_reliable { (now - SETTLE_TIME).into() } else { SystemTime::UNIX_EPOCH };
    walk(root, now, &mut Stager::new(directory, Pass::First { settled }, meter)).map(drop)
}

/// Makes `directory` a copy of the tree as it is now. Returns how many files were modified after `start`.
pub(crate) fn update_stage(root: &Path, directory: &Path, start: Timestamp, meter: Meter<'_>) -> Result<u64> {
    let mut manifest = BufWriter::new(open(&directory.join(MANIFEST))?);
    let changed = walk(root, start, &mut Stager::new(directory, Pass::Final(&mut manifest), meter))?;
    manifest.flush()?;
    Ok(changed)
}

/// Writes the stream of the tree that [`update_stage`] has found.
pub(crate) fn pack_stage(directory: &Path, out: &mut dyn Write) -> Result<Stats> {
    let mut manifest = BufReader::new(File::open(directory.join(MANIFEST))?);
    let mut packer = Packer::new(out);
    while !manifest.fill_buf()?.is_empty() {
        let record = read_line(&mut manifest)?;
        packer.record(&record)?;

        if matches!(record, Record::Inode(inode) if inode.mode & S_IFMT == S_IFREG) {
            let data = File::open(data_path(directory, read_line(&mut manifest)?))?;
            packer.contents(&data, &data.metadata()?)?;
        }
    }
    packer.finish()
}

enum Pass<'a> {
    /// The copy of a file whose ctime is before `settled` gets that as its mtime, which vouches for it.
    First { settled: SystemTime },
    /// Writes the manifest: the records, and after that of a regular file its device and inode number.
    Final(&'a mut dyn Write),
}

struct Stager<'a> {
    directory: &'a Path,
    pass: Pass<'a>,
    meter: Meter<'a>,
    /// For a piece of a file, and of its copy.
    buffers: [Vec<u8>; 2],
}

impl<'a> Stager<'a> {
    fn new(directory: &'a Path, pass: Pass<'a>, meter: Meter<'a>) -> Self {
        Self { directory, pass, meter, buffers: [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]] }
    }

    /// Writes the blocks of `file` in which `copy` differs. `copy` has `length` bytes.
    fn write_difference(&mut self, file: &File, size: u64, copy: &File, mut length: u64) -> Result<()> {
        let [buffer, present] = &mut self.buffers;
        let mut end = 0;

        // Not every filesystem can punch a new hole, so the copy is then written again from there.
        let cut_at_hole = |start: u64, end: u64, length: &mut u64| {
            if start < end && seek(copy, start, Whence::SeekData, end)? < end {
                copy.set_len(start)?;
                *length = start;
            }
            anyhow::Ok(())
        };
        let size = read_extents(file, size, buffer, |offset, data| {
            cut_at_hole(end, offset, &mut length)?;
            end = offset + data.len() as u64;

            let shared = length.saturating_sub(offset).min(data.len() as u64) as usize;
            let is_hole = shared > 0 && seek(copy, offset, Whence::SeekData, end)? > offset;
            (self.meter)((data.len() - if is_hole { 0 } else { shared }) as u64)?;

            copy.read_exact_at(&mut present[..shared], offset)?;
            let blocks = data[..shared]
                .chunks(BLOCK_BYTES as usize)
                .zip(present[..shared].chunks(BLOCK_BYTES as usize));
            for (index, (block, _)) in (0..).zip(blocks).filter(|(_, (new, old))| new != old) {
                copy.write_all_at(block, offset + index * BLOCK_BYTES)?;
            }
            Ok(copy.write_all_at(&data[shared..], offset + shared as u64)?)
        })?;

        cut_at_hole(end, size, &mut length)?;
        Ok(copy.set_len(size)?)
    }
}

impl Visitor for Stager<'_> {
    fn record(&mut self, record: &Record) -> Result<()> {
        (self.meter)(0)?;
        match &mut self.pass {
            Pass::First { .. } => Ok(()),
            Pass::Final(manifest) => write_line(manifest, record),
        }
    }

    fn contents(&mut self, file: &File, metadata: &Metadata) -> Result<u64> {
        let inode = (metadata.dev(), metadata.ino());
        let path = data_path(self.directory, inode);
        let ctime = SystemTime::from(Timestamp::new(metadata.ctime(), metadata.ctime_nsec() as i32)?);
        let is_settled = matches!(self.pass, Pass::First { settled } if ctime < settled);
        if let Pass::Final(manifest) = &mut self.pass {
            write_line(manifest, &inode)?;
        }

        let length = match path.metadata() {
            Ok(copy) if copy.modified()? == ctime && ctime > SystemTime::UNIX_EPOCH => return Ok(copy.len()),
            Ok(copy) => copy.len(),
            Err(_) => {
                (self.meter)(BLOCK_BYTES)?;
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(path.parent().unwrap_or(self.directory))?;
                0
            }
        };

        // A clone leaves the rest of a longer copy in place.
        let copy = open(&path)?;
        let is_cloned = length <= metadata.len() && ioctl_ficlone(&copy, file).is_ok();
        if !is_cloned {
            self.write_difference(file, metadata.len(), &copy, length)?;
        } else if !is_settled && matches!(self.pass, Pass::First { .. }) {
            // It will be cloned again. Until then, shared blocks would only slow the pod's writes.
            copy.set_len(0)?;
        }

        copy.set_modified(if is_settled { ctime } else { SystemTime::UNIX_EPOCH })?;
        Ok(copy.metadata()?.len())
    }
}

fn data_path(directory: &Path, (device, inode): (u64, u64)) -> PathBuf {
    directory.join(format!("{}/{device:x}-{inode:x}", inode % SHARDS))
}

fn open(path: &Path) -> Result<File> {
    Ok(File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?)
}
