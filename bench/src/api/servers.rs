//! An API server on a store of its own, as processes on loopback.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rcgen::{CertificateParams, KeyPair};
use rustls::ClientConfig;
use tempfile::TempDir;

use super::connection::Connection;
use crate::cost;

/// For a server to be ready after its start.
const START: Duration = Duration::from_secs(60);

/// An API server with upstream's flags, and a store with etcd's.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) name: &'static str,
    pub(crate) server: PathBuf,
    pub(crate) store: PathBuf,
}

/// Running processes. Dropping them ends them and removes their data.
pub(crate) struct Servers {
    store: Child,
    server: Child,
    pub(super) port: u16,
    pub(super) tls: Arc<ClientConfig>,
    /// From the start of the API server on an empty store until it was ready.
    pub(super) start: Duration,
    _directory: TempDir,
}

impl Servers {
    pub(crate) async fn start(peer: &Peer, directory: &Path) -> anyhow::Result<Self> {
        let directory = tempfile::Builder::new().prefix("api-").tempdir_in(directory)?;
        let listeners: Vec<_> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
        let ports: Vec<u16> =
            listeners.iter().map(|one| Ok(one.local_addr()?.port())).collect::<std::io::Result<_>>()?;
        drop(listeners);
        let certificate = secrets(directory.path())?;
        let tls = Arc::new(process::tls::client_config(certificate.as_bytes(), None)?);
        let store = spawn(store(peer, directory.path(), ports[0], ports[1]), directory.path(), "store")?;
        // The store has its time before the clock runs.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let began = Instant::now();
        let server = spawn(server(peer, directory.path(), ports[0], ports[2]), directory.path(), "server")?;
        let (port, start) = (ports[2], Duration::ZERO);
        let mut servers = Self { store, server, port, tls, start, _directory: directory };
        while servers.answers("/readyz").await.is_err() {
            if began.elapsed() > START || servers.server.try_wait()?.is_some() {
                let log =
                    fs::read_to_string(servers._directory.path().join("server.log")).unwrap_or_default();
                bail!(
                    "{} is not ready:\n{}",
                    peer.name,
                    log.lines().rev().take(5).collect::<Vec<_>>().join("\n")
                );
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        servers.start = began.elapsed();
        Ok(servers)
    }

    /// A kubeconfig of the administrator.
    pub(crate) fn kubeconfig(&self) -> String {
        let (server, ca) =
            (format!("https://127.0.0.1:{}", self.port), self._directory.path().join("tls.crt"));
        let kubeconfig = serde_json::json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": {"server": server, "certificate-authority": ca}}],
            "users": [{"name": "bench", "user": {"token": "token"}}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        });
        kubeconfig.to_string()
    }

    async fn answers(&self, path: &str) -> anyhow::Result<()> {
        Connection::open(self).await?.get(path, "*/*").await.map(drop)
    }

    /// Processor time of both processes.
    pub(super) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        Ok(cost::cpu_seconds(self.server.id())? + cost::cpu_seconds(self.store.id())?)
    }

    /// Resident memory of the API server and of its store, in MiB.
    pub(super) fn memory(&self) -> anyhow::Result<(f64, f64)> {
        Ok((cost::memory(self.server.id())?, cost::memory(self.store.id())?))
    }

    /// How much more memory than now the API server takes meanwhile, in MiB.
    pub(super) async fn extra<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(T, f64)> {
        let server = self.server.id();
        let before = cost::memory(server)?;
        cost::forget_peak(server)?;
        let done = work.await?;
        Ok((done, cost::peak(server)? - before))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in [&mut self.server, &mut self.store] {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Starts a process whose output goes to `NAME.log` in `directory`.
pub(crate) fn spawn(mut command: Command, directory: &Path, name: &str) -> anyhow::Result<Child> {
    let log = fs::File::create(directory.join(format!("{name}.log")))?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))
}

fn store(peer: &Peer, directory: &Path, port: u16, other: u16) -> Command {
    let (url, other) = (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{other}"));
    let mut command = Command::new(&peer.store);
    command.arg("--name=one").arg("--data-dir").arg(directory.join("data"));
    command.args([
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
        "--quota-backend-bytes=8000000000",
    ]);
    command.args(["--listen-peer-urls", &other, "--initial-advertise-peer-urls", &other]);
    command.arg(format!("--initial-cluster=one={other}"));
    command
}

fn server(peer: &Peer, directory: &Path, store: u16, port: u16) -> Command {
    let file = |flag: &str, name: &str| format!("--{flag}={}", directory.join(name).display());
    let mut command = Command::new(&peer.server);
    command.arg(format!("--etcd-servers=http://127.0.0.1:{store}")).arg(format!("--secure-port={port}"));
    command.args([
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--authorization-mode=Node,RBAC",
    ]);
    command.args([
        file("tls-cert-file", "tls.crt"),
        file("tls-private-key-file", "tls.key"),
        file("token-auth-file", "tokens.csv"),
        file("service-account-key-file", "sa.pub"),
        file("service-account-signing-key-file", "sa.key"),
    ]);
    command.args([
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-cluster-ip-range=10.96.0.0/16",
    ]);
    command
}

/// Keys, and the user of all requests. Answers the server's certificate.
fn secrets(directory: &Path) -> anyhow::Result<String> {
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])?.self_signed(&key)?.pem();
    let accounts = KeyPair::generate()?;
    for (name, text) in [
        ("tls.crt", certificate.clone()),
        ("tls.key", key.serialize_pem()),
        ("sa.key", accounts.serialize_pem()),
        ("sa.pub", accounts.public_key_pem()),
        ("tokens.csv", "token,admin,admin,system:masters\n".to_owned()),
    ] {
        fs::write(directory.join(name), text)?;
    }
    Ok(certificate)
}
