//! The flags of the cluster benchmark, and the checks that they describe a run that this machine can hold.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum, value_parser};

use super::load::SMALL;
use super::node::connection::peak_share;
use crate::cost;
use crate::objects::NODE_PODS;

const DEFAULT_PHASES: &str =
    "fill,steady,restart-store,restart-api-server,restart-scheduler,restart-controller-manager,lost-nodes";
/// The descriptors that a process needs beside those of nodes.
const SPARE_DESCRIPTORS: f64 = 300.0;

/// The size of the cluster and of its load.
#[derive(Args, Clone, Debug)]
pub(crate) struct Flags {
    /// Directory of the Windlass binaries.
    #[arg(long, default_value = "target/production")]
    pub(super) ours: PathBuf,
    /// Compare with etcd, kube-apiserver, kube-scheduler and kube-controller-manager in this directory.
    #[arg(long, value_name = "DIR")]
    pub(super) peer: Option<PathBuf>,
    /// Compare with the binaries of another Windlass release in this directory.
    #[arg(long, value_name = "DIR", conflicts_with = "peer")]
    pub(super) baseline: Option<PathBuf>,
    /// Let the baseline's nodes get their Node at each heartbeat and list after an outage, as kubelets up to 0.2.0 do.
    #[arg(long, requires = "baseline")]
    pub(super) old_kubelets: bool,
    /// Let nodes speak REST with protobuf to Windlass too, as they do to upstream.
    #[arg(long)]
    pub(super) protobuf: bool,
    /// Number of rounds; the median is reported.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    pub(super) rounds: u8,
    /// The phases after the nodes' registration, in the order in which they are listed here.
    #[arg(long, value_enum, value_delimiter = ',', default_value = DEFAULT_PHASES)]
    phases: Vec<Phase>,
    /// Number of API servers. Nodes spread over them, and leave one that is down.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=9))]
    pub(super) api_servers: u8,
    /// Keep an API server serving after SIGTERM while its nodes leave evenly over this time, as workers of release
    /// 0.3 do that probe it at this mean interval.
    #[arg(long, value_name = "DURATION", value_parser = process::flags::duration)]
    pub(super) drain_time: Option<Duration>,
    /// Keep Leases and Events in a store each.
    #[arg(long)]
    pub(super) separate_stores: bool,
    /// Elect leaders, and run a standby scheduler and controller manager.
    #[arg(long)]
    pub(super) standbys: bool,
    /// The limit for the verdict on memory. It is not enforced.
    #[arg(long, default_value_t = 12, value_parser = value_parser!(u16).range(1..))]
    pub(super) memory_gib: u16,
    /// The most nodes in one simulator process.
    #[arg(long, default_value_t = 7_500, value_parser = value_parser!(u16).range(1..))]
    pub(super) nodes_per_process: u16,
    /// Number of simulated nodes. Each takes one file descriptor in a simulator process and one in an API server.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u16).range(10..=32_000))]
    pub(super) nodes: u16,
    /// Pods for each node at the end of the steady phase.
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u8).range(1..=NODE_PODS as i64 * 8 / 10))]
    pub(super) pods_per_node: u8,
    /// Number of namespaces to fill. A node opens a watch for each namespace in which it has pods.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u16).range(1..))]
    pub(super) namespaces: u16,
    /// Stop filling the cluster after this duration, even if pods are still missing.
    #[arg(long, value_parser = process::flags::duration)]
    pub(super) fill_time: Option<Duration>,
    /// Pods per second in the steady phase.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(SMALL as i64..))]
    pub(super) rate: u16,
    /// Duration of the heartbeats and steady phases, and the least of the rolling restart, in seconds.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u16).range(1..))]
    pub(super) seconds: u16,
    /// End after the steady phase: no restarts, and no nodes are lost.
    #[arg(long, conflicts_with = "phases")]
    no_faults: bool,
    /// Skip the steps that depend on timing: detection of lost nodes, and removal of their terminating pods. The steady
    /// load waits for a cluster that falls behind.
    #[arg(long, conflicts_with = "no_faults")]
    pub(super) untimed: bool,
    /// How long any one wait may take before the run fails.
    #[arg(long, default_value = "10m", value_parser = process::flags::timeout)]
    pub(super) timeout: Duration,
    /// Directory for the store's data and the logs. [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(super) directory: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Phase {
    /// Nodes only renew their Leases and report their status.
    Heartbeats,
    /// Fill the cluster with Deployments, with all of a kubelet's requests for each pod.
    Deployments,
    /// Fill the cluster with a DaemonSet, Deployments and Jobs, with one status write for each pod.
    Fill,
    /// Start pods at --rate.
    Steady,
    /// Restart the API servers, and with --standbys the leaders, one at a time while pods start at --rate.
    RollingRestart,
    /// Kill the main store.
    RestartStore,
    /// Kill the first API server.
    RestartApiServer,
    /// Kill the active scheduler.
    RestartScheduler,
    /// Kill the active controller manager.
    RestartControllerManager,
    /// Stop a tenth of the nodes.
    LostNodes,
}

