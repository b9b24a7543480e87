//! What the processes of one cluster share: a directory and a CA. It makes their command lines and kubeconfigs.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Config, Credentials};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::pki::Ca;
use super::{Daemon, POLL, Peer, User};

pub(crate) struct Environment {
    pub(crate) ca: Ca,
    directory: TempDir,
}

impl Environment {
    pub(crate) fn create(parent: &Path) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("api-").tempdir_in(parent)?;
        Ok(Self { ca: Ca::create(directory.path())?, directory })
    }

    /// The directory of data and logs, removed on drop.
    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Starts a store of one member, and returns it with its client URL.
    pub(crate) async fn start_store(&self, peer: &Peer, name: &str) -> Result<(Daemon, String)> {
        let (port, other) = (free_port()?, free_port()?);
        let (url, other) = (format!("http://127.0.0.1:{port}"), format!("http://127.0.0.1:{other}"));
        let mut command = Command::new(&peer.store);
        command.arg("--name=one").arg("--data-dir").arg(self.directory().join(name));
        command.args([
            "--listen-client-urls",
            &url,
            "--advertise-client-urls",
            &url,
            "--quota-backend-bytes=8000000000",
        ]);
        command.args(["--listen-peer-urls", &other, "--initial-advertise-peer-urls", &other]);
        command.arg(format!("--initial-cluster=one={other}"));
        let mut store = Daemon::start(command, self.directory(), name)?;
        while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
            store.check()?;
            sleep(POLL).await;
        }
        // Let the store finish its election before the API server's start is timed.
        sleep(Duration::from_millis(if peer.name == "windlass" { 200 } else { 2_000 })).await;
        Ok((store, url))
    }

    /// The command line of an API server that listens on `port`.
    pub(crate) fn api_server(&self, peer: &Peer, store_url: &str, port: u16, replica: usize) -> Command {
        let file = |flag: &str, name: &str| format!("--{flag}={}", self.directory().join(name).display());
        let mut command = Command::new(&peer.server);
        command.arg(format!("--etcd-servers={store_url}")).arg(format!("--secure-port={port}"));
        // Servers know of each other by these addresses.
        command.arg(format!("--advertise-address=127.0.0.{}", replica + 1));
        command.args(["--bind-address=127.0.0.1", "--authorization-mode=Node,RBAC"]);
        command.args([
            file("client-ca-file", "ca.crt"),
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

    /// The administrator's client configuration for the API server on `port`.
    pub(crate) fn admin(&self, port: u16) -> Config {
        Config {
            server: url(port),
            ca: self.ca.certificate.clone().into(),
            credentials: Credentials { token: Some("token".to_owned()), ..Credentials::default() },
            user_agent: "windlass-bench".to_owned(),
            ..Config::default()
        }
    }

    pub(super) fn admin_kubeconfig(&self, port: u16) -> String {
        self.kubeconfig(&json!({"token": "token"}), port)
    }

    /// Writes the kubeconfig of a user, or of the administrator, unless it exists, and returns its path.
    pub(crate) fn write_kubeconfig(&self, user: Option<User<'_>>, port: u16) -> Result<PathBuf> {
        let name = user.map_or("admin", |user| user.name);
        let file = |extension| self.directory().join(format!("{name}-{port}.{extension}"));
        if file("conf").exists() {
            return Ok(file("conf"));
        }
        let mut text = self.admin_kubeconfig(port);
        if let Some(user) = user {
            let (certificate, key) = self.ca.issue(user)?;
            fs::write(file("crt"), certificate)?;
            fs::write(file("key"), key)?;
            text =
                self.kubeconfig(&json!({"client-certificate": file("crt"), "client-key": file("key")}), port);
        }
        fs::write(file("conf"), text)?;
        Ok(file("conf"))
    }

    fn kubeconfig(&self, user: &Value, port: u16) -> String {
        let cluster = json!({"server": url(port), "certificate-authority": self.directory().join("ca.crt")});
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "bench",
            "clusters": [{"name": "bench", "cluster": cluster}],
            "users": [{"name": "bench", "user": user}],
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        });
        kubeconfig.to_string()
    }
}

/// A port below the kernel's range for outgoing connections, which could take it while its server restarts.
pub(crate) fn free_port() -> Result<u16> {
    // The UDP port of the same number reserves the TCP port.
    let claim = |port: &u16| {
        let claim = UdpSocket::bind(("127.0.0.1", *port)).map(std::mem::forget);
        claim.is_ok() && TcpListener::bind(("127.0.0.1", *port)).is_ok()
    };
    (25_000..30_000).find(claim).context("no port is free")
}

fn url(port: u16) -> String {
    format!("https://127.0.0.1:{port}")
}
