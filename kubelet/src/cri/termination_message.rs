//! A container's termination message, from its `terminationMessagePath` or the end of its log.

use std::fs::OpenOptions;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;

use super::message::ContainerStatus;
use super::{labels, logs};

/// Upstream's limits on a message, and on the log tail that replaces a missing one.
const MAX_MESSAGE_BYTES: u64 = 4096;
const MAX_LOG_LINES: usize = 80;
const MAX_LOG_BYTES: usize = 2048;

/// Returns the runtime's message and the termination message of an exited container.
pub(crate) fn read(status: &ContainerStatus) -> String {
    let annotation = |key: &str| status.annotations.get(key).map(String::as_str).unwrap_or_default();
    let path = annotation(labels::MESSAGE_PATH);
    let file = status.mounts.iter().find(|mount| !path.is_empty() && mount.container_path == path);
    let mut words = file.and_then(|mount| tail(&mount.host_path, MAX_MESSAGE_BYTES).ok()).unwrap_or_default();
    let may_use_log = annotation(labels::MESSAGE_POLICY) == "FallbackToLogsOnError" && status.exit_code != 0;
    if words.is_empty() && may_use_log && status.reason != "ContainerCannotRun" {
        words = logs::last_lines(&status.log_path, MAX_LOG_LINES, MAX_LOG_BYTES);
    }
    let separator = if status.message.is_empty() || words.is_empty() { "" } else { ": " };
    format!("{}{separator}{words}", status.message)
}

/// The last bytes of a file.
fn tail(path: &str, limit: u64) -> std::io::Result<String> {
    // Non-blocking, because the container may have put a FIFO there.
    let mut file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::stat::Mode;

    #[test]
    fn a_fifo_at_the_termination_message_path_does_not_block() {
        let directory = tempfile::tempdir().unwrap();
        let (file, pipe) = (directory.path().join("file"), directory.path().join("pipe"));
        std::fs::write(&file, "last words").unwrap();
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        assert_eq!(tail(file.to_str().unwrap(), 5).unwrap(), "words");
        assert_eq!(tail(pipe.to_str().unwrap(), 5).unwrap_or_default(), "");
    }
}
