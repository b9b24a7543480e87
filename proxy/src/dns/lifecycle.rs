//! Starts and ends cluster DNS, in the proxy and in its standby, so that one of them always serves the sockets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Client, Recorder};
use process::health::Check;
use process::{Drain, error_chain};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use super::custom::CustomWatch;
use super::server::{DnsServer, Sockets};
use super::snapshot::{self, Snapshot};
use super::standby::{self, Predecessor, Standby, StandbyChild};
use super::{CustomConfig, LISTEN_PORT, Resolver, bootstrap};
use crate::balancer;
use crate::cluster::{Cluster, NOT_SYNCED};

/// The delay before binding a DNS address is retried.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new proxy leaves the queries to the standby while its own caches sync.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a standby serves: longer than an upgrade that times out and is rolled back.
const STANDBY_LIFETIME: Duration = Duration::from_secs(300);
/// The delay before a standby that has exited is replaced.
const RESPAWN_DELAY: Duration = Duration::from_secs(10);
/// The least interval between snapshots, and the least ratio of that interval to the time that one takes.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);
const SNAPSHOT_IDLE_RATIO: u32 = 200;

/// Cluster DNS in one process.
#[derive(Clone, Debug)]
pub(crate) struct DnsService {
    resolver: Arc<Resolver>,
    addresses: Vec<IpAddr>,
    directory: PathBuf,
    drain: Drain,
}

impl DnsService {
    /// `directory` holds the snapshot and the standby's socket.
    pub(crate) fn new(resolver: Resolver, addresses: Vec<IpAddr>, directory: PathBuf, drain: &Drain) -> Self {
        Self { resolver: Arc::new(resolver.unsynced()), addresses, directory, drain: drain.clone() }
    }

    /// Serves as the proxy until the drain, and then leaves the sockets to a standby.
    pub(crate) fn start(self, client: &Client, node: &str, recorder: Recorder, health: Check) {
        let drain = self.drain.clone();
        if self.addresses.is_empty() {
            remove_state(&self.directory);
            return health.pass();
        }
        health.fail(NOT_SYNCED);
        bootstrap::install(&self.addresses);
        self.watch(client, node, Some(recorder));
        drain.spawn("dns", async move {
            let (mut standby, serving) = (None, Drain::new());
            tokio::select! {
                () = self.drain.draining() => {}
                () = self.run(&mut standby, &serving, &health) => {}
            }
            // The standby reads the snapshot as it wakes.
            self.save().await;
            drop(standby);
            serving.begin();
            // The daemon's own drain has the timeout.
            let _ = serving.until_signal(Duration::MAX).await;
        });
    }

    /// Serves as the standby, and begins the drain once a proxy has taken over.
    pub(crate) async fn start_standby(self, client: &Client, standby: Standby) -> io::Result<()> {
        self.restore().await;
        for sockets in &standby.sockets {
            DnsServer::adopt(sockets, self.resolver.clone())?.spawn(&self.drain);
        }
        info!("the standby serves cluster DNS until a proxy takes over");
        self.watch(client, "", None);
        self.drain.clone().spawn_until_drain("dns-standby", async move {
            tokio::select! {
                outcome = standby.hand_over() => if let Err(error) = outcome {
                    error!(%error, "cannot offer the DNS sockets to the next proxy");
                },
                _ = timeout(STANDBY_LIFETIME, self.keep_saving(|| ())) => {
                    warn!("no proxy has taken over; cluster DNS ends on this node");
                }
            }
            self.drain.begin();
        });
        Ok(())
    }

    fn watch(&self, client: &Client, node: &str, recorder: Option<Recorder>) {
        let resolver = self.resolver.clone();
        let watch = CustomWatch {
            resolver: resolver.clone(),
            own: self.addresses.clone(),
            node: node.to_owned(),
            recorder,
        };
        let applied = watch.start(client, &self.drain);
        self.drain.spawn_until_drain("dns-sync", async move {
            resolver.cluster().synced().await;
            applied.await;
            resolver.set_synced();
        });
    }

