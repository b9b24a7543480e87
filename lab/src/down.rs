//! `wladm lab stop` and `wladm lab down`.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cgroups::Cgroup;
use crate::machine::Process;
use crate::state::Lab;
use crate::{kubeconfig, machine, network};

/// Less than the ten seconds that Docker and Podman give the lab's container.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Lets the containers save their data, and then ends all of a lab's processes.
pub(crate) fn stop(lab: &Lab) -> Result<()> {
    let processes = Cgroup::of(&lab.name, None)?.processes().into_iter();
    let containers = Vec::from_iter(processes.filter(|pid| is_container(*pid)).filter_map(Process::of));
    for container in &containers {
        // An error means that it has exited.
        let _ = kill(Pid::from_raw(container.pid), Signal::SIGTERM);
    }
    let started = Instant::now();
    while containers.iter().any(|one| one.is_alive()) && started.elapsed() < GRACE_PERIOD {
        std::thread::sleep(Duration::from_millis(20));
    }
    power_off(lab)
}

/// Whether a process is the main one of a container other than a pod's sandbox.
fn is_container(pid: i32) -> bool {
    let read = |path: String| fs::read_to_string(path).unwrap_or_default();
    let status = read(format!("/proc/{pid}/status"));
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap_or_default();
    !status.starts_with("Name:\tpause\n")
        && read(format!("/proc/{parent}/comm")).starts_with("containerd-shim")
}

/// Kills all of a lab's processes. The bridge stays, so that clients are refused at once.
fn power_off(lab: &Lab) -> Result<()> {
    // The provider first, as it may be adding a machine; then the lab is read again.
    machine::stop(lab, machine::PROVIDER)?;
    let lab = Lab::open(&lab.directory)?;
    for machine in &lab.machines {
        machine::stop(&lab, &machine.name)?;
    }
    machine::stop(&lab, machine::GATEWAY)?;
    Cgroup::of(&lab.name, None)?.destroy()
}

/// Stops a lab, and removes what it created on this machine.
pub(crate) fn run(directory: &Path) -> Result<()> {
    let Some(lab) = Lab::find(directory)? else {
        println!("There is no lab in {}.", directory.display());
        return Ok(());
    };
    power_off(&lab)?;
    network::remove(&lab)?;
    for error in lab.kubeconfigs().filter_map(|path| kubeconfig::remove(&lab, path).err()) {
        eprintln!("warning: the context {} is left: {error:#}", lab.cluster.name);
    }
    let others = lab.others();
    for path in lab.mount_points.iter().rev() {
        // Removing a mount point would unmount it in another lab's nodes. One that is not empty stays too.
        if !others.iter().any(|other| other.mount_points.contains(path)) {
            let _ = fs::remove_dir(path);
        }
    }
    if let Err(error) = process::remove_tree(directory) {
        // Without its state, the next `down` would not find what is left.
        lab.save().with_context(|| error.to_string())?;
        bail!("{error}. The lab is stopped: run `{}` again to remove the rest", lab.suggest("down"));
    }
    // The state directory is removed with the last lab.
    let _ = directory.parent().map(fs::remove_dir);
    println!("The lab is gone.");
    Ok(())
}
