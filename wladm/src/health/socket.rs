//! The agent's Unix socket: a connection asks for a round, and receives its report as JSON.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::Report;
use crate::files;
use crate::node::help_lacks;
use crate::node::host::Host;

const DIRECTORY: &str = "/run/windlass/health";
const SOCKET: &str = "/run/windlass/health/agent.sock";
/// Covers a round that is under way and the requested one, when every probe and call in them times out.
const TIMEOUT: Duration = Duration::from_secs(90);
const MAX_REPORT_BYTES: u64 = 1 << 20;

/// Listens where only root can connect.
pub(crate) fn listen() -> Result<UnixListener> {
    files::remove(Path::new(SOCKET))?;
    let bind = || {
        fs::create_dir_all(DIRECTORY)?;
        fs::set_permissions(DIRECTORY, Permissions::from_mode(0o700))?;
        UnixListener::bind(SOCKET)
    };
    bind().with_context(|| format!("cannot listen on {SOCKET}"))
}

/// Sends the report. It fits the socket's buffer, so this does not wait for the client.
pub(crate) async fn respond(mut stream: UnixStream, report: &Report) -> Result<()> {
    Ok(stream.write_all(&serde_json::to_vec(report)?).await?)
}

/// Has the agent run a round. `None` if it is of a release without checks.
pub(crate) async fn request(host: &Host) -> Result<Option<Report>> {
    if host.settings.witness {
        return Ok(Some(Report::new()));
    }
    let exchange = async {
        let mut bytes = Vec::new();
        UnixStream::connect(SOCKET).await?.take(MAX_REPORT_BYTES).read_to_end(&mut bytes).await?;
        anyhow::Ok(serde_json::from_slice(&bytes)?)
    };
    match timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| Err(anyhow!("no response in {TIMEOUT:?}"))) {
        Ok(report) => Ok(Some(report)),
        Err(_) if is_earlier_release(host) => Ok(None),
        Err(error) => {
            let log = host.supervisor.log(crate::node::services::AGENT);
            Err(anyhow!("the agent ran no checks ({error:#}): see {log}"))
        }
    }
}

/// The command `preflight` came with the checks.
fn is_earlier_release(host: &Host) -> bool {
    help_lacks(&host.wladm, &["--help"], "preflight")
}
