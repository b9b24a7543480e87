//! The agent's Unix sockets, one for each [`Scope`]: a connection asks for a round, and receives its report as JSON.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::{Report, Scope};
use crate::files;
use crate::node::host::Host;

const DIRECTORY: &str = "/run/windlass/health";
const GATING_SOCKET: &str = "agent.sock";
const ALL_SOCKET: &str = "all.sock";
/// Covers a round that is under way and the requested one, when every probe and call in them times out.
const TIMEOUT: Duration = Duration::from_secs(90);
const MAX_REPORT_BYTES: u64 = 1 << 20;

/// The agent's end of the sockets.
pub struct Listener {
    gating: UnixListener,
    all: UnixListener,
}

/// A command that waits for a round.
pub struct Request {
    pub scope: Scope,
    stream: UnixStream,
}

impl Listener {
    /// Listens where only root can connect.
    pub fn bind() -> Result<Self> {
        Self::bind_in(Path::new(DIRECTORY))
    }

    fn bind_in(directory: &Path) -> Result<Self> {
        let listen = |name| {
            let path = directory.join(name);
            files::remove(&path)?;
            let bind = || {
                fs::create_dir_all(directory)?;
                fs::set_permissions(directory, Permissions::from_mode(0o700))?;
                UnixListener::bind(&path)
            };
            bind().with_context(|| format!("cannot listen on {}", path.display()))
        };
        Ok(Self { all: listen(ALL_SOCKET)?, gating: listen(GATING_SOCKET)? })
    }

    /// Cancel safe.
    pub async fn accept(&self) -> Result<Request> {
        Ok(tokio::select! {
            accepted = self.gating.accept() => Request { scope: Scope::Gating, stream: accepted?.0 },
            accepted = self.all.accept() => Request { scope: Scope::All, stream: accepted?.0 },
        })
    }
}

impl Request {
    /// Sends the checks of the request's scope. They fit the socket's buffer, so this does not wait for the client.
    pub async fn respond(mut self, mut report: Report) -> Result<()> {
        report.retain(|check, _| self.scope.includes(*check));
        Ok(self.stream.write_all(&serde_json::to_vec(&report)?).await?)
    }
}

/// Has the agent run a round of the gating checks.
pub(crate) async fn request(host: &Host) -> Result<Report> {
    request_scope(host, Scope::Gating).await
}

/// Like [`request`], for the checks of `scope` that both this wladm and the agent know.
pub async fn request_scope(host: &Host, scope: Scope) -> Result<Report> {
    if host.settings.witness {
        return Ok(Report::new());
    }
    let exchange = exchange(Path::new(DIRECTORY), scope);
    match timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| Err(anyhow!("no response in {TIMEOUT:?}"))) {
        Ok(report) => Ok(report),
        Err(error) => {
            let log = host.supervisor.log(crate::node::services::AGENT);
            Err(anyhow!("the agent ran no checks ({error:#}): see {log}"))
        }
    }
}

async fn exchange(directory: &Path, scope: Scope) -> Result<Report> {
    let socket = match scope {
        Scope::Gating => GATING_SOCKET,
        Scope::All => ALL_SOCKET,
    };
    let stream = UnixStream::connect(directory.join(socket)).await?;
    let mut bytes = Vec::new();
    stream.take(MAX_REPORT_BYTES).read_to_end(&mut bytes).await?;

    let mut report = Report::new();
    for (name, outcome) in serde_json::from_slice::<BTreeMap<String, Value>>(&bytes)? {
        // The agent of a later release may have more checks.
        if let Ok(check) = serde_json::from_value(name.into()) {
            report.insert(check, serde_json::from_value(outcome)?);
        }
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Check, Outcome};

    #[tokio::test]
    async fn each_socket_gives_the_checks_of_its_scope() {
        let directory = tempfile::tempdir().unwrap();
        let listener = Listener::bind_in(directory.path()).unwrap();
        let report = Report::from(Check::ALL.map(|check| (check, Outcome::Passed(String::new()))));
        let serve = async || listener.accept().await.unwrap().respond(report.clone()).await.unwrap();

        let mut gating = UnixStream::connect(directory.path().join("agent.sock")).await.unwrap();
        serve().await;
        let mut text = String::new();
        gating.read_to_string(&mut text).await.unwrap();
        assert_eq!(
            text,
            r#"{"Store":{"Passed":""},"PodNetwork":{"Passed":""},"Service":{"Passed":""},"Dns":{"Passed":""}}"#
        );

        let (all, ()) = tokio::join!(exchange(directory.path(), Scope::All), serve());
        assert_eq!(all.unwrap(), report);
    }

    #[tokio::test]
    async fn an_agent_of_another_release_gives_the_checks_that_both_know() {
        let directory = tempfile::tempdir().unwrap();
        let listener = Listener::bind_in(directory.path()).unwrap();
        let serve = async {
            let mut stream = listener.all.accept().await.unwrap().0;
            stream.write_all(br#"{"Dns":{"Passed":""},"Later":{"Unheard":1}}"#).await.unwrap();
        };

        let (report, ()) = tokio::join!(exchange(directory.path(), Scope::All), serve);
        assert_eq!(report.unwrap(), [(Check::Dns, Outcome::Passed(String::new()))].into());
    }
}
