//! The file system operations that the WAL and checkpoints need. The simulation substitutes a disk that fails.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, FsType, fstatfs};

/// What a disk writes wholly or not at all.
pub(crate) const SECTOR: usize = 512;
/// The alignment of a buffer for direct I/O.
const BUFFER_ALIGNMENT: usize = 4_096;
/// The file systems that write single sectors in place, and keep the page cache coherent with direct I/O: ext4 and XFS.
const DIRECT_FILE_SYSTEMS: [FsType; 2] = [EXT4_SUPER_MAGIC, FsType(0x5846_5342)];

/// The remedy for a member that has lost durable state. Under its old ID it could vote twice in a term.
pub(crate) const REPLACE_MEMBER: &str = "Replace this member. On a host that wladm manages, run `wladm store rebuild`. \
    Otherwise remove the member, add it again, and start it with empty directories and \
    --initial-cluster-state=existing. If no majority is left, restore a backup";

/// A file system. Calls block.
pub(crate) trait Disk: Debug + Send + Sync {
    /// Creates or truncates a file, and durably preallocates `size` bytes.
    fn create(&self, path: &Path, size: u64) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens a file to read it from the start.
    fn read(&self, path: &Path) -> io::Result<Box<dyn Read + Send>>;
    /// Lists the names in a directory, which is created if it is missing.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the changes of a directory's entries durable.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Runs `work` in the background.
    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>);
}

/// An open file.
pub(crate) trait DiskFile: Debug + Send + Sync {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Writes whole sectors, if possible without the page cache, which would write whole pages. They are durable only
    /// after [`DiskFile::sync`], and after an error any of them may have been written.
    fn write_sectors_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns once all that was written would survive a power cut. After an error, what was written since
    /// the last time must be written again.
    fn sync(&self) -> io::Result<()>;
    /// Durably zeroes the file from `offset` on, without making it shorter.
    fn clear_from(&self, offset: u64) -> io::Result<()>;
}

/// Whether a call failed because the disk or a quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The file system of the machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RealDisk;

impl Disk for RealDisk {
    fn create(&self, path: &Path, size: u64) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        if size > 0 {
            reserve(&file, size)?;
            file.sync_all()?;
        }
        Ok(Box::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn read(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(File::open(path)?))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        fs::create_dir_all(directory)?;
        let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().into_string()));
        names.filter_map(|name| name.map(Result::ok).transpose()).collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        File::open(directory)?.sync_all()
    }

    fn spawn_background(&self, work: Box<dyn FnOnce() + Send>) {
        std::thread::spawn(work);
    }
}

impl DiskFile for File {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn write_sectors_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if fstatfs(self).is_ok_and(|found| DIRECT_FILE_SYSTEMS.contains(&found.filesystem_type())) {
            match write_direct(self, bytes, offset) {
                // The device has larger sectors, or the file does not support direct I/O.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
                written => return written,
            }
        }
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn clear_from(&self, offset: u64) -> io::Result<()> {
        let size = self.metadata()?.len();
        self.set_len(offset)?;
        reserve(self, size.max(offset))?;
        self.sync_all()
    }
}

fn write_direct(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut buffer = vec![0_u8; bytes.len() + BUFFER_ALIGNMENT];
    let start = buffer.as_ptr().align_offset(BUFFER_ALIGNMENT);
    let aligned = &mut buffer[start..start + bytes.len()];
    aligned.copy_from_slice(bytes);
    fcntl(file, FcntlArg::F_SETFL(OFlag::O_DIRECT))?;
    let written = file.write_all_at(aligned, offset);
    fcntl(file, FcntlArg::F_SETFL(OFlag::empty()))?;
    written
}

fn reserve(file: &File, size: u64) -> io::Result<()> {
    if size == 0 {
        return Ok(());
    }
    let length = i64::try_from(size).map_err(io::Error::other)?;
    match nix::fcntl::fallocate(file, nix::fcntl::FallocateFlags::empty(), 0, length) {
        // Some file systems cannot reserve; a longer file is nearly as good.
        Err(nix::errno::Errno::EOPNOTSUPP) => file.set_len(size),
        done => done.map_err(io::Error::from),
    }
}
