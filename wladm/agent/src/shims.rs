//! Kills the shims that containerd leaks when it dies while creating a sandbox. Each would run until the next reboot.
//! containerd deletes a dead shim's bundle itself.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use process::Drain;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{info, warn};
use wladm_host::command;
use wladm_host::node::runtime::Containerd;
use wladm_host::task::{HostWatch, spawn_restarting};

const NAMESPACE: &str = "k8s.io";

/// A shim, and the container that it was started for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Shim {
    pid: Pid,
    container: String,
}

/// Starts the task, unless the user runs the runtime. `changes` notifies about once a minute, or more often.
pub(crate) fn spawn(current: &HostWatch, changes: &watch::Receiver<()>, drain: &Drain) {
    if let Some(containerd) = Containerd::on(&current.borrow()) {
        let changes = changes.clone();
        spawn_restarting(drain, "shims", move || run(containerd.socket, changes.clone()));
    }
}

async fn run(socket: &'static str, mut changes: watch::Receiver<()>) -> Result<()> {
    loop {
        if let Err(error) = spawn_blocking(move || kill_leaked(socket)).await? {
            warn!("cannot clean up leaked containerd shims: {error:#}");
        }
        changes.changed().await?;
    }
}

fn kill_leaked(socket: &str) -> Result<()> {
    let candidates = childless_shims(socket)?;
    if candidates.is_empty() {
        return Ok(());
    }
    // containerd records a container before it starts the shim, so one that this later list lacks has been deleted.
    let arguments =
        ["--address", socket, "--namespace", NAMESPACE, "--timeout=30s", "containers", "list", "--quiet"];
    let containers = command::run("ctr", &arguments)?;
    // A PID may have been reused meanwhile.
    for Shim { pid, container } in childless_shims(socket)?.intersection(&candidates) {
        if containers.lines().any(|id| id == container) {
            continue;
        }
        match kill(*pid, Signal::SIGKILL) {
            Ok(()) => info!(%pid, container, "killed the containerd shim of a deleted container"),
            Err(Errno::ESRCH) => {}
            Err(error) => warn!(%pid, container, %error, "cannot kill a leaked containerd shim"),
        }
    }
    Ok(())
}

/// A shim is the parent of all containers of its pod.
fn childless_shims(socket: &str) -> Result<BTreeSet<Shim>> {
    let (mut shims, mut parents) = (BTreeSet::new(), BTreeSet::new());
    let entries = fs::read_dir("/proc").context("cannot list /proc")?.flatten();
    for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok()) {
        let Ok(stat) = fs::read(format!("/proc/{pid}/stat")) else { continue };
        if let Some((name, parent)) = name_and_parent(&String::from_utf8_lossy(&stat)) {
            parents.insert(parent);
            shims.extend((name == "containerd-shim").then_some(pid));
        }
    }
    // The nodes of a lab on this host have the same socket path, but PID namespaces of their own.
    let pid_namespace = fs::read_link("/proc/self/ns/pid").context("cannot read the PID namespace")?;
    let own_shim = |pid: &i32| {
        fs::read_link(format!("/proc/{pid}/ns/pid")).ok().filter(|found| *found == pid_namespace)?;
        let command_line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        Some(Shim { pid: Pid::from_raw(*pid), container: container_id(&command_line, socket)?.to_owned() })
    };
    Ok(shims.difference(&parents).filter_map(own_shim).collect())
}

fn name_and_parent(stat: &str) -> Option<(&str, i32)> {
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
    Some((name, fields.split_whitespace().nth(1)?.parse().ok()?))
}

/// `None` unless the command line is that of a serving runc shim of this containerd. Other shims need not be the
/// parents of their containers.
fn container_id<'a>(command_line: &'a str, socket: &str) -> Option<&'a str> {
    let arguments = Vec::from_iter(command_line.split_terminator('\0').filter(|one| *one != "-debug"));
    let [binary, "-namespace", NAMESPACE, "-id", id, "-address", address] = arguments[..] else {
        return None;
    };
    (binary.ends_with("/containerd-shim-runc-v2") && address == socket).then_some(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_serving_runc_shims_of_this_containerd_match() {
        let own = "/usr/bin/containerd-shim-runc-v2\0-namespace\0k8s.io\0-id\0abc\0-address\0/own.sock\0";
        assert_eq!(container_id(own, "/own.sock"), Some("abc"));
        assert_eq!(container_id(&format!("{own}-debug\0"), "/own.sock"), Some("abc"));
        for other in [
            own.replace("own.sock", "docker.sock"),
            own.replace("k8s.io", "moby"),
            own.replace("runc", "kata"),
            format!("{own}delete\0"),
        ] {
            assert_eq!(container_id(&other, "/own.sock"), None, "{other:?}");
        }
    }

    #[test]
    fn a_process_name_may_contain_parentheses() {
        assert_eq!(name_and_parent("9 (a) S 1 (b) S 7 9 9 0"), Some(("a) S 1 (b", 7)));
    }
}
