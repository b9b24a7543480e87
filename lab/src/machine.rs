//! Nodes as machines: boot, power cut, and entering one.
//!
//! A node is a set of namespaces that live as long as their first process, its init. Killing that
//! one ends every process in the node, containers included, and the kernel takes the namespaces,
//! mounts and interfaces away.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use wladm_host::files::write_json;
use wladm_host::node::supervisor::lab::{REPORT, ServiceReport};

use super::cgroups::Cgroup;
use super::state::Lab;
use super::{disk, network};

/// The pseudo-node that runs the lab's load balancer, published ports and registry on this machine.
pub(crate) const GATEWAY: &str = "gateway";
/// The pseudo-node of the lab's cloud provider. It has no namespace of its own, since the machines that it starts
/// would be inside it.
pub(crate) const PROVIDER: &str = "provider";
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const NAMESPACES: [(&str, CloneFlags); 6] = [
    ("pid", CloneFlags::CLONE_NEWPID),
    ("uts", CloneFlags::CLONE_NEWUTS),
    ("ipc", CloneFlags::CLONE_NEWIPC),
    ("net", CloneFlags::CLONE_NEWNET),
    ("cgroup", CloneFlags::CLONE_NEWCGROUP),
    ("mnt", CloneFlags::CLONE_NEWNS),
];

/// A process, identified so that a later one with the same PID is not mistaken for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    /// The PID in this machine's namespace.
    pub pid: i32,
    /// When it started, in the kernel's ticks since boot.
    pub started: u64,
}

impl Process {
    pub(crate) fn of(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name, in parentheses, may hold anything; after it come the 3rd and further fields.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let state = fields.next()?;
        let started = fields.nth(18)?.parse().ok()?;
        (state != "Z").then_some(Self { pid, started })
    }

    pub(crate) fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Waits for the process to exit.
    pub(crate) fn wait(self) -> Result<()> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while self.is_alive() {
            ensure!(Instant::now() < deadline, "process {} has not exited", self.pid);
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

/// Whether the name is that of processes on this machine rather than of a node.
pub(crate) fn is_pseudo(name: &str) -> bool {
    name == GATEWAY || name == PROVIDER
}

fn record(lab: &Lab, name: &str) -> PathBuf {
    lab.machine_directory(name).join("init.json")
}

/// The node's first process, if the node runs.
pub(crate) fn init_of(lab: &Lab, name: &str) -> Option<Process> {
    let text = fs::read(record(lab, name)).ok()?;
    serde_json::from_slice(&text).ok().filter(|process: &Process| process.is_alive())
}

/// Starts a machine of the lab unless it runs.
pub(crate) fn start(lab: &Lab, name: &str) -> Result<()> {
    if init_of(lab, name).is_some() {
        return Ok(());
    }
    // Removes what is left of a machine whose init alone has died.
    Cgroup::of(&lab.name, Some(name))?.destroy()?;
    if let Ok(machine) = lab.machine(name) {
        disk::prepare_disk(lab, machine)?;
    } else {
        wladm_host::files::remove(&lab.machine_directory(name).join("report.json"))?;
    }
    // A process of its own, because changing namespaces cannot be undone.
    let output = lab_command(lab)?.args(["boot", name]).stdin(Stdio::null()).output()?;
    ensure!(
        output.status.success(),
        "{name} does not start: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    let pid =
        String::from_utf8_lossy(&output.stdout).trim().parse().context("`wladm lab boot` printed no PID")?;
    let init = Process::of(pid)
        .with_context(|| format!("{name} exited while booting; see `{}`", lab.suggest("status")))?;
    write_json(&record(lab, name), &init)?;
    // Commands on the node need its /proc and its init's signal handlers.
    while reports(lab, name, pid).is_none() {
        ensure!(
            init.is_alive(),
            "{name} exited while booting; see its init.log in {}",
            lab.machine_directory(name).display()
        );
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// `wladm lab` for this lab, without its subcommand.
pub(crate) fn lab_command(lab: &Lab) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["lab", "--name", &lab.name, "--state-dir"]);
    command.arg(lab.directory.parent().context("the lab's directory has a parent")?);
    Ok(command)
}

/// Ends a machine as a power cut does, and waits until nothing of it is left but its disk.
pub(crate) fn stop(lab: &Lab, name: &str) -> Result<()> {
    if let Some(init) = init_of(lab, name) {
        kill(Pid::from_raw(init.pid), Signal::SIGKILL)?;
        init.wait().with_context(|| format!("cannot stop {name}"))?;
    }
    Cgroup::of(&lab.name, Some(name))?.destroy()?;
    if let Ok(machine) = lab.machine(name) {
        network::disconnect(machine);
    }
    Ok(())
}

/// Moves the calling process, which must have one thread, into a running node. Its children are
/// then processes of the node.
pub(crate) fn enter(lab: &Lab, name: &str) -> Result<()> {
    lab.machine(name)?;
    let Some(init) = init_of(lab, name) else {
        ensure!(init_of(lab, GATEWAY).is_some(), "the lab is stopped; `{}` starts it", lab.suggest("start"));
        bail!("{name} does not run; `{}` starts it", lab.suggest(&command!("node start {}", name)));
    };
    Cgroup::of(&lab.name, Some(name))?.enter_daemons()?;
    let open = |(kind, flag): &(&str, CloneFlags)| {
        let path = format!("/proc/{}/ns/{kind}", init.pid);
        File::open(&path).map(|file| (file, *flag)).with_context(|| format!("cannot open {path}"))
    };
    for (namespace, flag) in NAMESPACES.iter().map(open).collect::<Result<Vec<_>>>()? {
        setns(namespace, flag).context("cannot enter the node's namespaces")?;
    }
    Ok(())
}

/// What the init of a running machine reports; `None` until it has started.
pub(crate) fn reports(lab: &Lab, name: &str, init: i32) -> Option<Vec<ServiceReport>> {
    let path = if is_pseudo(name) {
        lab.machine_directory(name).join("report.json")
    } else {
        format!("/proc/{init}/root{REPORT}").into()
    };
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}
