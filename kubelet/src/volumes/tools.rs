//! Runs the host's filesystem tools, such as mkfs and fsck.
//!
//! The commands have no timeout: their time grows with the volume, and killing a repair or a resize can damage it.

use std::io;
use std::process::{Command, Stdio};

use crate::error::io_error;

/// The highest exit code with which e2fsck leaves a sound filesystem.
pub(super) const FSCK_CORRECTED: i32 = 3;
/// The most characters of a command's output in an error, which travels in an annotation of the Node.
const MAX_OUTPUT: usize = 500;

pub(super) fn command(binary: &str) -> Command {
    let mut command = Command::new(binary);
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    command
}

/// Returns the standard output of a command that exits with at most `max_code`.
pub(super) fn run(command: &mut Command, max_code: i32) -> io::Result<String> {
    run_accepting(command, |code| code <= max_code).map(|(_, stdout)| stdout)
}

/// Returns the exit code and the standard output of a command whose exit code is accepted.
pub(super) fn run_accepting(
    command: &mut Command,
    accepts: impl Fn(i32) -> bool,
) -> io::Result<(i32, String)> {
    let binary = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|error| {
        let hint = package(&binary).map(|name| format!(" (the node needs {name})")).unwrap_or_default();
        io_error(format!("cannot run {binary}{hint}"), error)
    })?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if let Some(code) = output.status.code().filter(|code| accepts(*code)) {
        return Ok((code, stdout.into_owned()));
    }

    let words = Vec::from_iter(stderr.split_whitespace().chain(stdout.split_whitespace()));
    let message = String::from_iter(words.join(" ").chars().take(MAX_OUTPUT));
    Err(io::Error::other(format!("{binary} failed ({}): {message}", output.status)))
}

fn package(binary: &str) -> Option<&'static str> {
    match binary.trim_start_matches("mkfs.") {
        "ext2" | "ext3" | "ext4" | "mke2fs" | "e2fsck" | "resize2fs" => Some("e2fsprogs"),
        "xfs" | "xfs_growfs" => Some("xfsprogs"),
        "btrfs" => Some("btrfs-progs"),
        "losetup" | "mount" | "wipefs" => Some("util-linux"),
        _ => None,
    }
}
