//! Reads a tree that a pod may be changing. Each inode is opened with `O_PATH | O_NOFOLLOW` before it is examined, so
//! the pod cannot swap in a link to the host's files, or a FIFO that blocks.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, readlinkat};
use nix::libc;
use nix::sys::stat::Mode;
use wladm_host::node::mounts;

use super::{Inode, MAX_DEPTH, Record, UNSUPPORTED, pinned, xattr};

pub(super) const MAX_HARD_LINKED_FILES: u32 = 1_000_000;
/// A pod's lease on a file delays its opening by up to 45 seconds. Many of them would look like a node that has stalled.
const MAX_LEASE_WAIT: Duration = Duration::from_mins(1);
/// File timestamps come from a clock that lags by up to one timer tick.
pub(crate) const TIMESTAMP_LAG: SignedDuration = SignedDuration::from_millis(10);
/// Covers a step of the clock between the start of a copy and that of its walk.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// Takes a tree in the order of its stream.
pub(super) trait Visitor {
    fn record(&mut self, record: &Record) -> Result<()>;

    /// Takes the data of the regular file whose [`Record::Inode`] came last, and returns the size of its copy.
    fn contents(&mut self, file: &File, metadata: &Metadata) -> Result<u64>;

    /// May add to the record of what is neither a directory nor a regular file. `handle` is open with `O_PATH`.
    fn special_file(&mut self, _handle: &File, _inode: &mut Inode) -> Result<()> {
        Ok(())
    }

    /// Takes the name of a socket, which has no record.
    fn socket(&mut self, _name: &OsStr) -> Result<()> {
        Ok(())
    }
}

/// Visits the tree at `root`, and returns how many files were modified after `start`. Sockets are left out.
pub(super) fn walk(root: &Path, start: Timestamp, visitor: &mut dyn Visitor) -> Result<u64> {
    let handle = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(root);
    let handle = handle.with_context(|| format!("cannot read {}", root.display()))?;
    let mut walk = Walk {
        visitor,
        start: start - TIMESTAMP_LAG,
        began: (Timestamp::now(), Instant::now()),
        is_remote: mounts::outlasts_host(root),
        device: handle.metadata()?.dev(),
        path: root.to_owned(),
        links: HashMap::new(),
        hasher: RandomState::new(),
        lease_wait: Duration::ZERO,
        changed: 0,
    };

    // The path comes last, as it may be so long that the message is cut off.
    let walked = walk.inode(&handle, OsStr::new(""), 0);
    walked.map_err(|error| anyhow!("{error:#}, at {}", walk.path.display()))?;
    Ok(walk.changed)
}

/// Whether a file with this ctime may have been written since `start`. The clock shows `now`, and would show `steady` if
/// nobody had set it meanwhile. Without `steady`, the ctime is from another host's clock.
pub(super) fn may_have_changed(
    ctime: (i64, i64),
    start: Timestamp,
    now: Timestamp,
    steady: Option<Timestamp>,
) -> bool {
    let split = |time: Timestamp| (time.as_second(), i64::from(time.subsec_nanosecond()));

    // A later ctime is from when the clock was ahead, and would spoil every copy until that date.
    let latest = steady.map_or(Timestamp::MAX, |steady| now.max(steady) + MAX_CLOCK_SKEW);
    let is_set_back = now < start;
    is_set_back || (split(start)..=split(latest)).contains(&ctime)
}

struct Walk<'a> {
    visitor: &'a mut dyn Visitor,
    start: Timestamp,
    /// When the walk began, by both clocks.
    began: (Timestamp, Instant),
    /// Whether a file server sets the ctimes, by a clock that may be ahead by any amount.
    is_remote: bool,
    device: u64,
    /// The current file, for errors.
    path: PathBuf,
    /// By inode number and a hash of the birth time, as a deleted file's number is reused. The narrow types keep a
    /// million entries within 40 MiB.
    links: HashMap<([u8; 8], u32), u32>,
    hasher: RandomState,
    lease_wait: Duration,
    changed: u64,
}

