//! The write-ahead log (WAL): raft entries and HardState, made durable before anything is acknowledged.
//!
//! The log is a sequence of segment files. Each holds frames: a header and a payload, each with its CRC. One frame is
//! written and one fdatasync made for a whole batch of writes, and nothing else is written before that has succeeded.
//! So a crash can only tear the last frame, which is truncated since nothing in it was acknowledged. Damage anywhere
//! else means that acknowledged writes are lost, and the log fails to open.

mod segment;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use thiserror::Error;
use tracing::{info, warn};

use crate::disk::{self, Disk, REPLACE_MEMBER};
use crate::planted::{Bug, planted};
use segment::{Frames, Segment};

/// A member's segments: a new one begins once the last has this many bytes. Space is reserved ahead.
pub(crate) const SEGMENT_SIZE: u64 = 64 << 20;
/// File name of a segment that is not in use yet.
const PREPARED: &str = "next.part";

/// Why the log cannot be used.
#[derive(Debug, Error)]
pub(crate) enum WalError {
    /// A file system call failed.
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Bytes that were once safe on disk have changed.
    #[error(
        "{path} is damaged at byte {offset}, before the end of the log: acknowledged writes may be missing. \
         Check the disk. {REPLACE_MEMBER}"
    )]
    Damaged { path: PathBuf, offset: u64 },
    /// A file between two others is gone.
    #[error("{0} is missing from the log. {REPLACE_MEMBER}")]
    Missing(PathBuf),
}

impl WalError {
    /// Whether the disk is full.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if disk::is_full(source))
    }

    fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}

/// Whether a write should cost the least time or the fewest bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Whole pages are written, since many disks are slower at parts of one.
    Busy,
    /// Only the frame's sectors are written.
    Idle,
}

/// An open log, at its end.
#[derive(Debug)]
pub(crate) struct Wal {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    current: Segment,
    /// Finished segments with the highest position in each.
    finished: VecDeque<(PathBuf, u64)>,
    /// Highest position in the current segment.
    position: u64,
    /// The next segment, being made ready so that nobody has to wait for its space.
    next: Option<Receiver<Result<Segment, WalError>>>,
    segment_size: u64,
}

impl Wal {
    /// Whether a log was ever begun in the directory.
    pub(crate) fn exists(disk: &dyn Disk, directory: &Path) -> Result<bool, WalError> {
        Ok(!segment_numbers(disk, directory)?.is_empty())
    }

    /// Opens the log, or begins one, and gives every frame in it to `replay`, oldest first.
    pub(crate) fn open<E: From<WalError>>(
        disk: Arc<dyn Disk>,
        directory: &Path,
        segment_size: u64,
        mut replay: impl FnMut(u64, Vec<u8>) -> Result<(), E>,
    ) -> Result<Self, E> {
        let numbers = segment_numbers(&*disk, directory)?;
        let mut finished = VecDeque::new();
        for pair in numbers.windows(2) {
            if pair[0] + 1 != pair[1] {
                return Err(WalError::Missing(segment_path(directory, pair[0] + 1)).into());
            }
        }
        let (mut position, mut current, mut before) = (0, None, None);
        for (nth, number) in numbers.iter().enumerate() {
            let path = segment_path(directory, *number);
            let is_last = nth + 1 == numbers.len();
            position = 0;
            let mut frames = Frames::open(&*disk, &path, *number, before.take())?;
            while let Some((at, payload)) = frames.next() {
                position = position.max(at);
                replay(at, payload)?;
            }
            let torn = frames.check_end(is_last)?;
            if is_last {
                current = Some(Segment::reopen(&*disk, frames, torn)?);
            } else {
                finished.push_back((path, position));
                before = Some(frames);
            }
        }
        let current = match current {
            Some(segment) => segment,
            None => Segment::create(&*disk, &segment_path(directory, 1), 1, segment_size)?,
        };
        disk.sync_directory(directory).map_err(WalError::io("sync", directory))?;
        info!(segments = finished.len() + 1, "write-ahead log is open");
        let directory = directory.to_owned();
        Ok(Self { disk, directory, current, finished, position, next: None, segment_size })
    }

    /// Writes a frame, whose payload `fill` appends to a buffer, and returns once it is durable. `position` is its last
    /// raft index, for [`Wal::release`]. After an error only the same frame may follow: it overwrites what may have
    /// arrived.
    pub(crate) fn append(
        &mut self,
        position: u64,
        load: Load,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), WalError> {
        if self.current.end() >= self.segment_size {
            self.rotate()?;
        }
        self.current.append(position, load, fill)?;
        self.position = self.position.max(position);
        if self.next.is_none() && self.current.end() > self.segment_size / 2 {
            self.prepare_next();
        }
        Ok(())
    }

    /// Preallocates the next segment in the background, under a temporary name.
    fn prepare_next(&mut self) {
        let (disk, path) = (self.disk.clone(), self.directory.join(PREPARED));
        let (number, size) = (self.current.number() + 1, self.segment_size);
        let (done, next) = std::sync::mpsc::channel();
        self.next = Some(next);
        self.disk.spawn_background(Box::new(move || {
            let made = Segment::create(&*disk, &path, number, size);
            if made.is_err() {
                // A full disk may have given a part of the space.
                let _ = disk.remove(&path);
            }
            let _ = done.send(made);
        }));
    }

    /// Deletes the preallocated segment to free its space. It is created again when it is due.
    pub(crate) fn drop_preallocated(&mut self) {
        if self.next.take().is_some_and(|next| matches!(next.recv(), Ok(Ok(_)))) {
            let _ = self.disk.remove(&self.directory.join(PREPARED));
        }
    }

    fn rotate(&mut self) -> Result<(), WalError> {
        if self.next.is_none() {
            self.prepare_next();
        }
        let prepared = self.next.take().and_then(|next| next.recv().ok());
        let mut next = prepared.expect("whoever makes a segment says how it went")?;
        next.rename(&*self.disk, segment_path(&self.directory, next.number()))?;
        if !planted(Bug::NameNotSynced) {
            self.disk.sync_directory(&self.directory).map_err(WalError::io("sync", &self.directory))?;
        }
        let path = segment_path(&self.directory, self.current.number());
        self.finished.push_back((path, self.position));
        self.current = next;
        self.position = 0;
        Ok(())
    }

    /// Deletes the files in which no position is above `upto`: their contents are in a checkpoint. One frame always
    /// stays, as it may hold what no checkpoint does.
    pub(crate) fn release(&mut self, upto: u64) {
        let needed = usize::from(self.current.end() == 0);
        while let Some((path, _)) = self.finished.front().filter(|(_, position)| *position <= upto)
            && self.finished.len() > needed
        {
            if let Err(error) = self.disk.remove(path) {
                warn!(path = %path.display(), %error, "cannot remove an old WAL segment");
                return;
            }
            self.finished.pop_front();
        }
    }
}

fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}.wal"))
}

fn segment_numbers(disk: &dyn Disk, directory: &Path) -> Result<Vec<u64>, WalError> {
    let names = disk.list(directory).map_err(WalError::io("list", directory))?;
    let number = |name: &String| u64::from_str_radix(name.strip_suffix(".wal")?, 16).ok();
    let mut numbers: Vec<_> = names.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests;
