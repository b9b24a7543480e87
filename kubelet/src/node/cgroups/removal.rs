//! Removes a terminated pod's cgroup with any process that is still in it, such as the `runc init` of a sandbox whose
//! creation was interrupted. Upstream: `podContainerManagerImpl.Destroy`.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::host::files::{optional, subdirectories};

/// How long killed processes get to exit. After that, the cgroup is left to the orphan sweep.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Removes one cgroup and its descendants, given its directory in each hierarchy.
pub(super) async fn remove(directories: &[PathBuf]) -> io::Result<()> {
    let (deadline, mut logged) = (Instant::now() + EXIT_TIMEOUT, BTreeSet::new());
    loop {
        let cgroups = Vec::from_iter(directories.iter().flat_map(|directory| bottom_up(directory)));
        match cgroups.iter().try_for_each(|cgroup| optional(std::fs::remove_dir(cgroup)).map(drop)) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy && Instant::now() < deadline => {}
            result => return result,
        }
        for cgroup in &cgroups {
            for pid in pids(&std::fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default()) {
                let error = kill(pid, Signal::SIGKILL).err().map(|errno| errno.desc());
                if logged.insert(pid) {
                    warn!(%pid, cgroup = %cgroup.display(), error, "killing a process of a terminated pod");
                }
            }
            // On cgroup v1, a frozen process does not exit. Other hierarchies lack the file.
            _ = std::fs::write(cgroup.join("freezer.state"), "THAWED");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a cgroup or one of its descendants has a process.
pub(super) fn is_populated(cgroup: &Path) -> bool {
    bottom_up(cgroup)
        .iter()
        .any(|cgroup| std::fs::read(cgroup.join("cgroup.procs")).is_ok_and(|procs| !procs.is_empty()))
}

/// The cgroup after its descendants; nothing if it does not exist.
fn bottom_up(cgroup: &Path) -> Vec<PathBuf> {
    let descendants = subdirectories(cgroup).flat_map(|(_, child)| bottom_up(&child));
    descendants.chain(cgroup.is_dir().then(|| cgroup.to_owned())).collect()
}

/// Cgroup v2 lists a process outside the PID namespace as 0, which to `kill` means the caller's process group.
fn pids(procs: &str) -> Vec<Pid> {
    procs.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).map(Pid::from_raw).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_outside_the_pid_namespace_is_skipped() {
        assert_eq!(pids("0\n42\n"), [Pid::from_raw(42)]);
    }
}
