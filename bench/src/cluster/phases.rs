//! The phases that load a healthy cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use client::Target;
use k8s_openapi::api::core::v1::Node;

use super::flags::Phase;
use super::load::{self, Kind, SMALL, Workload};
use super::node::heartbeat::{HEARTBEAT, RENEW_LEASE};
use super::plane::Component;
use super::report::Cost;
use super::run::Run;
use super::simulator::Command;
use super::steady::SteadyLoad;
use crate::objects::{self, NODE_PODS, Summary, WRITERS};
use crate::servers::User;

/// The maximum number of pods that the fill has requested and that do not run yet.
const MAX_PENDING_PODS: usize = 1_000;
/// The warm-up ends once no controller has updated a node for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

impl Run<'_> {
    /// Registers the nodes, and waits until all are schedulable and a first Deployment runs, so that no later phase
    /// includes a component's startup.
    pub(super) async fn register(&mut self) -> Result<()> {
        let count = usize::from(self.flags.nodes);
        for index in 0..count {
            if self.status.registered + WRITERS <= index {
                self.wait("nodes do not register", |run| Ok(run.status.registered + WRITERS > index)).await?;
            }
            let name = objects::node_name(index);
            let user = User { name: &format!("system:node:{name}"), group: Some("system:nodes") };
            self.fleet.start_node(index, self.plane.environment.ca.issue(user)?)?;
            self.desired.nodes.insert(name);
        }
        self.wait("nodes do not register", |run| Ok(run.status.registered == count)).await?;
        self.end_phase(&format!("register {count} nodes"))?;

        objects::create_all(&self.client, load::namespaces(self.flags.namespaces.into())).await?;
        self.create(Workload::timed(Kind::Deployment, "warm-up".to_owned())).await?;
        self.await_starts(self.requested).await?;
        if self.flags.standbys {
            // The first replicas have started pods, so they are the leaders.
            self.plane.add_candidates()?;
        }
        let are_schedulable = async |run: &Self| {
            let nodes: Vec<Summary> = objects::list(&run.client, &Target::of::<Node>(), "").await?;
            let tainted = nodes.iter().filter(|node| !node.spec.taints.is_empty()).count();
            ensure!(tainted == 0, "{tainted} have taints");
            Ok(())
        };
        self.retry("nodes do not become schedulable", are_schedulable).await?;
        // The TTL controller annotates all nodes again as the cluster grows.
        let are_settled = async |run: &Self| {
            let before = run.plane.requests().await?.node_updates;
            tokio::time::sleep(QUIET_PERIOD).await;
            let updates = run.plane.requests().await?.node_updates - before;
            ensure!(updates == 0.0, "{updates} in {QUIET_PERIOD:?}");
            Ok(())
        };
        self.retry("controllers keep updating nodes", are_settled).await?;
        self.end_phase("warm up").map(drop)
    }

    /// Leaves the cluster alone, and divides all CPU time by the Lease renewals.
    pub(super) async fn heartbeats(&mut self) -> Result<()> {
        const NAME: &str = "heartbeats";
        self.pause(HEARTBEAT).await?;
        self.end_phase("settle")?;
        self.pause(HEARTBEAT.max(Duration::from_secs(self.flags.seconds.into()))).await?;
        let cost = self.end_phase(NAME)?;
        let renewals = cost.writes.get(RENEW_LEASE).map_or(0, |samples| samples.count() - samples.failed);
        ensure!(renewals > 0, "no Lease was renewed");
        let cpu = cost.control_plane().cpu_seconds;
        self.heartbeat_cores = Some(cpu / cost.seconds);
        self.report.value(NAME, "per second", renewals as f64 / cost.seconds);
        self.report.value(NAME, "control plane CPU µs each", cpu * 1e6 / renewals as f64);
        self.report.resources(NAME, &cost);
        Ok(())
    }

    pub(super) async fn deployments(&mut self) -> Result<()> {
        self.fleet.broadcast(&Command::SendAllRequests(true))?;
        self.start_at_full_speed("deployments", &[Kind::Deployment]).await
    }

    pub(super) async fn fill(&mut self) -> Result<()> {
        self.desired.has_daemon_set = true;
        self.start_at_full_speed("fill", &[Kind::Deployment, Kind::Job]).await
    }

    async fn start_at_full_speed(&mut self, name: &str, kinds: &[Kind]) -> Result<()> {
        let before = self.plane.requests().await?;
        let (started_at, earlier) = (Instant::now(), self.requested);
        if self.desired.has_daemon_set {
            objects::create_all(&self.client, [load::daemon_set()]).await?;
            self.requested += self.desired.nodes.len();
        }
        let workloads = load::fill(self.flags.fill_pods()?, self.flags.namespaces.into(), kinds);
        let limit = self.flags.fill_time.unwrap_or(Duration::MAX);
        for workload in workloads.into_iter().take_while(|_| started_at.elapsed() < limit) {
            self.await_starts(self.requested.saturating_sub(MAX_PENDING_PODS)).await?;
            self.create(workload).await?;
        }
        self.await_starts(self.requested).await?;
        let pods = (self.requested - earlier) as f64;
        ensure!(pods > 0.0, "the phase {name} has no pods: raise --pods-per-node or --fill-time");
        self.report.value(name, "pods", pods);
        self.report.value(name, "pods/s until Running", pods / started_at.elapsed().as_secs_f64());

        // CPU time counts until here, since a controller may defer its status writes.
        self.retry("statuses are not current", async |run| run.desired.check_statuses(&run.client).await)
            .await?;
        let cost = self.end_phase(&format!("start {pods} pods at full speed"))?;
        self.report_cpu_per_pod(name, &cost, pods);
        self.report.resources(name, &cost);
        self.report.value(name, "control plane anonymous MiB at the end", cost.control_plane().anonymous_mib);
        for (component, usage) in Component::ALL.map(Component::name).iter().zip(&cost.components) {
            self.report.value(name, &format!("{component} CPU ms per pod"), usage.cpu_seconds * 1e3 / pods);
            self.report.value(name, &format!("{component} peak MiB"), usage.peak_mib);
        }
        let events = self.plane.requests().await?.event_writes - before.event_writes;
        self.report.value(name, "Event writes per pod", events / pods);
        Ok(())
    }

    pub(super) async fn steady(&mut self) -> Result<()> {
        let load = self.start_load()?;
        self.finish_load("steady", load, Instant::now()).await
    }

    pub(super) fn start_load(&mut self) -> Result<SteadyLoad> {
        self.fleet.broadcast(&Command::SendAllRequests(true))?;
        let capacity = (self.desired.nodes.len() * NODE_PODS as usize).saturating_sub(self.requested) / SMALL;
        let minimum = self.flags.steady_workloads();
        ensure!(minimum <= capacity, "--rate and --seconds make more pods than the nodes have capacity for");
        let prefix = format!("timed-{}", self.desired.workloads.len());
        let interval = Duration::from_secs(SMALL as u64) / u32::from(self.flags.rate);
        Ok(SteadyLoad::start(
            &self.client,
            self.writes.clone(),
            prefix,
            interval,
            minimum..=capacity,
            self.flags.untimed,
        ))
    }

    /// Lets the load last at least `--seconds`, waits for its pods, and ends the phase.
    pub(super) async fn finish_load(
        &mut self,
        name: &str,
        load: SteadyLoad,
        started_at: Instant,
    ) -> Result<()> {
        load.stop();
        self.pause(Duration::from_secs(self.flags.seconds.into()).saturating_sub(started_at.elapsed()))
            .await?;
        self.wait("pods are pending", |_| Ok(load.is_done())).await?;
        let (workloads, starts) = load.finish();
        workloads.into_iter().for_each(|workload| self.expect(workload));
        let cost = self.end_phase(&format!("{name}: start {} pods", starts.count()))?;
        self.report.latencies(name, &cost, &starts);
        self.report_cpu_per_pod(name, &cost, starts.count() as f64);
        self.report.resources(name, &cost);
        Ok(())
    }

    /// Lists all objects. Fails if a workload lacks pods or has too many.
    pub(super) async fn check_objects(&mut self) -> Result<()> {
        self.converge().await?;
        self.await_starts(self.requested).await?;
        let surplus = self.status.started - self.requested;
        if self.flags.has(Phase::RollingRestart) {
            // A controller that loses the response to a create makes another pod, and deletes the surplus later.
            self.report.value("rolling restart", "surplus pods started", surplus as f64);
            self.requested += surplus;
        } else {
            ensure!(surplus == 0, "{surplus} pods were started that no workload had asked for");
        }
        self.end_phase("check all objects").map(drop)
    }

    fn report_cpu_per_pod(&mut self, name: &str, cost: &Cost, pods: f64) {
        let cpu = cost.control_plane().cpu_seconds;
        self.report.value(name, "control plane CPU ms per pod", cpu * 1e3 / pods);
        if let Some(cores) = self.heartbeat_cores {
            let net = cpu - cores * cost.seconds;
            self.report.value(name, "control plane CPU ms per pod without heartbeats", net * 1e3 / pods);
        }
        self.report.value(name, "load generator CPU ms per pod", cost.generator.cpu_seconds * 1e3 / pods);
    }
}
