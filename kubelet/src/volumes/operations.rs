//! Runs the file operations on a volume, whose server or FUSE daemon may hang, off the async threads.
//! Upstream: `nestedpendingoperations`.
//!
//! A system call cannot be cancelled, so an operation outlives a caller that gives up. It stays on record until it
//! returns, which bounds the threads that a hung filesystem holds however many pods come and go.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use process::mounts::{self, MOUNT_INFO};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// How long a caller waits for its turn and for a few system calls.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The most operations on one network filesystem, or on one path of any other.
pub(super) const MAX_PER_FILESYSTEM: usize = 16;
/// How long the list of network mounts is used. An outdated one only groups operations less well.
const MOUNTS_CACHE_TIME: Duration = Duration::from_secs(1);

static RUNNING: Mutex<Vec<Arc<Operation>>> = Mutex::new(Vec::new());
static FINISHED: Notify = Notify::const_new();
static NETWORK_MOUNTS: Mutex<Option<NetworkMounts>> = Mutex::new(None);

/// Runs a few system calls on `path`. Fails with `TimedOut` after [`TIMEOUT`], and at once while earlier ones on
/// that path are overdue. `work` may then still run, so it must destroy nothing.
pub(crate) async fn quick<T: Send + 'static, E: From<io::Error> + Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    Operation::new(path).with_deadline().run(work).await?
}

/// A [`quick`] operation that mounts `source` at `target` in a pod's directory. One runs at a time for each target.
/// Access `source` in an operation of its own first: a mount that hangs delays the pod's removal.
pub(super) async fn mount<T: Send + 'static, E: From<io::Error> + Send + 'static>(
    source: &Path,
    target: &Path,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    Operation { target: Some(target.to_owned()), ..Operation::new(source) }.with_deadline().run(work).await?
}

/// Runs work on `path` that may take any time, such as a walk. Only the wait for its turn times out.
pub(super) async fn slow<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    Operation::new(path).run(work).await?
}

/// Waits for the mounts below `directory` whose callers have given up. They must not appear after its teardown.
pub(super) async fn wait_for_mounts(directory: &Path) -> io::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let finished = FINISHED.notified();
        let pending = RUNNING.lock().iter().find(|other| other.mounts_below(directory)).cloned();
        let Some(pending) = pending else { return Ok(()) };
        timeout_at(deadline, finished).await.map_err(|_| pending.timed_out())?;
    }
}

/// Whether any operation has yet to return.
pub(crate) fn is_any_running() -> bool {
    !RUNNING.lock().is_empty()
}

struct Operation {
    path: PathBuf,
    filesystem: Filesystem,
    target: Option<PathBuf>,
    deadline: Option<Instant>,
}

/// What hangs as a whole.
#[derive(PartialEq, Eq)]
enum Filesystem {
    /// A network or FUSE filesystem, by its device number.
    Network(Vec<u8>),
    /// Any other path counts alone: it may lead through a link to a hung mount, which must not stall its neighbours.
    Unknown(PathBuf),
}

impl Operation {
    fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), filesystem: Filesystem::of(path), target: None, deadline: None }
    }

    fn with_deadline(self) -> Self {
        Self { deadline: Some(Instant::now() + TIMEOUT), ..self }
    }

    async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let operation = Arc::new(self);
        let turn = Turn::wait(&operation).await?;

        let done = super::blocking(move || {
            let _turn = turn;
            Ok(work())
        });
        match operation.deadline {
            Some(deadline) => timeout_at(deadline, done).await.map_err(|_| operation.timed_out())?,
            None => done.await,
        }
    }

    fn mounts_below(&self, directory: &Path) -> bool {
        self.target.as_ref().is_some_and(|target| target.starts_with(directory))
    }

    fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= Instant::now())
    }

    fn timed_out(&self) -> io::Error {
        let message = format!("the filesystem of {} does not respond", self.path.display());
        io::Error::new(io::ErrorKind::TimedOut, message)
    }
}

/// An operation's entry in [`RUNNING`].
struct Turn(Arc<Operation>);

impl Turn {
    async fn wait(operation: &Arc<Operation>) -> io::Result<Self> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let finished = FINISHED.notified();
            if let Some(turn) = Self::try_take(operation)? {
                return Ok(turn);
            }
            timeout_at(deadline, finished).await.map_err(|_| operation.timed_out())?;
        }
    }

    fn try_take(operation: &Arc<Operation>) -> io::Result<Option<Self>> {
        let mut running = RUNNING.lock();
        let neighbours = || running.iter().filter(|other| other.filesystem == operation.filesystem);
        if neighbours().any(|other| other.path == operation.path && other.is_overdue()) {
            return Err(operation.timed_out());
        }

        let is_target_busy =
            operation.target.is_some() && running.iter().any(|other| other.target == operation.target);
        if neighbours().count() >= MAX_PER_FILESYSTEM || is_target_busy {
            return Ok(None);
        }

        running.push(operation.clone());
        Ok(Some(Self(operation.clone())))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        RUNNING.lock().retain(|other| !Arc::ptr_eq(other, &self.0));
        FINISHED.notify_waiters();
    }
}

impl Filesystem {
    /// Goes by the mount table, without touching `path`.
    fn of(path: &Path) -> Self {
        let mut cached = NETWORK_MOUNTS.lock();
        cached.take_if(|mounts| mounts.read_at.elapsed() > MOUNTS_CACHE_TIME);
        let mounts = cached.get_or_insert_with(NetworkMounts::read);

        let around = mounts.devices.iter().filter(|(point, _)| path.starts_with(point));
        match around.max_by_key(|(point, _)| point.as_os_str().len()) {
            Some((_, device)) => Self::Network(device.clone()),
            None => Self::Unknown(path.to_owned()),
        }
    }
}

struct NetworkMounts {
    read_at: std::time::Instant,
    /// Mount points, each with its filesystem's device number.
    devices: Vec<(PathBuf, Vec<u8>)>,
}

impl NetworkMounts {
    fn read() -> Self {
        let table = std::fs::read(MOUNT_INFO).unwrap_or_default();
        let network = mounts::parse(&table).filter(mounts::Mount::has_server);
        let devices = network.map(|mount| (mount.point, mount.device.to_vec())).collect();
        Self { read_at: std::time::Instant::now(), devices }
    }
}

/// Makes the next operation read the mount table, after a test has changed it.
#[cfg(test)]
pub(super) fn forget_mounts() {
    *NETWORK_MOUNTS.lock() = None;
}

/// How many threads the operations below `directory` hold.
#[cfg(test)]
pub(super) fn count_below(directory: &Path) -> usize {
    RUNNING.lock().iter().filter(|operation| operation.path.starts_with(directory)).count()
}
