//! Replaces a node's services one at a time, each after the one before has proved healthy.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;
use wladm_data::backups;
use wladm_host::config::Component;
use wladm_host::node::host::Host;
use wladm_host::node::preflight::{self, Problems};
use wladm_host::node::supervisor::ServiceHealth;
use wladm_host::node::{Binaries, Service};
use wladm_host::progress::Progress;

use super::health::{GateResult, HealthGate};
use super::{Options, builds};
use crate::model::{health, observe};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a service is healthy before the next one is replaced.
const MIN_HEALTHY: Duration = Duration::from_secs(1);
/// How much longer all must stay up after the last one.
const SOAK_TIME: Duration = Duration::from_secs(3);
/// Timeout for the cluster to prove healthy before an upgrade.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(15);

/// What runs a node's services.
pub(super) trait Services {
    /// Whether [`Self::install`] would restart nothing.
    fn is_installed(&self, service: &Service) -> Result<bool>;
    /// Replaces the service of that name, whose process has exited when this returns. It must not block: a server that
    /// shuts down waits for this command's connections to close.
    fn install<'a>(&'a self, service: &'a Service) -> LocalBoxFuture<'a, Result<()>>;
    /// All services as they are now.
    fn observe(&self) -> Result<Vec<ServiceHealth>>;
    /// Where a service's log is.
    fn log(&self, name: &str) -> String;
}

/// The steps of an upgrade. They run in the node's network namespace.
pub(super) struct Rollout<'a> {
    host: &'a Host,
    services: &'a dyn Services,
    options: Options,
    progress: &'a mut Progress,
}

impl<'a> Rollout<'a> {
    /// Prepares a rollout on `host`.
    pub(super) fn new(
        host: &'a Host,
        services: &'a dyn Services,
        options: Options,
        progress: &'a mut Progress,
    ) -> Self {
        Self { host, services, options, progress }
    }

    /// Checks the cluster and the `running` services, and takes a backup.
    /// A failure leaves nothing changed.
    pub(super) async fn prepare(&mut self, running: &[Service], new: &Binaries) -> Result<()> {
        self.progress.show("Checking the cluster");
        if !self.options.force {
            if !self.host.machine.control_plane {
                builds::ensure_control_planes_run(self.host, new).await?;
            }
            self.ensure_healthy(running).await?;
        }

        self.back_up().await.context("nothing was changed; --no-backup upgrades without a backup")
    }

    /// Takes a backup on a control plane.
    pub(super) async fn back_up(&mut self) -> Result<()> {
        if self.options.no_backup || !self.host.machine.control_plane || self.host.settings.witness {
            return Ok(());
        }
        let path = self.progress.step("Taking a backup", backups::save::create(self.host, "upgrade")).await?;
        self.progress.note(&format!("The backup is {}", path.canonicalize().unwrap_or(path).display()));
        Ok(())
    }

