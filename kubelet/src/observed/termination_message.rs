//! A container's last words: from the file it may write them to, or from the end of its log.

use std::fs::OpenOptions;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;

use crate::cri::message::ContainerStatus;
use crate::{identity, logs};

/// Bytes of a message, and lines and bytes of a log that stands in for one.
const MESSAGE_BYTES: u64 = 4096;
const LOG_LINES: usize = 80;
const LOG_BYTES: usize = 2048;

/// The runtime's own message and the container's, for a container that has ended.
pub(crate) fn of(status: &ContainerStatus) -> String {
    let note = |key: &str| status.annotations.get(key).map(String::as_str).unwrap_or_default();
    let path = note(identity::MESSAGE_PATH);
    let file = status.mounts.iter().find(|mount| !path.is_empty() && mount.container_path == path);
    let mut words = file.and_then(|mount| tail(&mount.host_path, MESSAGE_BYTES).ok()).unwrap_or_default();
    let may_use_log = note(identity::MESSAGE_POLICY) == "FallbackToLogsOnError" && status.exit_code != 0;
    if words.is_empty() && may_use_log && status.reason != "ContainerCannotRun" {
        words = logs::last_lines(&status.log_path, LOG_LINES, LOG_BYTES);
    }
    match (status.message.is_empty(), words.is_empty()) {
        (true, _) => words,
        (false, true) => status.message.clone(),
        (false, false) => format!("{}: {words}", status.message),
    }
}

/// The last bytes of a file.
fn tail(path: &str, limit: u64) -> std::io::Result<String> {
    // The container may have put a pipe there, which nobody will ever write to.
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
    fn a_pipe_in_place_of_the_file_stops_nobody() {
        let folder = tempfile::tempdir().unwrap();
        let (file, pipe) = (folder.path().join("file"), folder.path().join("pipe"));
        std::fs::write(&file, "last words").unwrap();
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        assert_eq!(tail(file.to_str().unwrap(), 5).unwrap(), "words");
        assert_eq!(tail(pipe.to_str().unwrap(), 5).unwrap_or_default(), "");
    }
}
