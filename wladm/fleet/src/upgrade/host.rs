//! The upgrade of a host that has host state, in steps that the journal makes repeatable.

use std::path::Path;

use anyhow::{Context, Result, bail};
use futures_util::future::LocalBoxFuture;
use wladm_host::config::Component;
use wladm_host::health::verify;
use wladm_host::node::host::Host;
use wladm_host::node::journal::JournalFile;
use wladm_host::node::supervisor::{ServiceHealth, Supervisor};
use wladm_host::node::{Binaries, Service, release, runtime, services};
use wladm_host::progress::Progress;
use wladm_host::releases::journal::{Journal, Pending, Release};

use super::rollout::{Rollout, Services};
use super::{Options, builds, checks};
use crate::model::{observe, quorum};

/// One run of `wladm upgrade`. The methods return the message for the user.
pub(super) struct Upgrade {
    host: Host,
    journal: Journal,
    options: Options,
    progress: Progress,
}

impl Upgrade {
    /// Prepares an upgrade of this host, which the caller has locked.
    pub(super) fn open(options: Options) -> Result<Self> {
        let host = Host::open()?;
        let journal = Journal::open(&host)?;
        Ok(Self { host, journal, options, progress: Progress::new(options.timeout) })
    }

    /// Upgrades to the binaries in `source`. An interrupted upgrade to others is undone first.
    pub(super) async fn move_to(&mut self, source: &Path) -> Result<String> {
        let binaries = Binaries { directory: source.to_owned(), ..self.host.binaries.clone() };
        self.progress.show("Checking the new binaries");
        checks::binaries(&Host { binaries: binaries.clone(), ..self.host.clone() })?;
        if let Some(pending) = self.journal.pending.clone() {
            if !pending.is_undoing && pending.to.is_of(source, self.host.supervisor)? {
                self.progress.show("Completing the interrupted upgrade");
                return self.complete(pending).await;
            }
            self.progress.show("Undoing the interrupted upgrade");
            self.undo(pending).await?;
        }
        let from = Release::installed(&self.host)?;
        if from.is_of(source, self.host.supervisor)? {
            builds::publish(&self.host).await?;
            self.prune()?;
            let name = &self.host.machine.name;
            return Ok(format!("Nothing to do: {name} runs the binaries of {}.", source.display()));
        }

        // A worker sees no other host, and follows the control planes.
        if self.host.machine.control_plane {
            self.progress.show("Checking the other hosts' releases");
            let view = observe::cluster(&self.host).await;
            checks::other_hosts(
                &view,
                &wladm_host::releases::version_of(&self.host.wladm),
                self.options.force,
            )
            .context("nothing was changed")?;
        }

        let supervised = SupervisedServices { supervisor: self.host.supervisor, restarts_runtime: false };
        Rollout::new(&self.host, &supervised, self.options, &mut self.progress)
            .prepare(&from.services, &binaries)
            .await?;
        let to = self.adopt(binaries)?;
        self.complete(Pending { from, to, is_undoing: false, restarts_runtime: false }).await
    }

    /// Undoes an interrupted upgrade, or else the last one. The cluster need not be healthy.
    pub(super) async fn roll_back(&mut self) -> Result<String> {
        let pending = match self.journal.pending.clone() {
            Some(pending) => pending,
            None => self.plan_rollback().await?,
        };
        self.undo(pending).await?;
        Ok(format!("{} again.", self.runs()))
    }

    async fn plan_rollback(&mut self) -> Result<Pending> {
        let previous =
            self.journal.previous.take().context("this host has no previous release to return to")?;
        checks::binaries(&Host { binaries: previous.binaries.clone(), ..self.host.clone() })?;
        // An agent that cannot read the configuration would leave the host without its API server balancer.
        wladm_host::command::run(&previous.wladm.to_string_lossy(), &["config", "show"]).context(
            "the previous release cannot read the cluster's configuration, so nothing was changed. Remove the fields \
             that it does not know with `wladm config apply` first",
        )?;
        let (from, to) = (previous.refreshed(&self.host)?, Release::installed(&self.host)?);
        let supervised = SupervisedServices { supervisor: self.host.supervisor, restarts_runtime: false };
        let backup = Rollout::new(&self.host, &supervised, self.options, &mut self.progress).back_up().await;
        if let Err(error) = backup {
            self.progress.note(&format!("Going on without a backup: {error:#}"));
        }
        Ok(Pending { from, to, is_undoing: true, restarts_runtime: false })
    }

    /// Plans the new release. A real host gets its own copy of the binaries; a lab's node uses them in place.
    fn adopt(&self, mut binaries: Binaries) -> Result<Release> {
        let mut wladm = std::env::current_exe()?;
        if release::is_copied(&binaries.directory, self.host.supervisor) {
            binaries.directory = release::copy_release(&binaries.directory)?;
            wladm = binaries.directory.join("wladm");
        }
        Release::planned(&self.host, binaries, wladm)
    }

