//! `wladm lab upgrade`: upgrades the nodes one at a time, control planes first.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use wladm_fleet::upgrade::Options;
use wladm_host::machine::Machine;
use wladm_host::node::{Binaries, release};

use super::state::{Lab, Setup};
use super::{machine, preflight, skew, status};

/// Flags of `lab upgrade`.
#[derive(Args, Debug)]
pub(crate) struct UpgradeArgs {
    /// Directory of the new binaries, which the nodes use in place [default: that of wladm]
    #[arg(long, alias = "programs", value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

/// Upgrades all nodes. Stops at the first that fails, which has been rolled back by then.
pub(crate) fn run(lab: Lab, args: &UpgradeArgs) -> Result<()> {
    ensure!(
        lab.setup != Setup::Empty,
        "this lab was created with --empty: run `{}` for each host",
        lab.suggest("exec NODE -- wladm upgrade")
    );
    skew::ensure_can_upgrade(&lab.clone().without_transient())?;

    let directory = match &args.bin_dir {
        Some(path) => path.canonicalize().with_context(|| format!("--bin-dir {}", path.display()))?,
        None => release::installed()?,
    };
    let lock = std::fs::File::open(&lab.directory)?;
    ensure!(lock.try_lock().is_ok(), "another `wladm lab upgrade` is changing this lab; wait for it");
    let binaries = Binaries { directory, ..lab.binaries.clone() };
    preflight::check(&Lab { binaries: binaries.clone(), ..lab.clone() })?;
    if lab.autoscaling.is_none() {
        return upgrade_all(&lab, binaries, args.options);
    }
    // Stopped so that no machine is added or removed meanwhile. It restarts as this wladm.
    machine::stop(&lab, machine::PROVIDER)?;
    let upgraded = Lab::open(&lab.directory)
        .and_then(|lab| upgrade_all(&lab.without_transient(), binaries, args.options));
    upgraded.and(machine::start(&lab, machine::PROVIDER))
}

fn upgrade_all(lab: &Lab, binaries: Binaries, options: Options) -> Result<()> {
    ensure_all_run(lab, &binaries)?;
    for (index, machine) in lab.machines.iter().enumerate() {
        eprintln!("== {}", machine.name);
        if let Err(error) = upgrade_node(lab, machine, &binaries, options) {
            ensure!(index > 0, error);
            bail!(
                "{error:#}\nThe nodes before {} are upgraded. Run the command again to go on, or with `{}` \
                 to go back.",
                machine.name,
                command!("--bin-dir {}", lab.binaries.directory.display())
            );
        }
    }
    let lab = Lab { binaries, ..Lab::open(&lab.directory)? };
    lab.save()?;
    println!("The lab {:?} runs the binaries in {}.", lab.name, lab.binaries.directory.display());
    Ok(())
}

fn ensure_all_run(lab: &Lab, new: &Binaries) -> Result<()> {
    for machine in status::machine_statuses(lab).iter().filter(|one| !machine::is_pseudo(&one.name)) {
        let remedy = if machine.state == "stopped" { "start" } else { "heal" };
        let (name, state) = (&machine.name, machine.state);
        ensure!(
            state == "running",
            "{name} is {state}: run `{}` first",
            lab.suggest(&command!("node {} {}", remedy, name))
        );
        let binaries = machine.services.iter().filter_map(|service| service.pid);
        for binary in binaries.filter_map(|pid| std::fs::read_link(format!("/proc/{pid}/exe")).ok()) {
            let is_replaced = binary.to_string_lossy().ends_with(" (deleted)");
            ensure!(
                !(is_replaced && binary.parent() == Some(&new.directory)),
                "the binaries that {name} runs were replaced in {}, so there are none to roll back to; \
                 `{}` restarts the services with the new ones",
                new.directory.display(),
                lab.suggest("up")
            );
        }
    }
    Ok(())
}

fn upgrade_node(lab: &Lab, machine: &Machine, new: &Binaries, options: Options) -> Result<()> {
    let name = &machine.name;
    let mut command = machine::lab_command(lab)?;
    command.args(["exec", name, "--"]).arg(std::env::current_exe()?);
    command.args(["upgrade", "--from"]).arg(&new.directory).args(options.flags());
    ensure!(command.status()?.success(), "{name} was not upgraded");
    Ok(())
}
