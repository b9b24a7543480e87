//! Renames a container log above its size limit, and has the runtime reopen it. Upstream: `ContainerLogManager`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use tracing::warn;

use crate::cri::Runtime;
use crate::cri::message::ReopenContainerLogRequest;
use crate::host::files::entries;

/// The extension of a rotated file.
const TIME_FORMAT: &str = "%Y%m%d-%H%M%S";

/// Limits of one container's logs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Bytes at which a log is rotated.
    pub(crate) bytes: u64,
    /// The number of files kept, including the current one.
    pub(crate) files: usize,
}

/// Rotates a running container's log if it is too large.
pub(crate) async fn rotate(runtime: &dyn Runtime, container: &str, log: &Path, limits: Limits) {
    match std::fs::metadata(log) {
        Ok(file) if file.len() >= limits.bytes => {}
        // The kubelet stopped between rename and reopen: the runtime still writes to the renamed file.
        Err(error) if error.kind() == ErrorKind::NotFound && log.is_absolute() => {
            reopen(runtime, container).await;
            return;
        }
        _ => return,
    }
    let moved = next_rotated(log, Timestamp::now());
    if let Err(error) = std::fs::rename(log, &moved) {
        return warn!(container, %error, "cannot rotate a container log");
    }
    if !reopen(runtime, container).await {
        // The runtime still writes to the moved file: put it back, or users would see nothing more.
        let _ = std::fs::rename(&moved, log);
        return;
    }
    for old in excess_files(log, limits.files) {
        let _ = std::fs::remove_file(old);
    }
}

/// The name for the next rotated file. Names order the files, so it follows the newest even if the clock has stepped
/// back: the newest lines would otherwise be the first to be deleted.
fn next_rotated(log: &Path, now: Timestamp) -> PathBuf {
    let after_newest = newest_rotated(log).and_then(|newest| {
        let time = DateTime::strptime(TIME_FORMAT, newest.extension()?.to_str()?).ok()?;
        time.checked_add(SignedDuration::from_secs(1)).ok()
    });

    let time = Offset::UTC.to_datetime(now).max(after_newest.unwrap_or(DateTime::MIN));
    PathBuf::from(format!("{}.{}", log.display(), time.strftime(TIME_FORMAT)))
}

async fn reopen(runtime: &dyn Runtime, container: &str) -> bool {
    let request = ReopenContainerLogRequest { container_id: container.to_owned() };
    let response = runtime.reopen_container_log(request).await;
    response.inspect_err(|error| warn!(container, %error, "cannot reopen a rotated container log")).is_ok()
}

/// The file that the log was last moved to.
pub(super) fn newest_rotated(log: &Path) -> Option<PathBuf> {
    excess_files(log, 1).pop()
}

/// Whether `file` has the name of one of the log's rotated files.
pub(super) fn is_rotated(log: &Path, file: &Path) -> bool {
    file.file_stem() == log.file_name()
}

/// The file that the log was moved to next after `file`.
pub(super) fn rotated_after(log: &Path, file: &Path) -> Option<PathBuf> {
    excess_files(log, 1).into_iter().find(|next| is_rotated(log, next) && next.file_name() > file.file_name())
}

/// Removes a log with all its rotated files.
pub(crate) fn remove(log: &Path) {
    for file in excess_files(log, 1).iter().map(PathBuf::as_path).chain([log]) {
        let _ = std::fs::remove_file(file);
    }
}

/// Rotated files of a log beyond those to keep, oldest first.
fn excess_files(log: &Path, files: usize) -> Vec<PathBuf> {
    let (Some(directory), Some(name)) = (log.parent(), log.file_name().and_then(|name| name.to_str())) else {
        return Vec::new();
    };
    let prefix = format!("{name}.");
    let rotated = entries(directory).filter(|(name, _)| name.starts_with(&prefix));
    let mut rotated: Vec<_> = rotated.map(|(_, path)| path).collect();
    rotated.sort();
    let keep = files.saturating_sub(1);
    rotated.truncate(rotated.len().saturating_sub(keep));
    rotated
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::tests::fake::FakeRuntime;

    #[tokio::test]
    async fn a_large_log_is_rotated_and_a_missing_one_is_reopened() {
        let (runtime, directory) = (FakeRuntime::default(), tempfile::tempdir().unwrap());
        let log = directory.path().join("0.log");
        let reopened = || runtime.calls().len();
        std::fs::write(&log, "text").unwrap();
        rotate(&runtime, "c", &log, Limits { bytes: 5, files: 2 }).await;
        assert!(log.exists() && reopened() == 0, "small enough");
        rotate(&runtime, "c", &log, Limits { bytes: 4, files: 2 }).await;
        assert!(!log.exists() && reopened() == 1);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
        rotate(&runtime, "c", &log, Limits { bytes: 4, files: 2 }).await;
        assert_eq!(reopened(), 2);
    }

    #[tokio::test]
    async fn the_newest_lines_are_kept_after_the_clock_has_stepped_back() {
        let (runtime, directory) = (FakeRuntime::default(), tempfile::tempdir().unwrap());
        let log = directory.path().join("0.log");
        std::fs::write(directory.path().join("0.log.29991231-235959"), "first").unwrap();

        for text in ["second", "third"] {
            std::fs::write(&log, text).unwrap();
            rotate(&runtime, "c", &log, Limits { bytes: 1, files: 3 }).await;
        }

        let kept = excess_files(&log, 1).into_iter().map(|file| std::fs::read_to_string(file).unwrap());
        assert_eq!(Vec::from_iter(kept), ["second", "third"]);
    }
}
