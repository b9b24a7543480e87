//! The processes of the control plane, Windlass's or upstream's.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use client::{Client, Config};
use nix::sys::signal::Signal;
use tokio::sync::watch;

use super::balancer::Balancer;
use super::flags::Flags;
use super::usage::{Meter, Requests, Usage};
use crate::contest::Side;
use crate::cost;
use crate::servers::{self, Daemon, Environment, Peer, User, free_port};

/// The benchmark gives up before it would exhaust the machine's memory.
const MIN_AVAILABLE_MIB: f64 = 512.0;
/// How long a server outlasts `--drain-time`.
const SHUTDOWN_MARGIN_SECONDS: u64 = 2;
const OVERRIDES_FLAG: &str = "--etcd-servers-overrides";
/// The group and name of each resource that `--separate-stores` moves.
const SEPARATE: [(&str, &str); 2] = [("coordination.k8s.io", "leases"), ("", "events")];

/// The binaries of one column of the comparison.
pub(super) struct Contender {
    pub(super) name: &'static str,
    pub(super) side: Side,
    pub(super) binaries: PathBuf,
    pub(super) is_baseline: bool,
}

impl Contender {
    pub(super) fn binary(&self, component: Component) -> PathBuf {
        self.side.binary(&self.binaries, component.binary_name())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Component {
    Store,
    ApiServer,
    Scheduler,
    ControllerManager,
}

impl Component {
    pub(super) const ALL: [Self; 4] =
        [Self::Store, Self::ApiServer, Self::Scheduler, Self::ControllerManager];
    /// The components that can elect a leader.
    pub(super) const ELECTED: [Self; 2] = [Self::Scheduler, Self::ControllerManager];

    pub(super) fn name(self) -> &'static str {
        ["store", "API server", "scheduler", "controller manager"][self as usize]
    }

    fn binary_name(self) -> &'static str {
        ["store", "apiserver", "scheduler", "controller-manager"][self as usize]
    }
}

pub(super) struct ControlPlane<'a> {
    flags: &'a Flags,
    contender: &'a Contender,
    /// The replicas of each component. The main store and the leaders come first.
    replicas: [Vec<Replica>; 4],
    ports: Vec<u16>,
    /// One for the leaders and one for the standbys; none with a single API server.
    balancers: Vec<Balancer>,
    down: watch::Sender<Option<usize>>,
    /// The requests that API servers had served when they were stopped.
    retired: Requests,
    pub(super) environment: Environment,
}

struct Replica {
    daemon: Daemon,
    meter: Meter,
    is_stopped: bool,
}

impl<'a> ControlPlane<'a> {
    /// Starts all processes except the standbys.
    pub(super) async fn start(flags: &'a Flags, contender: &'a Contender) -> Result<Self> {
        let environment = Environment::create(&flags.directory.clone().unwrap_or_else(std::env::temp_dir))?;
        let ports = (0..flags.api_servers).map(|_| free_port()).collect::<Result<_>>()?;
        let (replicas, balancers, down, retired) = Default::default();
        let mut plane = Self { flags, contender, replicas, ports, balancers, down, retired, environment };
        plane.start_servers().await?;
        if flags.api_servers > 1 {
            for server in 0..2 {
                plane
                    .balancers
                    .push(Balancer::start(plane.ports.clone(), server, plane.down.subscribe()).await?);
            }
        }
        plane.add_candidates()?;
        Ok(plane)
    }

    async fn start_servers(&mut self) -> Result<()> {
        let [store, server] = [Component::Store, Component::ApiServer].map(|one| self.contender.binary(one));
        let peer = Peer { name: self.contender.name, server, store };
        let (store, store_url) = self.environment.start_store(&peer, "store").await?;
        self.add(Component::Store, store);
        let mut arguments = vec!["--enable-admission-plugins=NodeRestriction".to_owned()];
        if let Some(time) = self.flags.drain_time {
            arguments
                .push(format!("--shutdown-delay-duration={}s", time.as_secs() + SHUTDOWN_MARGIN_SECONDS));
        }
        if self.has_separate_stores(&peer)? {
            let mut overrides = Vec::new();
            for (group, resource) in SEPARATE {
                let (store, url) = self.environment.start_store(&peer, resource).await?;
                self.add(Component::Store, store);
                overrides.push(format!("{group}/{resource}#{url}"));
            }
            arguments.push(format!("{OVERRIDES_FLAG}={}", overrides.join(",")));
        }
        for index in 0..self.ports.len() {
            let mut command = self.environment.api_server(&peer, &store_url, self.ports[index], index);
            command.args(&arguments);
            self.spawn(Component::ApiServer, command)?;
            self.await_ready(index).await?;
        }
        Ok(())
    }

    fn has_separate_stores(&self, peer: &Peer) -> Result<bool> {
        if self.flags.separate_stores && self.contender.is_baseline {
            let help = Command::new(&peer.server).arg("--help").output()?.stdout;
            if !String::from_utf8_lossy(&help).contains(OVERRIDES_FLAG) {
                println!("The baseline has no {OVERRIDES_FLAG}, so it runs with one store.\n");
                return Ok(false);
            }
        }
        Ok(self.flags.separate_stores)
    }

