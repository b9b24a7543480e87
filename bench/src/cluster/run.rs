//! One run on one control plane: its state, and the waits and the accounting that all phases share.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use client::Client;
use tokio::time::sleep;

use super::flags::Flags;
use super::fleet::Fleet;
use super::latency::Writes;
use super::load::{Desired, Workload};
use super::plane::{Contender, ControlPlane};
use super::protobuf;
use super::report::{Cost, Report};
use super::simulator::{Command, Settings, Status};
use super::usage::Meter;
use crate::contest::Side;

const POLL: Duration = Duration::from_millis(20);
/// The shortest interval between two polls of the API server.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Run<'a> {
    pub(super) flags: &'a Flags,
    pub(super) fleet: Fleet,
    pub(super) plane: ControlPlane<'a>,
    pub(super) client: Client,
    /// The nodes' counters at the last poll.
    pub(super) status: Status,
    /// The writes of the steady load.
    pub(super) writes: Arc<Writes>,
    pub(super) desired: Desired,
    /// Pods that should have started by now.
    pub(super) requested: usize,
    /// The cores that the control plane used in the heartbeats phase.
    pub(super) heartbeat_cores: Option<f64>,
    pub(super) report: Report,
    /// The usage of this process.
    meter: Meter,
    phase_start: Instant,
    last_progress: Instant,
}

impl<'a> Run<'a> {
    pub(super) async fn start(flags: &'a Flags, contender: &'a Contender, simulator: &Path) -> Result<Self> {
        let plane = ControlPlane::start(flags, contender).await?;
        let settings = Settings {
            urls: plane.urls(),
            ca: plane.environment.ca.certificate.clone(),
            is_protobuf: flags.protobuf || contender.side == Side::Upstream,
            // Upstream needs the delay, and it is part of a pod's start, so both sides get it.
            delays_tokens: flags.peer.is_some(),
            is_old_kubelet: flags.old_kubelets && contender.is_baseline,
        };
        // Earlier rounds do not count.
        let mut meter = Meter::default();
        meter.take(std::process::id())?;
        Ok(Self {
            flags,
            fleet: Fleet::start(simulator, flags.nodes.div_ceil(flags.nodes_per_process).into(), &settings)?,
            client: protobuf::connect(plane.admin(), settings.is_protobuf)?,
            plane,
            status: Status::default(),
            writes: Arc::default(),
            desired: Desired::default(),
            requested: 0,
            heartbeat_cores: None,
            report: Report::default(),
            meter,
            phase_start: Instant::now(),
            last_progress: Instant::now(),
        })
    }

    /// Prints the report, and after a failure the logs.
    pub(super) fn finish(&mut self, has_succeeded: bool) {
        if has_succeeded {
            self.report.memory(f64::from(self.flags.memory_gib) * 1_024.0);
            self.report.value(
                "all phases",
                "healthy nodes marked NotReady",
                self.status.marked_not_ready as f64,
            );
        } else {
            if let Err(error) = self.end_phase("until the failure") {
                eprintln!("the last phase has no statistics: {error}");
            }
            eprintln!("{}last error of a node: {}", self.plane.logs(), self.status.last_error);
        }
        self.report.print();
        println!("{} with {}.\n", if has_succeeded { "Finished" } else { "ENDED EARLY" }, self.size());
    }

    fn size(&self) -> String {
        let Status { registered, started, open_watches, marked_not_ready, .. } = self.status;
        format!(
            "{registered} nodes, {started} pods started, {open_watches} watches, {marked_not_ready} marked NotReady"
        )
    }

    /// Creates a workload, however many attempts that takes.
    pub(super) async fn create(&mut self, workload: Workload) -> Result<()> {
        self.retry("a workload cannot be created", async |run| workload.create(&run.client).await).await?;
        self.expect(workload);
        Ok(())
    }

    pub(super) fn expect(&mut self, workload: Workload) {
        self.requested += workload.pods;
        self.desired.workloads.push(workload);
    }

    /// Ends a phase and begins the next.
    pub(super) fn end_phase(&mut self, name: &str) -> Result<Cost> {
        self.status = self.fleet.broadcast(&Command::TakeWrites)?;
        let mut writes = self.writes.take();
        writes.append(&mut self.status.writes);
        let cost = Cost {
            seconds: std::mem::replace(&mut self.phase_start, Instant::now()).elapsed().as_secs_f64(),
            components: self.plane.take_usage()?,
            generator: self.fleet.take_usage()? + self.meter.take(std::process::id())?,
            writes,
        };
        self.report.phase(name, &cost);
        Ok(cost)
    }

    pub(super) async fn await_starts(&mut self, count: usize) -> Result<()> {
        let waited = self.wait("pods do not start", |run| Ok(run.status.started >= count)).await;
        waited.with_context(|| format!("{} of {} pods have started", self.status.started, self.requested))
    }

    pub(super) async fn converge(&mut self) -> Result<()> {
        self.retry("the cluster does not converge", async |run| run.desired.check(&run.client).await).await
    }

    /// Waits for a condition that is checked without a request.
    pub(super) async fn wait(
        &mut self,
        problem: &str,
        mut is_done: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + self.flags.timeout;
        loop {
            self.poll()?;
            if is_done(self)? {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{problem} after {:?}", self.flags.timeout);
            sleep(POLL).await;
        }
    }

    /// Sleeps, but fails if a process exits meanwhile.
    pub(super) async fn pause(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            sleep(left.min(MIN_POLL_INTERVAL)).await;
            self.poll()?;
        }
        Ok(())
    }

    /// Repeats requests until they succeed, pausing at least as long as they take.
    pub(super) async fn retry(
        &mut self,
        problem: &'static str,
        attempt: impl AsyncFn(&Self) -> Result<()>,
    ) -> Result<()> {
        let deadline = Instant::now() + self.flags.timeout;
        loop {
            let started_at = Instant::now();
            let result = attempt(self).await;
            if result.is_ok() || Instant::now() >= deadline {
                return result.context(problem);
            }
            self.pause(started_at.elapsed().clamp(MIN_POLL_INTERVAL, MIN_POLL_INTERVAL * 20)).await?;
        }
    }

    /// Checks the processes, and refreshes `status`.
    pub(super) fn poll(&mut self) -> Result<()> {
        self.status = self.fleet.broadcast(&Command::Status)?;
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            eprintln!("{:.0?} into the phase: {}", self.phase_start.elapsed(), self.size());
        }
        self.plane.check()
    }
}
