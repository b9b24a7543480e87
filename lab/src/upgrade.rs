//! `wladm lab upgrade`: upgrades the nodes one at a time, control planes first.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::Client;
use client::kubeconfig::Kubeconfig;
use deploy::cluster::previous_release;
use deploy::commands::upgrade::{Options, first_release};
use deploy::machine::Machine;
use deploy::node::{Binaries, Host, release};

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
    if !lab.binaries.proxy_reads_whole_pods() {
        // An upgrade to earlier binaries grants it again.
        let config = Kubeconfig::read(&lab.own_kubeconfig())?.config(None)?;
        deploy::block_on(async { previous_release::revoke_proxy(&Client::new(&config)?).await })
            .unwrap_or_else(|error| eprintln!("The nodes may still list all Pods: {error:#}"));
    }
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
    if lab.setup == Setup::Direct && Host::find(&lab.root(name))?.is_none() {
        return upgrade_first_release(lab, machine, new, options);
    }
    let mut command = machine::lab_command(lab)?;
    command.args(["exec", name, "--"]).arg(std::env::current_exe()?);
    command.args(["upgrade", "--from"]).arg(&new.directory).args(options.flags());
    ensure!(command.status()?.success(), "{name} was not upgraded");
    Ok(())
}

/// Upgrades a node that the first release booted. It has no host state until its next boot, so a temporary one is made
/// in a scratch directory.
fn upgrade_first_release(lab: &Lab, machine: &Machine, new: &Binaries, options: Options) -> Result<()> {
    let (name, directory) = (&machine.name, lab.machine_directory(&machine.name));
    let init = machine::init_of(lab, name).with_context(|| format!("{name} has stopped"))?.pid;
    let scratch = directory.join("upgrade");
    let host = super::disk::install(lab, machine, scratch.clone())?;
    keep_backups_on_node(&host, &lab.root(name))?;
    let outside = |service: &str| {
        let node = status::machine_statuses(lab).into_iter().find(|one| one.name == *name)?;
        node.services.into_iter().find(|one| one.name == service)?.pid
    };
    let node = first_release::Node {
        init,
        record: directory.join("binaries.json"),
        root: lab.root(name),
        reports: &|| machine::reports(lab, name, init),
        process: &outside,
    };
    let upgraded = first_release::upgrade(&node, host, new, options);
    process::remove_tree(&scratch)?;
    println!("{}", upgraded?);
    Ok(())
}

/// Links the backup directory of `host` to that on the node's disk `root`.
fn keep_backups_on_node(host: &Host, root: &Path) -> Result<()> {
    let directory = &host.cluster.config.backup.directory;
    let (link, target) =
        (host.path(directory), std::path::absolute(root.join(directory.strip_prefix("/")?))?);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&target)?;
    std::fs::create_dir_all(link.parent().context("a directory has a parent")?)?;
    deploy::files::remove(&link)?;
    Ok(std::os::unix::fs::symlink(target, link)?)
}
