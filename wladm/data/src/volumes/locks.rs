//! The file locks by which a control plane's processes show that they are at work on volumes. A journal whose
//! coordinator does not hold its lock is abandoned. docs/develop/architecture.md has the order of all locks.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep};

const MOVES: &str = "/run/windlass/volume-move.lock";
const STOPS: &str = "/run/windlass/backup-stop.lock";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Fails while another process of this host moves or recovers volumes.
pub(crate) fn moves() -> Result<File> {
    let file = open(MOVES)?;
    file.try_lock().ok().context("this host is moving another volume: see `wladm volume list`")?;
    Ok(file)
}

/// Waits until no process of this host moves or recovers volumes, but no longer than `limit`.
pub(crate) async fn await_moves(limit: Duration) {
    let deadline = Instant::now() + limit;
    while moves().is_err() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// Held while a backup has pods stopped. It is shared, and so excludes no other work.
pub(crate) fn stop() -> Result<File> {
    let file = open(STOPS)?;
    file.lock_shared()?;
    Ok(file)
}

/// Whether a backup on this host holds the lock of [`stop`].
pub(super) fn has_stop() -> Result<bool> {
    Ok(open(STOPS)?.try_lock().is_err())
}

fn open(path: &str) -> Result<File> {
    File::create(path).with_context(|| format!("cannot open {path}"))
}