    async fn complete(&mut self, mut pending: Pending) -> Result<String> {
        self.record(&pending)?;
        if let Err(failure) = self.roll_forward(&mut pending).await {
            let failure = format!("the upgrade of {} failed: {failure:#}", self.host.machine.name);
            self.progress.show("Rolling back");
            match self.undo(pending).await {
                Ok(()) => bail!("{failure}\nRolled back: {} again.", self.runs()),
                Err(error) => bail!("{failure}\nThe rollback failed too: {error:#}"),
            }
        }
        self.journal = Journal { previous: Some(pending.from), pending: None };
        self.journal.save(&self.host)?;
        verify::warn_of_failures(&self.host, &mut self.progress).await;
        let finished = builds::publish(&self.host).await;
        finished.with_context(|| {
            format!("{}, but run the command again to record that in the cluster", self.runs())
        })?;
        self.prune()?;
        Ok(format!("{}.", self.runs()))
    }

    async fn roll_forward(&mut self, pending: &mut Pending) -> Result<()> {
        self.select(&pending.to)?;
        self.host.write_files()?.iter().for_each(|note| self.progress.note(note));
        let supervised = self.supervised(pending)?;
        let wanted = &pending.to.services;
        Rollout::new(&self.host, &supervised, self.options, &mut self.progress)
            .roll_forward(&self.host, &pending.from.services, wanted)
            .await?;
        self.host.supervisor.retain(|name| wanted.iter().any(|one| one.name == name))
    }

    /// Returns to the earlier release. The journal is closed once its services are installed, healthy or not: repeating
    /// that would not help.
    async fn undo(&mut self, mut pending: Pending) -> Result<()> {
        self.ensure_quorum_survives(&pending.from).await?;
        pending.is_undoing = true;
        let supervised = self.supervised(&mut pending)?;
        let from = &pending.from;
        self.select(from)?;
        if let Some(config) = &from.runtime_config {
            runtime::restore_config(&self.host, config)?.iter().for_each(|note| self.progress.note(note));
        }
        self.host.supervisor.retain(|name| from.services.iter().any(|one| one.name == name))?;
        let mut rollout = Rollout::new(&self.host, &supervised, self.options, &mut self.progress);
        rollout.roll_back(&from.services).await?;
        let health = rollout.confirm(&from.services).await;
        self.journal.pending = None;
        self.journal.save(&self.host)?;
        let finished = builds::publish(&self.host).await;
        health.with_context(|| format!("{} again, but is unhealthy", self.runs()))?;
        finished?;
        self.prune()
    }

    /// A failed upgrade may have left another host's store member down, and automatic rollbacks follow it.
    async fn ensure_quorum_survives(&self, earlier: &Release) -> Result<()> {
        let supervised = SupervisedServices { supervisor: self.host.supervisor, restarts_runtime: false };
        let Some(store) = earlier.services.iter().find(|one| one.name == Component::Store.name()) else {
            return Ok(());
        };
        if self.options.force || supervised.is_installed(store)? {
            return Ok(());
        }
        quorum::ensure_can_restart(&observe::control_planes(&self.host).await, &self.host.machine.name)
            .context("nothing was rolled back; `wladm upgrade --rollback --force` accepts a pause of the API")
    }

    /// Notes in the journal whether containerd must restart, before its file can change again.
    fn supervised(&mut self, pending: &mut Pending) -> Result<SupervisedServices> {
        pending.restarts_runtime |= runtime::read_config(&self.host)? != pending.from.runtime_config;
        self.record(pending)?;
        Ok(SupervisedServices {
            supervisor: self.host.supervisor,
            restarts_runtime: pending.restarts_runtime,
        })
    }

    fn record(&mut self, pending: &Pending) -> Result<()> {
        self.journal.pending = Some(pending.clone());
        self.journal.save(&self.host)
    }

    /// Saves `release` in the host state. Call it before any service restarts, because the agent reads that state when
    /// it starts.
    fn select(&mut self, release: &Release) -> Result<()> {
        self.host =
            Host { binaries: release.binaries.clone(), wladm: release.wladm.clone(), ..Host::open()? };
        self.host.cluster.config.hardening_warnings().iter().for_each(|warning| self.progress.note(warning));
        services::dropped_flags(&self.host).for_each(|warning| self.progress.note(&warning));
        self.host.save()
    }

    fn prune(&self) -> Result<()> {
        let previous = self.journal.previous.iter().map(|release| &release.binaries);
        let used: Vec<_> = previous.chain([&self.host.binaries]).map(|one| one.directory.as_path()).collect();
        release::directories(self.host.supervisor)
            .iter()
            .try_for_each(|releases| release::prune(&self.host.path(releases), &used))
    }

    fn runs(&self) -> String {
        format!("{} runs the binaries in {}", self.host.machine.name, self.host.binaries.directory.display())
    }
}

/// The services of this host.
struct SupervisedServices {
    supervisor: Supervisor,
    restarts_runtime: bool,
}

impl Services for SupervisedServices {
    fn is_installed(&self, service: &Service) -> Result<bool> {
        let is_same = |one: &Service| one.binary == service.binary && one.arguments == service.arguments;
        let is_stale = self.restarts_runtime && service.name == services::CONTAINERD;
        Ok(!is_stale && self.supervisor.installed()?.iter().any(is_same))
    }

    fn install<'a>(&'a self, service: &'a Service) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.supervisor.start_in_background(vec![service.clone()]).await?;
            if self.restarts_runtime && service.name == services::CONTAINERD {
                self.supervisor.restart(&service.name)?;
            }
            Ok(())
        })
    }

    fn observe(&self) -> Result<Vec<ServiceHealth>> {
        self.supervisor.observe()
    }

    fn log(&self, name: &str) -> String {
        self.supervisor.log(name)
    }
}
