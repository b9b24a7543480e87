//! Both ends of the SSH session by which a workstation holds the lock of `operation` on a host.
//!
//! The workstation sends heartbeats, since sshd may keep the session of a dead workstation for hours.

use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::process::{Child, ChildStdin};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use wladm_host::operation::{self, Holder};
use wladm_host::progress::Timeout;

/// The line by which the host says that it has the lock.
pub(super) const LOCKED: &str = "wladm-locked";
const HEARTBEAT: u8 = b'\n';
const RELEASE: u8 = b'.';
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The workstation's end.
pub(super) struct Session {
    release: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Session {
    pub(super) fn keep(mut ssh: Child, input: ChildStdin) -> Self {
        let (release, released) = oneshot::channel();
        let task = tokio::spawn(async move {
            // The next step on that host reports a session that has broken.
            let _ = send_heartbeats(input, released).await;
            let _ = timeout(CLOSE_TIMEOUT, ssh.wait()).await;
        });
        Self { release, task }
    }

    pub(super) async fn close(self) {
        drop(self.release);
        let _ = self.task.await;
    }
}

/// The host's end. Returns only if it cannot take the lock.
pub(super) async fn serve(holder: &Holder, input: impl AsyncRead + Unpin, limit: Timeout) -> Result<()> {
    let lock = operation::lock_for(holder, limit).await?;
    println!("\n{LOCKED}");

    // A killed workstation may have left a step running on another host, which keeps renewing the Lease.
    if is_released(input).await {
        drop(lock.into_owner());
    }
    // The runtime would wait for its read of standard input.
    std::process::exit(0)
}

async fn send_heartbeats(
    mut output: impl AsyncWrite + Unpin,
    mut released: oneshot::Receiver<()>,
) -> Result<()> {
    while timeout(HEARTBEAT_INTERVAL, &mut released).await.is_err() {
        output.write_u8(HEARTBEAT).await?;
    }
    Ok(output.write_u8(RELEASE).await?)
}

/// Waits for the end of the session. Returns false if the workstation was killed or has fallen silent.
async fn is_released(mut input: impl AsyncRead + Unpin) -> bool {
    loop {
        match timeout(SILENCE_TIMEOUT, input.read_u8()).await {
            Ok(Ok(HEARTBEAT)) => {}
            last => return matches!(last, Ok(Ok(RELEASE))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_session_lasts_only_as_long_as_its_workstation() {
        let (workstation, mut host) = tokio::io::duplex(1);
        let (release, released) = oneshot::channel();
        tokio::spawn(send_heartbeats(workstation, released));
        timeout(SILENCE_TIMEOUT * 10, is_released(&mut host)).await.unwrap_err();
        drop(release);
        assert!(is_released(host).await);

        let (_suspended, host) = tokio::io::duplex(1);
        assert!(!is_released(host).await);
        assert!(!is_released(tokio::io::empty()).await);
    }
}
