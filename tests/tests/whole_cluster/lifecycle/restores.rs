//! Each kind of restore, by the steps of docs/operate/restore.md, and what the user thereby agrees to lose.

use anyhow::{Context, Result};
use windlass_tests::lab::eventually;

use super::admin::{Admin, Archive, PrintedRecovery, Role, without};
use super::hosts::{HOSTS, Host, Invocation, Outage};
use super::operations::Outcome;
use super::writers::{Database, Ledgers, Target};

impl Admin<'_> {
    pub(super) fn restore_archive(&mut self) -> Result<Outcome> {
        let archive = self.choose(self.archives.clone())?;
        let host = self.choose(self.control_planes())?;

        self.writers.roll_back(Target::Api, &archive.ledgers);
        self.disconnect_other_members(host)?;
        self.restore(host, &self.source(&archive.path), Some(&archive))
    }

    pub(super) fn restore_survivor(&mut self) -> Result<Outcome> {
        let host = self.choose(self.control_planes())?;

        self.keep_replicated_writes()?;
        self.disconnect_other_members(host)?;
        self.restore(host, "--from-local-data", None)
    }

    pub(super) fn restore_fresh(&mut self) -> Result<Outcome> {
        let archive = self.choose(self.archives.clone())?;
        let members = self.store_members();

        self.writers.roll_back(Target::Api, &archive.ledgers);
        members.iter().try_for_each(|host| self.destroy(host))?;
        self.restore_on_empty_host(&members, &archive.path, Some(&archive))
    }

    pub(super) fn restore_last_copy(&mut self) -> Result<Outcome> {
        let witness = self.store_members().into_iter().find(|host| self.entries[host].role == Role::Witness);
        let survivor = witness.unwrap_or(self.choose(self.store_members())?);
        let lost = without(self.store_members(), survivor);
        let path = self.hosts.site.path(&self.unique("last-copy"));

        self.keep_replicated_writes()?;
        lost.iter().try_for_each(|host| self.destroy(host))?;
        let backup = self.wladm(survivor, &format!("backup --from-local-data --output {path}"));
        self.hosts.run(&backup)?.checked().context("the last member gives no backup")?;

        self.hosts.disconnect(survivor, Outage::PowerCut)?;
        self.restore_on_empty_host(&lost, &path, None)
    }

    pub(super) fn restore_volume(&mut self) -> Result<Outcome> {
        let archive = self.choose(self.archives.clone())?;
        let mut saved = self.databases.clone();
        saved.retain(|database| archive.ledgers.contains_key(&Target::Volume(*database)));

        let database = self.choose(saved)?;
        self.overwrite(database, &archive, "").map(|()| Outcome::Done)
    }

    /// The host is cut off from the cluster during the restore, and is connected again by mistake.
    pub(super) fn rehearse(&mut self) -> Result<Outcome> {
        let archive = self.choose(self.archives.clone())?;
        let host = self.choose(self.spares())?;

        self.hosts.disconnect(host, Outage::Partition)?;
        self.complete(&self.wladm(host, &format!("restore {} --yes", self.source(&archive.path))))?;
        self.hosts.reconnect(host)?;
        self.ensure_split_is_reported(Some(host))?;
        eventually("a write beside the rehearsal", || self.mark(self.trusted[0]))?;

        self.hosts.run(&self.wladm(host, "reset --force --yes"))?.checked()?;
        Ok(Outcome::Done)
    }

    /// Brings a database whose only copy was destroyed back from its newest archive, or else starts it empty.
    pub(super) fn recover(&mut self, database: Database) -> Result<()> {
        let target = Target::Volume(database);
        let Some(archive) =
            self.archives.iter().rfind(|archive| archive.ledgers.contains_key(&target)).cloned()
        else {
            self.give_up_writes(database, &Ledgers::new());
            self.uploaded.remove(&target);
            let objects = format!("statefulset/{database} pvc/data-{database}-0");
            return self.wlctl(&format!("delete --ignore-not-found {objects}")).map(drop);
        };

        // The claim is missing if the cluster has returned to a state from before it.
        self.deploy(&database.manifest())?;
        self.wlctl(&format!("wait pvc/data-{database}-0 --for=jsonpath={{.status.phase}}=Bound"))?;
        let node = self.choose(self.nodes())?;
        self.overwrite(database, &archive, &format!("--to-node {node}"))
    }

    fn overwrite(&mut self, database: Database, archive: &Archive, flags: &str) -> Result<()> {
        self.give_up_writes(database, &archive.ledgers);
        self.uploaded.remove(&Target::Volume(database));
        self.wlctl(&format!("scale statefulset/{database} --replicas 0"))?;
        self.wlctl(&format!("delete --ignore-not-found pod/{database}-0"))?;

        let source = self.source(&archive.path);
        let arguments =
            format!("restore --volumes {source} --claim {} --overwrite {flags}", database.claim());
        self.complete(&self.wladm(self.trusted[0], &arguments))?;
        self.wlctl(&format!("scale statefulset/{database} --replicas 1")).map(drop)
    }

    /// Agrees to lose only the writes that may not have reached every member. Status reads through each of them.
    fn keep_replicated_writes(&self) -> Result<()> {
        self.writers.roll_back(Target::Api, &self.writers.ledgers());
        eventually("all members", || self.hosts.query(&self.wladm(self.trusted[0], "status"))?.checked())
            .map(drop)
    }

    /// The others return after the restore, with their data.
    fn disconnect_other_members(&mut self, host: Host) -> Result<()> {
        let outage = self.choose([Outage::PowerCut, Outage::Partition])?;
        without(self.store_members(), host)
            .into_iter()
            .try_for_each(|other| self.hosts.disconnect(other, outage))
    }

    /// Restores on one of the `lost` hosts, or on a spare that takes its place in the file.
    pub(super) fn restore_on_empty_host(
        &mut self,
        lost: &[Host],
        path: &str,
        archive: Option<&Archive>,
    ) -> Result<Outcome> {
        let predecessor =
            self.choose(self.control_planes().into_iter().filter(|host| lost.contains(host)))?;
        let host = self.choose(self.spares().into_iter().take(1).chain([predecessor]))?;
        let entry = self.entries.remove(predecessor).context("the file has the host")?;
        let flag =
            entry.data_dir.as_ref().map(|directory| format!("--data-dir {directory}")).unwrap_or_default();
        self.retired.insert(predecessor);
        self.entries.insert(host, entry);

        self.hosts.reconnect(host)?;
        self.restore(host, &format!("{} {flag}", self.source(path)), archive)
    }

    fn restore(&mut self, host: Host, source: &str, archive: Option<&Archive>) -> Result<Outcome> {
        self.trusted = vec![host];
        self.must_apply = true;
        let command = self.with_credentials(self.wladm(host, &format!("restore {source} --yes")));
        let output = self.complete(&command)?;
        self.writers.route(Target::Api, vec![host]);

        // A user runs what the restore prints. None of that may lose a write.
        for arguments in output.lines().filter_map(|line| line.strip_prefix("  wladm ")) {
            if arguments.starts_with("address reconnect") {
                for worker in self.nodes().into_iter().filter(|node| self.entries[node].role == Role::Worker)
                {
                    self.hosts.run(&self.wladm(worker, arguments))?;
                }
            } else if arguments.starts_with("volume recover") {
                let source = archive.filter(|archive| self.has_places_of(archive)).cloned();
                self.printed_recovery =
                    Some(PrintedRecovery { command: format!("wladm {arguments}"), source });
            }
        }

        HOSTS.into_iter().try_for_each(|host| self.hosts.reconnect(host))?;
        Ok(Outcome::Done)
    }

    /// Runs the step's main command, and repeats it after a disturbance, until the disturbed host has recovered.
    pub(super) fn complete(&mut self, command: &Invocation) -> Result<String> {
        let is_disturbed = self.disturbance.is_some();
        match self.run_disturbed(command)?.checked() {
            // The file moves the data later.
            Err(error) if error.to_string().contains("leave out --data-dir") => {
                let (start, _) = command.line.split_once("--data-dir").context("the flag was not given")?;
                self.complete(&Invocation { host: command.host, line: format!("{start}--yes") })
            }
            Err(_) if is_disturbed => {
                eventually("the repeated command", || self.hosts.run(command)?.checked())
            }
            result => result.context("the command failed"),
        }
    }
}