    async fn run(&self, standby: &mut Option<StandbyChild>, serving: &Drain, health: &Check) {
        let directory = self.directory.clone();
        let found =
            blocking("take the DNS sockets over from the standby", move || Predecessor::connect(&directory));
        let (predecessor, inherited) = found.await.flatten().unzip();
        if predecessor.is_some() {
            let _ = timeout(TAKEOVER_TIMEOUT, self.resolver.synced()).await;
        }
        self.restore().await;
        let sockets = self.listen(inherited.unwrap_or_default(), serving, health).await;
        let spawn = || {
            let child = StandbyChild::spawn(&self.directory, &sockets);
            child.inspect_err(|error| warn!(%error, "cannot start the DNS standby, so a restart interrupts DNS; check --dns-state-dir")).ok()
        };
        *standby = spawn();
        predecessor.iter().for_each(Predecessor::stop);
        let supervise = async {
            while let Some(child) = standby {
                let status = child.process.wait().await;
                sleep(RESPAWN_DELAY).await;
                warn!(?status, "the DNS standby has exited; starting another");
                *standby = spawn();
            }
        };
        tokio::join!(supervise, self.keep_saving(|| health.pass()));
    }

    async fn listen(&self, mut inherited: Vec<Sockets>, serving: &Drain, health: &Check) -> Vec<Sockets> {
        let mut all = Vec::new();
        for address in self.addresses.iter().map(|address| SocketAddr::new(*address, LISTEN_PORT)) {
            let mut open = || {
                balancer::hold_on_loopback(&mut netlink::Socket::route()?, address.ip())?;
                let found =
                    inherited.extract_if(.., |pair| pair.udp.local_addr().ok() == Some(address)).next();
                let sockets = found.map_or_else(|| Sockets::bind(address), Ok)?;
                DnsServer::adopt(&sockets, self.resolver.clone())?.spawn(serving);
                all.push(sockets);
                io::Result::Ok(())
            };
            while let Err(error) = open() {
                error!(%address, %error, "cannot listen for cluster DNS; retrying");
                let remedy = match error.kind() {
                    io::ErrorKind::AddrInUse => "stop the process that `ss -tulpn` shows on that port",
                    _ => "check that the host has this IP family enabled on lo",
                };
                health.fail(format!("cannot serve DNS on {address}: {error}; {remedy}"));
                sleep(BIND_RETRY_INTERVAL).await;
            }
        }
        health.fail(NOT_SYNCED);
        all
    }

    async fn restore(&self) {
        if self.resolver.is_synced() && self.resolver.custom().is_some() {
            return;
        }
        let Self { resolver, addresses, directory, .. } = self.clone();
        let restore = move || {
            if let Some(Snapshot { services, slices, nodes, custom }) = Snapshot::read(&directory)? {
                let (custom, _) = CustomConfig::parse(custom, &resolver.zone, &addresses);
                resolver.restore(Cluster::of(services, slices, nodes, vec![]), custom);
            }
            Ok(())
        };
        blocking("read the DNS snapshot", restore).await;
    }

    /// Saves a snapshot after the sync and after changes, calling `on_saved` each time.
    async fn keep_saving(&self, on_saved: impl Fn()) {
        self.resolver.synced().await;
        let mut saved = None;
        loop {
            let (started, generation) = (Instant::now(), self.resolver.generation());
            if saved.replace(generation) != Some(generation) {
                self.save().await;
                on_saved();
            }
            sleep(SNAPSHOT_INTERVAL.max(started.elapsed() * SNAPSHOT_IDLE_RATIO)).await;
        }
    }

    async fn save(&self) {
        let Self { resolver, directory, .. } = self.clone();
        if resolver.is_synced() {
            let custom = resolver.custom().map(|custom| custom.source.clone()).unwrap_or_default();
            blocking("save the DNS snapshot", move || {
                Snapshot::write(resolver.cluster(), custom, &directory)
            })
            .await;
        }
    }
}

/// Stops the standby of an earlier proxy, and deletes the files in the state directory. Blocks, and logs failures.
pub fn remove_state(directory: &Path) {
    let stop = |(standby, _): (Predecessor, _)| {
        standby.stop();
        standby.wait()
    };
    if let Err(error) = Predecessor::connect(directory).and_then(|found| found.map_or(Ok(()), stop)) {
        return warn!(%error, "cannot stop the DNS standby; stop the proxy first");
    }
    for file in
        [standby::SOCKET, snapshot::FILE].map(|name| directory.join(name)).iter().filter(|file| file.exists())
    {
        if let Err(error) = std::fs::remove_file(file) {
            warn!(%error, file = %file.display(), "cannot delete the state of cluster DNS");
        }
    }
    // It stays if it has other files.
    let _ = std::fs::remove_dir(directory);
}

/// Runs blocking work that DNS can do without, and logs its failure.
async fn blocking<T: Send + 'static>(
    action: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Option<T> {
    let outcome = spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    outcome.inspect_err(|error| warn!(error = %error_chain(error), "cannot {action}")).ok()
}
