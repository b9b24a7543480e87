//! Runs host commands with a timeout: `systemctl`, `busctl`, `iptables` and `mount`.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// A little above the 25 s after which the tools give up on a D-Bus call.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the command to its end and returns its standard output. An error names the binary and quotes its
/// standard error. Cancelling kills it.
pub(crate) async fn run(command: &mut Command) -> io::Result<String> {
    let binary = command.as_std().get_program().to_string_lossy().into_owned();
    // Only the kubelet itself may notify systemd.
    command.env_remove("NOTIFY_SOCKET");
    let output = tokio::time::timeout(TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output())
        .await
        .map_err(|_| io::Error::other(format!("{binary} did not finish within {} s", TIMEOUT.as_secs())))?
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run {binary}: {error}")))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{binary} failed ({}): {}", output.status, message.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
