//! Creates and destroys the node group's machines. The desired state is saved before anything is done.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Result, ensure};
use tracing::{info, warn};
use wladm_host::node::host::Host;
use wladm_host::node::runtime::Containerd;
use wladm_host::progress::{Progress, Timeout};

use crate::node_group::{NodeGroup, Stage};
use crate::state::Lab;
use crate::{images, machine, setup};

/// Seconds for each step of a machine's creation.
const STEP_TIMEOUT: u64 = 180;

pub(super) struct Machines {
    directory: PathBuf,
    /// The machines that a thread is working on. Its lock also guards the group's file.
    busy: Mutex<BTreeSet<String>>,
}

impl Machines {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, busy: Mutex::default() }
    }

    /// Reads the lab anew, since other commands change it.
    pub(super) fn lab(&self) -> Result<Lab> {
        Lab::open(&self.directory)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Saves a change of the group atomically, and starts the work that it needs.
    pub(super) fn change(
        self: &Arc<Self>,
        change: impl FnOnce(&Lab, &mut NodeGroup) -> Result<()>,
    ) -> Result<()> {
        self.store(change)?;
        self.resume()
    }

    fn store(&self, change: impl FnOnce(&Lab, &mut NodeGroup) -> Result<()>) -> Result<()> {
        let _file = self.lock();
        let lab = self.lab()?;
        let mut group = lab.group.clone();
        change(&lab, &mut group)?;
        group.save(&self.directory)
    }

    /// Starts a thread for each machine that needs work and has none; the group's size bounds them.
    pub(super) fn resume(self: &Arc<Self>) -> Result<()> {
        let mut busy = self.lock();
        for member in NodeGroup::open(&self.directory)?.members {
            let (name, stage) = (member.machine.name, member.stage);
            if matches!(stage, Stage::Creating | Stage::Deleting) && busy.insert(name.clone()) {
                let machines = self.clone();
                std::thread::spawn(move || {
                    let done = if stage == Stage::Creating {
                        machines.create(&name)
                    } else {
                        machines.destroy(&name)
                    };
                    if let Err(error) = done {
                        warn!(
                            name,
                            error = format!("{error:#}"),
                            "cannot create or destroy a machine; retrying at the next scan"
                        );
                    }
                    machines.lock().remove(&name);
                });
            }
        }
        Ok(())
    }

    fn create(&self, name: &str) -> Result<()> {
        if !std::env::current_exe()?.exists() {
            info!("wladm has been replaced: exiting, so that the new one creates {name}");
            std::process::exit(0);
        }
        info!(name, "creating a machine");
        let lab = self.lab()?;
        let stage = match boot_and_join(lab.clone(), name) {
            Ok(()) => Stage::Running,
            Err(error) => {
                machine::stop(&lab, name)?;
                Stage::Failed(format!("{error:#}"))
            }
        };
        info!(name, ?stage, "finished creating a machine");
        self.store(|_, group| {
            let own =
                group.members.iter_mut().find(|one| one.machine.name == name && one.stage == Stage::Creating);
            if let Some(member) = own {
                member.stage = stage;
            }
            Ok(())
        })
    }

    fn destroy(&self, name: &str) -> Result<()> {
        info!(name, "destroying a machine");
        let lab = self.lab()?;
        machine::stop(&lab, name)?;
        process::remove_tree(&lab.machine_directory(name))?;
        self.store(|_, group| {
            group.members.retain(|one| one.machine.name != name);
            Ok(())
        })
    }
}

/// Boots a machine, joins it and loads the cached images. Idempotent.
fn boot_and_join(mut lab: Lab, name: &str) -> Result<()> {
    machine::start(&lab, name)?;
    lab.machines.retain(|one| one.name == name);
    let mut progress = Progress::new(Timeout { timeout: STEP_TIMEOUT });
    setup::create_nodes(&lab, &mut progress, STEP_TIMEOUT)?;
    let responds = async || {
        let own = Host::find(&lab.root(name))?.as_ref().and_then(Containerd::on);
        let mut command = machine::lab_command(&lab)?;
        command.args(["exec", name, "--", "ctr"]);
        command.args(own.map(|own| format!("--address={}", own.socket))).arg("version");
        ensure!(command.stdout(Stdio::null()).status()?.success(), "containerd does not respond");
        Ok(())
    };
    if !images::cached(&lab).is_empty() {
        wladm_host::block_on(progress.until("Waiting for containerd", responds))?;
    }
    let mut loaded = BTreeSet::new();
    while let Some(archive) = images::cached(&lab).into_iter().find(|archive| !loaded.contains(archive)) {
        images::run(&lab, &archive, &[name.to_owned()])?;
        loaded.insert(archive);
    }
    Ok(())
}
