//! Restarts the host's containerd after its package was upgraded or a known runtime was installed. The package restarts
//! only the system's daemon, and an old daemon cannot start pods with a new shim. Containers outlive the restart.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use anyhow::Result;
use process::Drain;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use wladm_host::config::containerd::Handler;
use wladm_host::node::host::Host;
use wladm_host::node::runtime::{self, Containerd, installed};
use wladm_host::node::{self, services};
use wladm_host::task::{HostWatch, spawn_restarting};

/// How long an observation must last before it is acted on.
const SETTLE_INTERVAL: Duration = Duration::from_secs(5);

/// What is installed and what runs. Taking it starts no process.
#[derive(Clone, Debug, Default, PartialEq)]
struct Observation {
    /// The device, inode and change time of the installed containerd.
    binary: Option<(u64, u64, i64)>,
    runtimes: BTreeMap<String, Handler>,
    /// Whether the daemon runs a binary that has been deleted or replaced.
    is_replaced: bool,
}

/// Decides when to act: once for each observation, and not while a package manager is still changing files.
#[derive(Debug, Default)]
struct Debounce {
    previous: Option<Observation>,
    handled: Option<Observation>,
}

/// Starts the task, unless the user runs the runtime.
pub(crate) fn spawn(current: &HostWatch, changes: &watch::Receiver<()>, drain: &Drain) {
    if let Some(containerd) = Containerd::on(&current.borrow()) {
        let (current, changes) = (current.clone(), changes.clone());
        spawn_restarting(drain, "containerd", move || run(containerd, current.clone(), changes.clone()));
    }
}

async fn run(containerd: Containerd, current: HostWatch, mut changes: watch::Receiver<()>) -> Result<()> {
    let mut debounce = Debounce::default();
    loop {
        let seen = spawn_blocking(move || observe(containerd)).await?;
        if debounce.is_due(&seen) {
            let (host, is_replaced) = (current.borrow().clone(), seen.is_replaced);
            if spawn_blocking(move || reconcile(&host, is_replaced)).await?? {
                debounce.handled = Some(seen);
                // A restart changes what runs.
                continue;
            }
        }
        if debounce.handled == debounce.previous {
            changes.changed().await?;
        } else {
            tokio::time::sleep(SETTLE_INTERVAL).await;
        }
    }
}

impl Debounce {
    fn is_due(&mut self, seen: &Observation) -> bool {
        let is_settled = self.previous.replace(seen.clone()).as_ref() == Some(seen);
        is_settled && seen.binary.is_some() && self.handled.as_ref() != Some(seen)
    }
}

fn observe(containerd: Containerd) -> Observation {
    let binary = installed::find("containerd").and_then(|path| path.metadata().ok());
    Observation {
        binary: binary.map(|file| (file.dev(), file.ino(), file.ctime())),
        runtimes: installed::runtimes(),
        is_replaced: containerd.runs_replaced_binary(),
    }
}

/// Returns false if a wladm command is changing the host.
fn reconcile(host: &Host, is_replaced: bool) -> Result<bool> {
    // The usual case takes no lock, which would make a command fail that starts at this moment.
    if !is_replaced && runtime::is_current(host)? {
        return Ok(true);
    }
    let Ok(_lock) = node::lock() else { return Ok(false) };
    let refresh = || {
        // An upgrade of the host can bring a policy for containers, and the new configuration then labels them.
        match node::selinux::install(host).and_then(|()| runtime::refresh(host)) {
            Ok(notes) => notes.iter().for_each(|note| warn!("{note}")),
            // A new binary still needs its restart, and reads the present file.
            Err(error) => {
                warn!("containerd keeps its configuration until `wladm config apply` succeeds: {error:#}")
            }
        }
        Ok(())
    };
    if runtime::restart_if_changed(host, refresh)? {
        info!("restarted containerd with a configuration for the installed version and runtimes");
    } else if is_replaced {
        host.supervisor.restart(services::CONTAINERD)?;
        info!("restarted containerd, whose binary was replaced");
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_handled_once_after_it_has_settled() {
        let of = |inode: Option<u64>, is_replaced| Observation {
            binary: inode.map(|inode| (0, inode, 0)),
            is_replaced,
            ..Observation::default()
        };
        let mut debounce = Debounce::default();
        for (seen, expected) in [
            (of(Some(1), false), [false, true, false]),
            // A restart without a binary would stop the daemon for good.
            (of(None, true), [false, false, false]),
            (of(Some(2), true), [false, true, false]),
        ] {
            let due = expected.map(|_| {
                let is_due = debounce.is_due(&seen);
                if is_due {
                    debounce.handled = Some(seen.clone());
                }
                is_due
            });
            assert_eq!(due, expected, "{seen:?}");
        }
    }
}
