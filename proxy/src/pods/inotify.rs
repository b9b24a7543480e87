//! Waits for changes in directories.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const EVENTS: u32 = libc::IN_CREATE | libc::IN_CLOSE_WRITE | libc::IN_MOVE | libc::IN_DELETE;

pub(super) struct Inotify(AsyncFd<File>);

impl Inotify {
    pub(super) fn open() -> io::Result<Self> {
        // SAFETY: the call takes no pointer.
        let descriptor = Errno::result(unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) })?;
        // SAFETY: the descriptor is open, and its only owner is the file, which is never replaced.
        Ok(Self(unsafe { AsyncFd::register(File::from_raw_fd(descriptor)) }?))
    }

    /// Adds a directory; adding it again changes nothing.
    pub(super) fn watch(&self, directory: &Path) -> io::Result<()> {
        let path = CString::new(directory.as_os_str().as_bytes())?;
        // SAFETY: the path is NUL-terminated and outlives the call.
        Errno::result(unsafe { libc::inotify_add_watch(self.0.as_raw_fd(), path.as_ptr(), EVENTS) })?;
        Ok(())
    }

    /// Waits for events and discards them.
    pub(super) async fn changed(&self) -> io::Result<()> {
        self.0.async_io(Interest::READABLE, |mut file| file.read(&mut [0; 4096])).await.map(drop)
    }
}