impl Flags {
    pub(super) fn phases(&self) -> &[Phase] {
        if self.no_faults { &[Phase::Fill, Phase::Steady] } else { &self.phases }
    }

    pub(super) fn has(&self, phase: Phase) -> bool {
        self.phases().contains(&phase)
    }

    /// The number of workloads in the steady phase.
    pub(super) fn steady_workloads(&self) -> usize {
        usize::from(self.rate) * usize::from(self.seconds) / SMALL
    }

    /// The pods that Deployments and Jobs add at full speed: all but those of the DaemonSet and of the steady phase.
    pub(super) fn fill_pods(&self) -> Result<usize> {
        let per_node = self.pods_per_node - u8::from(self.has(Phase::Fill));
        let steady = if self.has(Phase::Steady) { self.steady_workloads() * SMALL } else { 0 };
        let pods = (usize::from(self.nodes) * usize::from(per_node)).checked_sub(steady);
        pods.context("--rate and --seconds make more pods than --nodes and --pods-per-node allow")
    }

    /// Rejects a run that would fail later.
    pub(super) fn validate(&self, limits: &Limits) -> Result<()> {
        ensure!(
            self.phases.is_sorted_by(|a, b| a < b),
            "--phases: name each once, in the order that --help lists"
        );
        ensure!(
            !self.has(Phase::Fill) || !self.has(Phase::Deployments),
            "--phases: choose fill or deployments"
        );
        self.fill_pods()?;
        ensure!(
            self.drain_time.is_none() || self.api_servers > 1 && self.has(Phase::RollingRestart),
            "--drain-time needs several --api-servers and the phase rolling-restart"
        );
        let fails_over =
            self.api_servers > 1 && (self.has(Phase::RollingRestart) || self.has(Phase::RestartApiServer));
        let share =
            if fails_over { peak_share(self.api_servers.into()) } else { 1.0 / f64::from(self.api_servers) };
        let needed = f64::from(self.nodes) * share + SPARE_DESCRIPTORS;
        for (limit, name) in
            [(limits.descriptors, "`ulimit -n`"), (limits.ports, "net.ipv4.ip_local_port_range")]
        {
            ensure!(
                needed <= limit,
                "an API server would have up to {needed:.0} connections, but {name} allows {limit}: \
                 raise that or --api-servers, or lower --nodes"
            );
        }
        // A node that fails over holds its old connection until the server has closed it.
        let sockets = if fails_over { 2.0 } else { 1.0 };
        let needed = f64::from(self.nodes.min(self.nodes_per_process)) * sockets + SPARE_DESCRIPTORS;
        ensure!(
            needed <= limits.descriptors,
            "a simulator process needs {needed} descriptors: raise `ulimit -n` or lower --nodes-per-process"
        );
        Ok(())
    }
}

/// What the machine allows.
pub(super) struct Limits {
    /// File descriptors of one process.
    descriptors: f64,
    /// Ephemeral ports, which bound the connections to one address and port.
    ports: f64,
}

impl Limits {
    pub(super) fn read() -> Result<Self> {
        let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")?;
        let (first, last) = range.trim().split_once('\t').context("ip_local_port_range is not a range")?;
        let ports = last.parse::<f64>()? - first.parse::<f64>()? + 1.0;
        Ok(Self { descriptors: cost::field("/proc/self/limits", "Max open files")?, ports })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: Flags,
    }

    pub(crate) fn parse(line: &str) -> Flags {
        Line::parse_from(["cluster"].into_iter().chain(line.split_whitespace())).flags
    }

    #[test]
    fn runs_that_cannot_finish_are_rejected() {
        let limits = Limits { descriptors: 20_000.0, ports: 19_500.0 };
        for line in ["", "--no-faults", "--nodes=19000", "--nodes=20000 --api-servers=3"] {
            parse(line).validate(&limits).unwrap();
        }
        for (line, expected) in [
            ("--nodes=19400", "ip_local_port_range"),
            ("--nodes=20000 --api-servers=2", "20300 connections"),
            ("--nodes=20000 --api-servers=3 --nodes-per-process=10000", "20300 descriptors"),
            ("--nodes=20", "more pods"),
            ("--phases=steady,fill", "order"),
            ("--phases=deployments,fill", "fill or deployments"),
        ] {
            let error = parse(line).validate(&limits).unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