impl Walk<'_> {
    fn inode(&mut self, handle: &File, name: &OsStr, depth: usize) -> Result<()> {
        let metadata = handle.metadata()?;
        ensure!(depth <= MAX_DEPTH, "{UNSUPPORTED}: they are more than {MAX_DEPTH} levels deep");
        ensure!(
            !metadata.is_dir() || metadata.dev() == self.device,
            "{UNSUPPORTED}: another filesystem is mounted among them"
        );
        if metadata.file_type().is_socket() {
            return self.visitor.socket(name);
        }

        let mut inode = describe(ByteString(name.as_bytes().to_vec()), &metadata);
        if metadata.nlink() > 1 && !metadata.is_dir() {
            let next = self.links.len() as u32;
            ensure!(
                next < MAX_HARD_LINKED_FILES,
                "{UNSUPPORTED}: more than {MAX_HARD_LINKED_FILES} have hard links"
            );
            let birth = self.hasher.hash_one(metadata.created().ok()) as u32;
            let link = *self.links.entry((metadata.ino().to_ne_bytes(), birth)).or_insert(next);
            if link != next {
                return self.visitor.record(&Record::HardLink { name: inode.name, link: link as usize });
            }
            inode.link = Some(link as usize);
        }

        let file = (metadata.is_dir() || metadata.is_file()).then(|| self.open(handle)).transpose()?;
        if let Some(file) = &file {
            inode.xattrs = xattr::read_all(file)?;
        } else {
            if metadata.is_symlink() {
                inode.target = ByteString(readlinkat(handle, "")?.into_vec());
            }
            self.visitor.special_file(handle, &mut inode)?;
        }
        self.visitor.record(&Record::Inode(inode))?;
        let size = match file {
            Some(file) if metadata.is_file() => self.visitor.contents(&file, &metadata)?,
            Some(directory) => self.entries(&directory, depth).map(|()| 0)?,
            None => 0,
        };

        let after = handle.metadata()?;
        let ctime = (after.ctime(), after.ctime_nsec());
        let steady = (!self.is_remote).then(|| self.began.0 + self.began.1.elapsed());
        self.changed += u64::from(may_have_changed(ctime, self.start, Timestamp::now(), steady));
        self.visitor.record(&Record::End { size })
    }

    fn open(&mut self, handle: &File) -> Result<File> {
        match File::options().read(true).custom_flags(libc::O_NONBLOCK).open(pinned(handle)) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) if error.raw_os_error() == Some(libc::ENOKEY) => {
                bail!("{UNSUPPORTED}: one is encrypted, and its key is not loaded")
            }
            file => return Ok(file?),
        }

        ensure!(
            self.lease_wait < MAX_LEASE_WAIT,
            "{UNSUPPORTED}: a process does not give up its leases on them"
        );
        let started = Instant::now();
        let file = File::open(pinned(handle))?;
        self.lease_wait += started.elapsed();
        Ok(file)
    }

    fn entries(&mut self, directory: &File, depth: usize) -> Result<()> {
        for entry in fs::read_dir(pinned(directory))? {
            let name = match entry {
                Err(error) if error.kind() == ErrorKind::NotFound => break,
                entry => entry?.file_name(),
            };
            self.path.push(&name);
            match openat(
                directory,
                &*name,
                OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC,
                Mode::empty(),
            ) {
                Err(Errno::ENOENT) => self.changed += 1,
                handle => self.inode(&handle?.into(), &name, depth + 1)?,
            }
            self.path.pop();
        }
        Ok(())
    }
}

pub(super) fn describe(name: ByteString, metadata: &Metadata) -> Inode {
    Inode {
        name,
        mode: metadata.mode(),
        uid: metadata.uid(),
        gid: metadata.gid(),
        mtime: (metadata.mtime(), metadata.mtime_nsec()),
        device: metadata.rdev(),
        ..Inode::default()
    }
}
