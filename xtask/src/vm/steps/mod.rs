//! What an administrator does on the hosts, and what must hold afterwards. The first guest is the control plane, and
//! a second one a worker.

pub(super) mod clock;
pub(super) mod cluster;
pub(super) mod cluster_file;
pub(super) mod data_disk;
pub(super) mod example;
pub(super) mod host_software;
pub(super) mod lab;
pub(super) mod lab_container;
pub(super) mod numa;
pub(super) mod power;
pub(super) mod recovery;
pub(super) mod selinux;
pub(super) mod upgrade;
pub(super) mod workloads;

use anyhow::{Result, ensure};

use super::guest::Guest;

/// A longer timeout for wladm, whose default suits real hosts, not emulated ones.
const WAIT: &str = "--timeout 500";
/// Prints the first process of each container of the example's image.
const CONTAINERS: &str = "pgrep --full --exact '/bin/sh /bin/start'";

/// A command that prints the names of an application's running pods, on one node or all.
fn running_pods(app: &str, node: Option<&Guest>) -> String {
    let node = node.map(|guest| format!(",spec.nodeName={}", guest.name)).unwrap_or_default();
    format!("wlctl get pods -l app={app} --field-selector status.phase=Running{node} -o name | cut -d/ -f2")
}

/// Waits until `wladm status` passes on every guest.
fn wait_until_healthy(guests: &[Guest]) -> Result<()> {
    guests.iter().try_for_each(|guest| guest.poll("wladm status").map(drop))
}

/// Runs `action`, and fails if a container of the example was started or ended meanwhile.
fn keeping_containers(guests: &[Guest], action: impl FnOnce() -> Result<()>) -> Result<()> {
    let containers = || guests.iter().map(|guest| guest.run(CONTAINERS)).collect::<Result<Vec<_>>>();
    let before = containers()?;
    action()?;
    let after = containers()?;
    ensure!(before == after, "the containers' processes were {before:?} and are {after:?}");
    Ok(())
}

/// Runs `action` on all guests at once.
fn on_all(guests: &[Guest], action: impl Fn(&Guest) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = guests.iter().map(|guest| scope.spawn(|| action(guest))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
