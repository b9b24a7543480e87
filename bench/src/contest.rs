//! The harness for comparing a component with upstream's: the two run in turn, each on a fresh
//! Windlass API server, and a watch on the pods times them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use client::{Client, ListOptions, RawEvent, RawKind, Target};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use k8s_openapi::api::core::v1::Pod;

use crate::cost;
use crate::objects::Summary;
use crate::servers::{Daemon, Peer, Servers};
use crate::table::Table;

/// How often the processes and the deadline are checked while a watch is silent.
const TICK: Duration = Duration::from_millis(200);

#[derive(Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Flags {
    /// Directory of the Windlass binaries.
    #[arg(long, default_value = "target/production")]
    ours: PathBuf,
    /// Directory of the upstream binaries. [default: search PATH]
    #[arg(long, value_name = "DIR")]
    peer: Option<PathBuf>,
    /// Measure only Windlass.
    #[arg(long)]
    no_peer: bool,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Timeout for one run of one binary.
    #[arg(long, default_value = "5m", value_parser = process::flags::timeout)]
    pub(crate) timeout: Duration,
    /// Directory for the store's data and the logs. [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
}

/// The implementation being measured; also its column in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Windlass,
    Upstream,
}

impl Side {
    /// The path of a component such as `scheduler` in a directory of this side's binaries.
    pub(crate) fn binary(self, directory: &Path, component: &str) -> PathBuf {
        directory.join(match (self, component) {
            (Self::Windlass, _) => format!("windlass-{component}"),
            (Self::Upstream, "store") => "etcd".to_owned(),
            (Self::Upstream, _) => format!("kube-{component}"),
        })
    }

    /// Flags that let a scheduler or controller manager run without a fixed port and without a client-side rate limit.
    pub(crate) fn component_flags(self) -> &'static [&'static str] {
        match self {
            Self::Windlass => &["--ops-bind-address=127.0.0.1:0"],
            Self::Upstream => &["--secure-port=0", "--kube-api-qps=100000", "--kube-api-burst=100000"],
        }
    }
}

/// The table column of each run in all rounds: 0 for Windlass, 1 for the peer. The one that goes first alternates.
pub(crate) fn alternate(rounds: usize, has_peer: bool) -> impl Iterator<Item = usize> {
    [[0, 1], [1, 0]].into_iter().cycle().take(rounds).flatten().filter(move |column| has_peer || *column == 0)
}

/// The named measurements of one turn.
pub(crate) type Values = Vec<(&'static str, f64)>;

impl Flags {
    /// The order of runs in all rounds. The side that goes first alternates.
    pub(crate) fn turns(&self) -> impl Iterator<Item = Side> {
        alternate(self.rounds, !self.no_peer).map(|column| [Side::Windlass, Side::Upstream][column])
    }

    pub(crate) async fn servers(&self, flags: &[&str]) -> Result<Servers> {
        let directory = self.directory.clone().unwrap_or_else(std::env::temp_dir);
        Servers::start_with(&Peer::ours(&self.ours), &directory, flags).await
    }

    pub(crate) fn binary(&self, side: Side, component: &str) -> PathBuf {
        match side {
            Side::Windlass => side.binary(&self.ours, component),
            Side::Upstream => side.binary(self.peer.as_deref().unwrap_or(Path::new("")), component),
        }
    }

    /// Starts a component such as `scheduler` as the administrator, who is exempt from priority and fairness.
    pub(crate) fn start(&self, side: Side, component: &str, servers: &Servers) -> Result<Daemon> {
        let mut command = Command::new(self.binary(side, component));
        command.arg("--kubeconfig").arg(servers.write_kubeconfig(None)?);
        command.args(["--leader-elect=false", "--v=0"]).args(side.component_flags());
        Daemon::start(command, servers.directory(), component)
    }
}

/// Adds the measurements of a turn to the table, and prints them.
pub(crate) fn record(table: &mut Table, workload: &str, side: Side, values: Values) {
    for (unit, value) in values {
        eprintln!("{workload}, {unit}: {side:?} {value:.2}");
        table.add(&format!("{workload}, {unit}"), side as usize, value);
    }
}

/// Measures elapsed time and CPU time from a starting point.
pub(crate) struct Meter {
    pub(crate) started_at: Instant,
    component: f64,
    servers: f64,
}

impl Meter {
    pub(crate) fn start(component: &Daemon, servers: &Servers) -> Result<Self> {
        let (component, servers) = (cost::cpu_seconds(component.pid())?, servers.cpu_seconds()?);
        Ok(Self { started_at: Instant::now(), component, servers })
    }

    /// Throughput, CPU time per pod and peak memory since the start.
    pub(crate) fn values(&self, pods: usize, component: &Daemon, servers: &Servers) -> Result<Values> {
        let (now, pods) = (Self::start(component, servers)?, pods as f64);
        Ok(vec![
            ("pods/s", pods / (now.started_at - self.started_at).as_secs_f64()),
            ("CPU µs per pod", (now.component - self.component) * 1e6 / pods),
            ("CPU µs per pod in API server and store", (now.servers - self.servers) * 1e6 / pods),
            ("peak MiB", cost::peak(component.pid())?),
        ])
    }
}

/// A watch on all pods.
pub(crate) struct PodWatch(BoxStream<'static, Result<RawEvent, client::Error>>);

impl PodWatch {
    /// Starts a watch of changes from now on.
    pub(crate) async fn open(client: &Client) -> Result<Self> {
        let pods = Target::of::<Pod>();
        let page = client.list(&pods, &ListOptions { limit: 1, ..ListOptions::default() }).await?;
        let options = ListOptions { resource_version: page.resource_version, ..ListOptions::default() };
        Ok(Self(client.watch(&pods, &options).await?))
    }

    /// The next change; `None` if there was none for a moment. Fails if `component` has exited.
    pub(crate) async fn next(&mut self, component: &mut Daemon) -> Result<Option<(RawKind, Summary)>> {
        let Ok(event) = tokio::time::timeout(TICK, self.0.next()).await else {
            return component.check().map(|()| None);
        };
        match event.context("the watch on the pods has ended")?? {
            RawEvent { kind: RawKind::Bookmark, .. } => Ok(None),
            RawEvent { kind, object } => Ok(Some((kind, serde_json::from_slice(&object)?))),
        }
    }
}
