//! Waits for files to appear in directories and to vanish from them.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use tokio::io::unix::AsyncFd;

/// Holds at least one event with the longest file name.
const BUFFER_BYTES: usize = 1024;

/// An inotify instance. It tells only that something changed: the caller lists the directories again, so a
/// queue overflow loses nothing.
pub(crate) struct Inotify(AsyncFd<File>);

impl Inotify {
    /// Watches nothing yet. Needs a tokio runtime.
    pub(crate) fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers.
        let descriptor = unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just opened, and nothing else owns it. The `File` keeps it open.
        Ok(Self(unsafe { AsyncFd::register(File::from_raw_fd(descriptor)) }?))
    }

    /// Adds a directory, without its subdirectories. Adding it again has no effect.
    pub(crate) fn watch(&self, directory: &Path) -> io::Result<()> {
        let path = CString::new(directory.as_os_str().as_bytes())?;
        let mask = libc::IN_CREATE | libc::IN_DELETE | libc::IN_MOVE | libc::IN_MOVE_SELF;
        // SAFETY: `path` ends in NUL and outlives the call.
        let added = unsafe { libc::inotify_add_watch(self.0.as_raw_fd(), path.as_ptr(), mask) };
        if added < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Completes when a watched directory has changed since the last call. Cancel-safe.
    pub(crate) async fn changed(&self) -> io::Result<()> {
        loop {
            let mut ready = self.0.readable().await?;
            if let Ok(read) = ready.try_io(|file| file.get_ref().read(&mut [0; BUFFER_BYTES])) {
                return read.map(drop);
            }
        }
    }
}
