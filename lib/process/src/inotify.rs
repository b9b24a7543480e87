//! Waits for changes in directories, as Go's fsnotify.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

pub use nix::sys::inotify::AddWatchFlags as Events;
use nix::sys::inotify::{self, InitFlags};
use tokio::net::unix::pipe;

/// An inotify instance that reports only that something changed. The caller lists the directories again, so an
/// overflow of the kernel's queue loses nothing.
#[derive(Debug)]
pub struct Inotify {
    instance: inotify::Inotify,
    /// A duplicate of the descriptor. A pipe reader is tokio's only safe way to poll an arbitrary one.
    reader: pipe::Receiver,
    events: Events,
}

impl Inotify {
    /// Creates an instance that reports `events`. Needs a tokio runtime.
    pub fn new(events: Events) -> io::Result<Self> {
        let instance = inotify::Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let reader = pipe::Receiver::from_owned_fd_unchecked(instance.as_fd().try_clone_to_owned()?)?;
        Ok(Self { instance, reader, events })
    }

    /// Adds a directory, without its subdirectories. Adding it again has no effect.
    pub fn watch(&self, directory: &Path) -> io::Result<()> {
        self.instance.add_watch(directory, self.events)?;
        Ok(())
    }

    /// Completes when a watched directory has changed since the last call. Cancel-safe.
    pub async fn changed(&self) -> io::Result<()> {
        loop {
            self.reader.readable().await?;
            match self.reader.try_io(|| Ok(self.instance.read_events()?)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result.map(drop),
            }
        }
    }
}

/// Blocks until `path` exists; needs no runtime. The directory must exist, and the file must appear by a rename or be
/// complete when it is closed.
pub fn wait_for_file(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let instance = inotify::Inotify::init(InitFlags::IN_CLOEXEC)?;
    let events = Events::IN_MOVED_TO | Events::IN_CLOSE_WRITE | Events::IN_DELETE_SELF;
    while !path.try_exists()? {
        // Added on each round, so that a deleted directory is an error and no endless wait.
        instance.add_watch(path.parent().unwrap_or(&path), events)?;
        if !path.try_exists()? {
            instance.read_events()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn reports_each_change_once() {
        let directory = tempfile::tempdir().unwrap();
        let inotify = Inotify::new(Events::IN_CREATE).unwrap();
        inotify.watch(directory.path()).unwrap();
        for name in ["a", "b"] {
            assert!(inotify.changed().now_or_never().is_none());
            std::fs::write(directory.path().join(name), "").unwrap();
            inotify.changed().await.unwrap();
        }
        wait_for_file(&directory.path().join("a")).unwrap();
        assert!(wait_for_file(&directory.path().join("missing/a")).is_err());
    }
}
