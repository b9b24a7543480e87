//! An API server on a store of its own, as processes on loopback.

mod daemon;
mod environment;
mod pki;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use client::{Client, Config, Protocol};
use rustls::ClientConfig;
use tokio::time::sleep;

use crate::cost;
pub(crate) use daemon::{Daemon, spawn, until_signal};
pub(crate) use environment::{Environment, free_port};
pub(crate) use pki::User;

/// How long an API server may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(5);

/// An API server with upstream's flags, and a store with etcd's.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) name: &'static str,
    pub(crate) server: PathBuf,
    pub(crate) store: PathBuf,
}

impl Peer {
    /// The Windlass binaries in a directory.
    pub(crate) fn ours(binaries: &Path) -> Self {
        let (server, store) = (binaries.join("windlass-apiserver"), binaries.join("windlass-store"));
        Self { name: "windlass", server, store }
    }
}

/// A running API server and store. Dropping this kills both and removes their data.
pub(crate) struct Servers {
    pub(crate) server: Daemon,
    pub(crate) store: Daemon,
    pub(crate) port: u16,
    pub(crate) tls: Arc<ClientConfig>,
    /// From the start of the API server on an empty store until it was ready.
    pub(crate) start: Duration,
    environment: Environment,
}

impl Servers {
    pub(crate) async fn start(peer: &Peer, directory: &Path) -> Result<Self> {
        Self::start_with(peer, directory, &[]).await
    }

    /// Starts both processes, with extra flags for the API server.
    pub(crate) async fn start_with(peer: &Peer, directory: &Path, flags: &[&str]) -> Result<Self> {
        let (environment, port) = (Environment::create(directory)?, free_port()?);
        let tls = Arc::new(process::tls::client_config(environment.ca.certificate.as_bytes(), None)?);
        let (store, store_url) = environment.start_store(peer, "store").await?;
        let started_at = Instant::now();
        let mut command = environment.api_server(peer, &store_url, port, 0);
        command.args(flags);
        let mut server = Daemon::start(command, environment.directory(), "server")?;
        await_ready(&mut server, &Client::new(&environment.admin(port))?).await?;
        Ok(Self { server, store, port, tls, start: started_at.elapsed(), environment })
    }

    /// The directory of data and logs, removed on drop.
    pub(crate) fn directory(&self) -> &Path {
        self.environment.directory()
    }

    /// A client of the administrator, with a connection of its own.
    pub(crate) fn client(&self) -> Result<Client> {
        Ok(Client::new(&self.environment.admin(self.port))?)
    }

    /// A client of the administrator that uses REST, as kubectl does, and so also works with kube-apiserver.
    pub(crate) fn rest_client(&self) -> Result<Client> {
        Ok(Client::new(&Config { protocol: Protocol::Rest, ..self.environment.admin(self.port) })?)
    }

    /// A kubeconfig of the administrator.
    pub(crate) fn kubeconfig(&self) -> String {
        self.environment.admin_kubeconfig(self.port)
    }

    /// Writes the kubeconfig of a user, or of the administrator, and returns its path.
    pub(crate) fn write_kubeconfig(&self, user: Option<User<'_>>) -> Result<PathBuf> {
        self.environment.write_kubeconfig(user, self.port)
    }

    /// The CPU time of both processes, in seconds.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        Ok(cost::cpu_seconds(self.server.pid())? + cost::cpu_seconds(self.store.pid())?)
    }

    /// Resident memory of the API server and of its store, in MiB.
    pub(crate) fn memory(&self) -> Result<(f64, f64)> {
        Ok((cost::memory(self.server.pid())?, cost::memory(self.store.pid())?))
    }

    /// Runs `work`, and also returns how far the API server's memory peaked above its level before, in MiB.
    pub(crate) async fn with_peak_growth<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, f64)> {
        let server = self.server.pid();
        let before = cost::memory(server)?;
        cost::reset_peak(server)?;
        let done = work.await?;
        Ok((done, cost::peak(server)? - before))
    }
}

/// Waits until an API server says that it is ready.
pub(crate) async fn await_ready(server: &mut Daemon, client: &Client) -> Result<()> {
    let started_at = Instant::now();
    while client.document("/readyz", "*/*").await.is_err() {
        server.check()?;
        ensure!(started_at.elapsed() < START_TIMEOUT, "the API server is not ready:\n{}", server.log_tail());
        // Probes must not take a noticeable share of the CPU from a server that loads a large cluster.
        sleep(POLL.max(started_at.elapsed() / 100)).await;
    }
    Ok(())
}
