//! The outages of docs/operate/outage.md. Each ends with the `wladm volume recover` that wladm has printed.

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use rand::RngExt;
use windlass_tests::lab::eventually;
use windlass_tests::lifecycle::remedy::{self, Action};

use super::admin::{Admin, Archive, PrintedRecovery};
use super::hosts::{HOSTS, Host, Outage};
use super::operations::Outcome;
use super::writers::{Database, Target};

/// What becomes of a lost host.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    /// It returns after the recovery, with its newer copies.
    Returns,
    /// Its Node is removed before the recovery.
    Removed,
    /// An empty host joins under its name before the recovery.
    Replaced,
}

impl Admin<'_> {
    /// Loses a host. Its databases go back to a backup in the bucket, or on a surviving control plane.
    pub(super) fn recover_volumes(&mut self) -> Result<Outcome> {
        let lost = self.choose(self.losable_database_hosts())?;
        let fate = self.choose([Fate::Returns, Fate::Removed, Fate::Replaced])?;
        let databases = self.databases_on(lost);
        self.trusted.retain(|host| *host != lost);
        let survivor = self.choose(self.trusted.clone())?;

        // A copy in the bucket must still be found after all that has happened since.
        let is_uploaded =
            databases.iter().all(|database| self.uploaded.contains_key(&Target::Volume(*database)));
        let saved = match is_uploaded && self.random.random() {
            true => self.uploaded.clone(),
            false => self.back_up_consistently(survivor)?.ledgers,
        };

        self.hosts.announce(&format!("{lost} is lost: {fate:?}"));
        databases.iter().for_each(|database| self.give_up_writes(*database, &saved));
        self.lose(lost, fate, survivor)?;

        let command = eventually("status to name the claims and the command", || {
            self.printed_command(survivor, &databases)
        })?;
        let mut printed = self.printed(survivor, &command);
        if self.disturbance.is_some() {
            printed.line += " --yes";
            self.complete(&printed)?;
        } else {
            self.hosts.run_interactively(&printed)?.checked().context("the printed recovery fails")?;
        }
        self.await_writes(&databases)?;

        if fate == Fate::Returns {
            self.hosts.reconnect(lost)?;
            databases.iter().try_for_each(|database| self.await_set_aside(*database, lost))?;
        }
        Ok(Outcome::Done)
    }

    /// Loses every host. [`Admin::settle`] then joins empty ones, and runs the command that the restore prints.
    pub(super) fn rebuild_from_bucket(&mut self) -> Result<Outcome> {
        let host = self.choose(self.trusted.clone())?;
        let archive = self.back_up_consistently(host)?;
        let lost = self.listed();

        self.writers.roll_back(Target::Api, &archive.ledgers);
        lost.iter().try_for_each(|host| self.destroy(host))?;
        let outcome = self.restore_on_empty_host(&lost, &archive.path, Some(&archive))?;
        ensure!(self.printed_recovery.is_some(), "the restore prints no command for the volumes");
        Ok(outcome)
    }

    /// Whether no database's data has had a new place since the archive. If one has, the user may have to choose.
    pub(super) fn has_places_of(&self, archive: &Archive) -> bool {
        let places = self.places();
        archive.places.iter().all(|(database, place)| places.get(database) == Some(place))
    }

    /// The command must never lose a write to a volume that has survived. Where nothing is in doubt, it must also
    /// succeed, and bring back all volumes of the archive.
    pub(super) fn run_printed_recovery(
        &mut self,
        PrintedRecovery { command, source }: PrintedRecovery,
    ) -> Result<()> {
        let exit = self.run_printed(self.trusted[0], &command)?;
        if !self.destroyed.is_empty() && command.contains("--archive") {
            // The archive's copies now displace any newer ones in the bucket.
            self.uploaded.clear();
        }
        let Some(archive) = source else { return Ok(()) };
        exit.checked().context("the command that the restore has printed fails")?;

        for database in archive.places.keys() {
            if self.destroyed.remove(database) {
                self.give_up_writes(*database, &archive.ledgers);
            }
        }
        Ok(())
    }

    /// Backs up to the cluster's own destinations. Without writes the copies are consistent, so a recovery prefers
    /// no earlier backup to this one.
    fn back_up_consistently(&mut self, host: Host) -> Result<Archive> {
        let databases = Vec::from_iter(self.databases.iter().copied());
        databases.iter().for_each(|database| self.writers.route(Target::Volume(*database), Vec::new()));
        let ledgers = self.writers.ledgers();

        let back_up = || self.hosts.run(&self.wladm(host, "backup --volumes"))?.checked();
        let mut output = back_up()?;
        if output.contains("inconsistent") {
            // A last write may have been on its way.
            output = back_up()?;
        }
        ensure!(!output.contains("inconsistent"), "a copy of an idle volume is inconsistent:\n{output}");
        self.await_writes(&databases)?;

        if self.has_bucket() {
            self.uploaded = ledgers.clone();
        }
        let path = output.lines().last().context("no archive is named")?.to_owned();
        Ok(Archive { path, ledgers, places: self.places() })
    }

    fn lose(&mut self, lost: Host, fate: Fate, survivor: Host) -> Result<()> {
        if fate == Fate::Returns {
            return self.hosts.disconnect(lost, Outage::PowerCut);
        }

        self.hosts.destroy(lost)?;
        self.hosts.run(&self.wladm(survivor, &format!("node remove {lost} --force")))?.checked()?;
        self.must_apply = fate == Fate::Removed;
        if fate == Fate::Replaced {
            self.hosts.reconnect(lost)?;
            self.hosts.run(&self.apply(&self.file())?)?.checked()?;
            self.load_image(lost)?;
        }
        Ok(())
    }

    /// The one recovery that status offers for all of `databases`.
    fn printed_command(&self, host: Host, databases: &[Database]) -> Result<String> {
        let problems = self.problems(host)?;
        let recovery = |database: &Database| {
            let concerned = problems.iter().filter(|problem| problem.cause.contains(&database.claim()));
            concerned.flat_map(|problem| remedy::actions(&problem.remedy, &HOSTS)).find_map(|action| {
                match action {
                    Action::Run(command, _) if command.starts_with("wladm volume recover") => Some(command),
                    _ => None,
                }
            })
        };

        let mut commands = Vec::from_iter(databases.iter().map(recovery));
        commands.dedup();
        match &commands[..] {
            [Some(command)] => Ok(command.clone()),
            _ => bail!("{}", String::from_iter(problems.iter().map(|problem| format!("\n- {problem}")))),
        }
    }

    /// Resumes the databases' writers, and waits until each has succeeded.
    fn await_writes(&self, databases: &[Database]) -> Result<()> {
        let resumed = Instant::now();
        databases.iter().map(|database| Target::Volume(*database)).try_for_each(|target| {
            self.writers.route(target, self.trusted.clone());
            eventually("a write", || {
                ensure!(self.writers.has_written_since(target, resumed), "{target:?} takes none");
                Ok(())
            })
        })
    }

    /// A host that returns must keep its copy without serving it.
    fn await_set_aside(&self, database: Database, host: Host) -> Result<()> {
        let volume = self.wlctl(&format!("get pvc data-{database}-0 -o jsonpath={{.spec.volumeName}}"))?;
        let kept = format!("ls -d /var/lib/windlass/volumes/.move-*-{}/data", volume.trim());
        eventually("the returned host to set its copy aside", || self.hosts.site.shell(host, &kept)).map(drop)
    }
}
