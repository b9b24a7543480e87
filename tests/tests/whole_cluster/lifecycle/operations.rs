//! What each operation consists of, except the restores, the recoveries and the full node.

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use serde_json::{Value, json};
use windlass_tests::lifecycle::sequence::{Operation, Step};

use super::admin::{Admin, Archive, Entry, Role, without};
use super::hosts::{HOSTS, Host, Invocation, Outage};
use super::process::Exit;
use super::writers::{Database, MAX_DATABASES, Target};

pub(super) enum Outcome {
    Done,
    /// wladm did not do it, with this error, although the cluster was healthy and nothing interfered.
    Rejected(String),
}

impl From<Exit> for Outcome {
    fn from(exit: Exit) -> Self {
        if exit.is_success { Self::Done } else { Self::Rejected(exit.error().to_owned()) }
    }
}

impl Admin<'_> {
    /// The operations that the cluster has the hosts for.
    pub(super) fn possible_operations(&self) -> Vec<Operation> {
        let is_possible = |operation: &Operation| match operation {
            _ if self.is_previous_release => *operation == Operation::Upgrade,
            Operation::AddHost | Operation::Rehearse => !self.spares().is_empty(),
            Operation::StaleFile => !self.earlier_files.is_empty(),
            Operation::RestoreSurvivor | Operation::RestoreLastCopy => self.store_members().len() > 1,
            Operation::RebuildStore => self.store_members().len() > 2,
            Operation::AddDatabase => self.databases.len() < MAX_DATABASES.into(),
            Operation::MoveVolume | Operation::Drain => self.nodes().len() > 1,
            Operation::Remove | Operation::ChangeRole => !self.dispensable().is_empty(),
            Operation::Replace => !self.replaceable().is_empty(),
            Operation::RecoverVolumes => !self.losable_database_hosts().is_empty(),
            Operation::RebuildFromBucket => self.has_bucket(),
            _ => true,
        };
        Operation::ALL.iter().copied().filter(is_possible).collect()
    }

    /// Performs the step, repairs what it leaves, and checks the cluster.
    pub(super) fn take(&mut self, step: Step) -> Result<Outcome> {
        ensure!(
            self.possible_operations().contains(&step.operation),
            "{step} is not possible in this cluster"
        );
        self.earlier_files.push(self.file());
        self.disturbance = step.disturbance;

        let outcome = match step.operation {
            Operation::Configure => self.configure(),
            Operation::MoveData => self.move_data(),
            Operation::ChangeRole => self.change_role(),
            Operation::AddHost => self.add_host(),
            Operation::Typo => self.apply_typo(),
            Operation::StaleFile => self.apply_stale_file(),
            Operation::Upgrade => self.upgrade(),
            Operation::RotateCa => self.rotate_ca(),
            Operation::Backup => self.back_up().map(Outcome::from),
            Operation::RestoreArchive => self.restore_archive(),
            Operation::RestoreSurvivor => self.restore_survivor(),
            Operation::RestoreFresh => self.restore_fresh(),
            Operation::RestoreLastCopy => self.restore_last_copy(),
            Operation::RestoreVolume => self.restore_volume(),
            Operation::RecoverVolumes => self.recover_volumes(),
            Operation::Rehearse => self.rehearse(),
            Operation::AddDatabase => self.add_database(),
            Operation::MoveVolume => self.move_volume(),
            Operation::Drain => self.drain(),
            Operation::Remove => self.remove(),
            Operation::Replace => self.replace(),
            Operation::RebuildStore => self.rebuild_store(),
            Operation::Outage => self.cut_power(),
            Operation::RebuildFromBucket => self.rebuild_from_bucket(),
            Operation::FillNode => self.fill_node(),
        }?;
        self.settle()?;
        Ok(outcome)
    }

    pub(super) fn back_up(&mut self) -> Result<Exit> {
        let directory = self.hosts.site.path(&self.unique("backup"));
        let ledgers = self.writers.ledgers();
        std::fs::create_dir(&directory)?;

        let exit = self.on_control_plane(&format!("backup --volumes --output {directory}/"))?;
        if exit.is_success {
            let path = exit.output.lines().rfind(|line| line.starts_with(&directory));
            let path = path.context("no archive is named")?.to_owned();
            self.archives.push(Archive { path, ledgers, places: self.places() });
        }
        Ok(exit)
    }

    /// Destroys a host's disk, and with it the only copy of its databases.
    pub(super) fn destroy(&mut self, host: Host) -> Result<()> {
        for database in self.databases_on(host) {
            self.writers.route(Target::Volume(database), Vec::new());
            self.destroyed.insert(database);
        }
        self.hosts.destroy(host)
    }

    /// Runs the step's main command. If a disturbance fails it, repeats it once the cluster is healthy.
    fn perform(&mut self, command: &Invocation) -> Result<Exit> {
        let is_disturbed = self.disturbance.is_some();
        let exit = self.run_disturbed(command)?;
        if exit.is_success || !is_disturbed {
            return Ok(exit);
        }

        self.settle()?;
        self.hosts.run(command)
    }

    fn on_control_plane(&mut self, arguments: &str) -> Result<Exit> {
        let host = self.choose(self.trusted.clone())?;
        self.perform(&self.wladm(host, arguments))
    }

    /// Runs the step's main command once. If a disturbance fails it, [`Admin::settle`] completes it with the file.
    fn attempt(&mut self, command: &Invocation) -> Result<Outcome> {
        let is_disturbed = self.disturbance.is_some();
        let exit = self.run_disturbed(command)?;
        self.must_apply |= !exit.is_success;
        Ok(if is_disturbed { Outcome::Done } else { exit.into() })
    }

    fn apply_edit(&mut self) -> Result<Outcome> {
        self.attempt(&self.apply(&self.file())?)
    }

    /// Applies a file by mistake, and returns whether wladm took it.
    fn apply_mistake(&mut self, file: &Value) -> Result<bool> {
        self.must_apply = true;
        Ok(self.run_disturbed(&self.apply(file)?)?.is_success)
    }

    fn edit(&mut self, host: Host, change: impl FnOnce(&mut Entry)) -> Result<Outcome> {
        self.entries.entry(host).and_modify(change);
        self.apply_edit()
    }

    fn configure(&mut self) -> Result<Outcome> {
        let flag = format!("--max-pods={}", self.random.random_range(50..110));
        self.config["extraFlags"] = json!({ "kubelet": [flag] });

        let host = self.choose(self.nodes())?;
        let label = (self.unique("rack"), "yes".to_owned());
        self.edit(host, |entry| entry.labels = [label].into())
    }

    fn move_data(&mut self) -> Result<Outcome> {
        let host = self.choose(self.listed())?;
        let current = self.entries[host].data_dir.clone();
        let directories = [None, Some("/var/lib/disk1".to_owned()), Some("/var/lib/disk2".to_owned())];
        let directory = self.choose(directories.into_iter().filter(|directory| *directory != current))?;
        self.edit(host, |entry| entry.data_dir = directory)
    }

    fn change_role(&mut self) -> Result<Outcome> {
        let host = self.choose(self.dispensable())?;
        let current = self.entries[host].role;
        let role = self.choose(self.roles_for(host).into_iter().filter(|role| *role != current))?;
        self.edit(host, |entry| *entry = Entry { data_dir: entry.data_dir.take(), ..role.into() })
    }

    fn add_host(&mut self) -> Result<Outcome> {
        let host = self.choose(self.spares())?;
        let role = self.choose(self.roles_for(host))?;
        self.entries.insert(host, role.into());
        self.apply_edit()
    }

    fn apply_typo(&mut self) -> Result<Outcome> {
        let host = self.choose(self.listed())?;
        let other = self.hosts.address(self.choose(without(HOSTS.into(), host))?);
        let mut taken_address = self.file();
        taken_address["config"]["virtualIP"] = json!(other);

        let file = self.choose([
            self.file_with(host, "dataDir", "/run/media/admin/ssd/windlass"),
            self.file_with(host, "dataDir", "/var/lib/kubelet/data"),
            self.file_with(host, "ssh", &format!("root@{other}")),
            self.file_with(host, "address", &other.to_string()),
            self.file_with(host, "name", &format!("{host}1")),
            self.file_with(host, "state", "lost"),
            self.file_with(host, "datadir", "/var/lib/disk1"),
            taken_address,
        ])?;
        if self.apply_mistake(&file)? {
            // Nobody notices a mistake that wladm has accepted before the next boot.
            self.hosts.disconnect(host, Outage::PowerCut)?;
        }
        Ok(Outcome::Done)
    }

    fn apply_stale_file(&mut self) -> Result<Outcome> {
        let current = self.file();
        let differing = Vec::from_iter(self.earlier_files.iter().filter(|file| **file != current).cloned());
        let file = self.choose(differing).unwrap_or(current);
        self.apply_mistake(&file).map(|_| Outcome::Done)
    }

    fn upgrade(&mut self) -> Result<Outcome> {
        self.release = self.hosts.site.release(&self.unique("release"), None)?.into();
        self.is_previous_release = false;
        if self.random.random() {
            return self.apply_edit();
        }
        self.on_control_plane(&format!("upgrade --all --from {}", self.release.display())).map(Outcome::from)
    }

    fn rotate_ca(&mut self) -> Result<Outcome> {
        let for_finish = self.disturbance.take_if(|_| self.random.random());
        let exit = self.on_control_plane("certs rotate-ca")?;
        if !exit.is_success {
            return Ok(exit.into());
        }

        // This renews the workstation's kubeconfig.
        if let rejected @ Outcome::Rejected(_) = self.apply_edit()? {
            return Ok(rejected);
        }
        self.disturbance = for_finish;
        self.on_control_plane("certs rotate-ca --finish").map(Outcome::from)
    }

    fn add_database(&mut self) -> Result<Outcome> {
        self.databases.insert(Database(self.databases.len().try_into()?));
        Ok(Outcome::Done)
    }

    fn move_volume(&mut self) -> Result<Outcome> {
        let database = self.choose(self.databases.clone())?;
        let source = self.writers.node_of(database).context("the database has taken no write")?;
        let target = self.choose(without(self.nodes(), source))?;
        let flag = if self.random.random() { format!("--to {target}") } else { String::new() };
        self.on_control_plane(&format!("volume move {} {flag}", database.claim())).map(Outcome::from)
    }

    fn drain(&mut self) -> Result<Outcome> {
        let database = self.choose(self.databases.clone())?;
        let node = self.writers.node_of(database).context("the database has taken no write")?;
        let exit = self.on_control_plane(&format!("node drain {node}"))?;

        if exit.is_success {
            self.hosts.disconnect(node, Outage::PowerCut)?;
            self.hosts.reconnect(node)?;
        }
        self.wlctl(&format!("uncordon {node}"))?;
        Ok(exit.into())
    }

    fn remove(&mut self) -> Result<Outcome> {
        let host = self.choose(self.dispensable())?;
        self.entries.remove(host);
        self.retired.insert(host);
        self.trusted.retain(|trusted| *trusted != host);
        if self.random.random() {
            return self.apply_edit();
        }

        // The file then resets the host, or completes the removal.
        self.must_apply = true;
        self.attempt(&self.wladm(self.trusted[0], &format!("node remove {host} --move-volumes")))
    }

    fn replace(&mut self) -> Result<Outcome> {
        let host = self.choose(self.replaceable())?;
        self.destroy(host)?;
        self.trusted.retain(|trusted| *trusted != host);

        self.must_apply = true;
        self.attempt(&self.wladm(self.trusted[0], &format!("node remove {host} --force")))
    }

    fn rebuild_store(&mut self) -> Result<Outcome> {
        let host = self.choose(self.store_members())?;
        self.perform(&self.wladm(host, "store rebuild")).map(Outcome::from)
    }

    fn cut_power(&mut self) -> Result<Outcome> {
        let certain = self.choose(self.listed())?;
        for host in self.listed() {
            if host == certain || self.random.random_bool(0.7) {
                self.hosts.disconnect(host, Outage::PowerCut)?;
            }
        }
        Ok(Outcome::Done)
    }

    /// The hosts without which the file is still valid.
    fn dispensable(&self) -> Vec<Host> {
        Vec::from_iter(self.listed().into_iter().filter(|host| self.control_planes() != [*host]))
    }

    /// The hosts whose loss leaves a quorum. Any other loss is one of the restores.
    fn replaceable(&self) -> Vec<Host> {
        let members = self.store_members();
        Vec::from_iter(
            self.dispensable().into_iter().filter(|host| members.len() > 2 || !members.contains(host)),
        )
    }

    /// The hosts that run a database, and whose loss leaves a quorum.
    pub(super) fn losable_database_hosts(&self) -> Vec<Host> {
        Vec::from_iter(self.replaceable().into_iter().filter(|host| !self.databases_on(host).is_empty()))
    }

    pub(super) fn databases_on(&self, host: Host) -> Vec<Database> {
        Vec::from_iter(
            self.databases.iter().copied().filter(|database| self.writers.node_of(*database) == Some(host)),
        )
    }

    fn roles_for(&self, host: Host) -> Vec<Role> {
        let witness = (without(self.control_planes(), host).len() > 1).then_some(Role::Witness);
        [Role::ControlPlane, Role::Worker].into_iter().chain(witness).collect()
    }
}