    /// Starts a scheduler and a controller manager, each with its own credentials so that authorization and priority and
    /// fairness apply.
    pub(super) fn add_candidates(&mut self) -> Result<()> {
        for component in Component::ELECTED {
            let user = User { name: &format!("system:kube-{}", component.binary_name()), group: None };
            let port = self.port_of(self.replicas[component as usize].len());
            let mut command = Command::new(self.contender.binary(component));
            command.arg("--kubeconfig").arg(self.environment.write_kubeconfig(Some(user), port)?);
            command.arg(format!("--leader-elect={}", self.flags.standbys));
            command.args(self.contender.side.component_flags());
            if component == Component::ControllerManager {
                let directory = self.environment.directory();
                command.args(["--allocate-node-cidrs", "--cluster-cidr=10.128.0.0/9"]);
                command.arg("--root-ca-file").arg(directory.join("ca.crt"));
                command.args(self.flags.untimed.then_some("--node-monitor-grace-period=24h"));
                // Upstream's roles require it, so both sides pay for authenticating tokens.
                command.args(self.flags.peer.is_some().then_some("--use-service-account-credentials=true"));
                if self.contender.side == Side::Upstream {
                    // The default directory is below /usr, and is created if it is missing.
                    command.arg("--flex-volume-plugin-dir").arg(directory.join("flex"));
                }
            }
            self.spawn(component, command)?;
        }
        Ok(())
    }

    fn spawn(&mut self, component: Component, command: Command) -> Result<()> {
        let name = format!("{}-{}", component.binary_name(), self.replicas[component as usize].len());
        self.add(component, Daemon::start(command, self.environment.directory(), &name)?);
        Ok(())
    }

    fn add(&mut self, component: Component, daemon: Daemon) {
        self.replicas[component as usize].push(Replica {
            daemon,
            meter: Meter::default(),
            is_stopped: false,
        });
    }

    /// The port at which a replica of the scheduler or controller manager reaches the API.
    fn port_of(&self, replica: usize) -> u16 {
        self.balancers.get(replica).map_or(self.ports[0], |balancer| balancer.port)
    }

    /// The administrator's client configuration, which fails over between the API servers.
    pub(super) fn admin(&self) -> Config {
        self.environment.admin(self.port_of(0))
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.ports.iter().map(|port| self.environment.admin(*port).server).collect()
    }

    /// Tells the load balancers which API server to avoid.
    pub(super) fn set_down(&self, server: Option<usize>) {
        self.down.send_replace(server);
    }

    pub(super) async fn await_ready(&mut self, server: usize) -> Result<()> {
        let client = Client::new(&self.environment.admin(self.ports[server]))?;
        servers::await_ready(&mut self.replicas[Component::ApiServer as usize][server].daemon, &client).await
    }

    /// Fails if a process has exited by itself, or the machine is running out of memory.
    pub(super) fn check(&mut self) -> Result<()> {
        let available = cost::field("/proc/meminfo", "MemAvailable:")? / 1_024.0;
        ensure!(available >= MIN_AVAILABLE_MIB, "the machine has only {available:.0} MiB left");
        self.replicas
            .iter_mut()
            .flatten()
            .filter(|one| !one.is_stopped)
            .try_for_each(|one| one.daemon.check())
    }

    /// Signals a replica, without waiting for its exit.
    pub(super) async fn stop(&mut self, component: Component, index: usize, signal: Signal) -> Result<()> {
        if component == Component::ApiServer {
            let metrics = self.metrics(self.ports[index]).await?;
            self.retired.add(&metrics);
        }
        let replica = &mut self.replicas[component as usize][index];
        replica.meter.sample(replica.daemon.pid())?;
        replica.is_stopped = true;
        replica.daemon.signal(signal)
    }

    /// Whether a stopped replica has exited. Do not call it again once it has.
    pub(super) fn has_exited(&mut self, component: Component, index: usize) -> bool {
        let replica = &mut self.replicas[component as usize][index];
        // A process that has exited still shows its CPU time until it is reaped, but no memory.
        replica.meter.sample(replica.daemon.pid()).is_err() && replica.daemon.check().is_err()
    }

    /// Starts a stopped replica again. A former leader becomes the standby.
    pub(super) fn resume(&mut self, component: Component, index: usize) -> Result<()> {
        let replicas = &mut self.replicas[component as usize];
        replicas[index].daemon.restart()?;
        replicas[index].is_stopped = false;
        if Component::ELECTED.contains(&component) {
            replicas.rotate_left(1);
        }
        Ok(())
    }

    /// The requests that all API servers have served since the cluster began.
    pub(super) async fn requests(&self) -> Result<Requests> {
        let mut requests = self.retired;
        for port in &self.ports {
            requests.add(&self.metrics(*port).await?);
        }
        Ok(requests)
    }

    async fn metrics(&self, port: u16) -> Result<String> {
        let text = Client::new(&self.environment.admin(port))?.document("/metrics", "text/plain").await;
        Ok(String::from_utf8(text.context("cannot read the API server's metrics")?.into())?)
    }

    /// The last lines of all logs.
    pub(super) fn logs(&self) -> String {
        let tails = |component: Component| {
            let replicas = self.replicas[component as usize].iter();
            replicas.map(move |replica| format!("{}:\n{}\n", component.name(), replica.daemon.log_tail()))
        };
        Component::ALL.into_iter().flat_map(tails).collect()
    }

    /// What the replicas of each component have used since the last call, in the order of [`Component::ALL`].
    pub(super) fn take_usage(&mut self) -> Result<Vec<Usage>> {
        let take = |replica: &mut Replica| match replica.daemon.check() {
            Ok(()) => replica.meter.take(replica.daemon.pid()),
            Err(_) => Ok(replica.meter.take_sampled()),
        };
        self.replicas.iter_mut().map(|replicas| replicas.iter_mut().map(take).sum()).collect()
    }
}