    async fn ensure_healthy(&self, running: &[Service]) -> Result<()> {
        let started = Instant::now();
        loop {
            // Before the checks, so that a host on which they outlast the timeout gets a second round.
            let is_last = started.elapsed() > PREFLIGHT_TIMEOUT;
            let faults = health::of_control_planes(&observe::control_planes(self.host).await);
            let mut problems = Vec::from_iter(faults.iter().map(ToString::to_string));
            problems.extend(self.problems(running).await);
            if problems.is_empty() || is_last {
                problems.extend((!problems.is_empty()).then(|| "fix that first, or use --force".to_owned()));
                return preflight::report(&problems);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Replaces `earlier` by `wanted`, the services of `upgraded`, in their order.
    /// Stops at the first service that does not become healthy or stay up.
    pub(super) async fn roll_forward(
        &mut self,
        upgraded: &Host,
        earlier: &[Service],
        wanted: &[Service],
    ) -> Result<()> {
        let mut passed = Vec::new();
        for service in wanted {
            // What an interrupted run has installed must still prove itself.
            let is_new = !self.services.is_installed(service)?
                || earlier.iter().all(|one| one.binary != service.binary);
            if is_new {
                self.progress.show(&format!("Upgrading {}", service.name));
            }
            // Also if it is installed: an interrupted run may have left it stopped.
            self.services.install(service).await?;
            let restarts = self.gate(service, if is_new { MIN_HEALTHY } else { Duration::ZERO }).await?;
            // A service that was not replaced may exit because another restarted, as a leader that loses its Lease
            // does.
            passed.extend(is_new.then_some((&service.name, restarts)));
            self.ensure_no_restart(&passed)?;
            if service.name == Component::Apiserver.name() {
                // The API server's clients come next, and may need new permissions.
                let apply_manifests = async || upgraded.apply_manifests(&upgraded.connect().await?).await;
                self.progress.until("Applying the release's roles", apply_manifests).await?;
            }
        }
        self.progress.show("Waiting for the node");
        sleep(SOAK_TIME).await;
        self.confirm(wanted).await?;
        self.ensure_no_restart(&passed)
    }

    /// Installs all of `earlier`, healthy or not. Unhealthy services go first, as others may need them; the rest go
    /// last first, so that no client is newer than its server.
    pub(super) async fn roll_back(&mut self, earlier: &[Service]) -> Result<()> {
        let (mut unhealthy, mut healthy) = (Vec::new(), Vec::new());
        for service in earlier {
            if self.check(service).await.is_ok() { &mut healthy } else { &mut unhealthy }.push(service);
        }
        let mut is_waiting = true;
        for service in unhealthy.into_iter().chain(healthy.into_iter().rev()) {
            let is_new = !self.services.is_installed(service)?;
            if is_new {
                self.progress.show(&format!("Rolling back {}", service.name));
            }
            self.services.install(service).await?;
            if is_new && is_waiting {
                is_waiting = self.gate(service, Duration::ZERO).await.is_ok();
            }
        }
        Ok(())
    }

    /// Waits until all of `wanted` are healthy and the node is Ready.
    pub(super) async fn confirm(&mut self, wanted: &[Service]) -> Result<()> {
        let started = Instant::now();
        loop {
            self.progress.show("Waiting for the node");
            let problems = self.problems(wanted).await;
            if problems.is_empty() {
                return Ok(());
            }
            ensure!(started.elapsed().as_secs() < self.options.timeout.timeout, problems.join("; "));
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the service has been healthy for `steady`, and returns its restart count then.
    async fn gate(&self, service: &Service, steady: Duration) -> Result<u32> {
        let (name, limit, started) = (&service.name, self.options.timeout.timeout, Instant::now());
        let mut gate = HealthGate::new(steady, self.observed(name)?.restarts);
        loop {
            let health = self.check(service).await;
            let restarts = self.observed(name)?.restarts;
            match (gate.observe(started.elapsed(), restarts, health.is_ok()), health) {
                (GateResult::Pass, _) => return Ok(restarts),
                (GateResult::Crashing, _) => bail!("{name} keeps exiting: see {}", self.services.log(name)),
                (GateResult::Wait, Err(error)) if started.elapsed().as_secs() >= limit => {
                    bail!(
                        "{name} is not healthy after {limit} s ({error:#}): see {}",
                        self.services.log(name)
                    )
                }
                (GateResult::Wait, _) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn ensure_no_restart(&self, passed: &[(&String, u32)]) -> Result<()> {
        for now in self.services.observe()? {
            let has_ended = |(name, restarts): &(&String, u32)| {
                **name == now.name && (*restarts != now.restarts || !now.is_up)
            };
            let log = self.services.log(&now.name);
            ensure!(!passed.iter().any(has_ended), "{} was healthy, and then exited: see {log}", now.name);
        }
        Ok(())
    }

    async fn problems(&self, services: &[Service]) -> Problems {
        let (host, mut problems) = (self.host, Vec::new());
        for service in services {
            if let Err(error) = self.check(service).await {
                let (name, log) = (&service.name, self.services.log(&service.name));
                problems.push(format!("{name} is unhealthy ({error:#}): see {log}"));
            }
        }
        problems.extend(host.ensure_ready().await.err().map(|error| format!("{error:#}")));
        problems
    }

    async fn check(&self, service: &Service) -> Result<()> {
        let observed = self.observed(&service.name)?;
        ensure!(observed.is_up, "it is {}", observed.state);
        wladm_host::node::probe::during_upgrade(self.host, service).await
    }

    fn observed(&self, name: &str) -> Result<ServiceHealth> {
        let found = self.services.observe()?.into_iter().find(|one| one.name == name);
        found.with_context(|| format!("{name} is not installed"))
    }
}
