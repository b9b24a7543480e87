//! `wladm lab boot`: creates a machine's namespaces and starts its init in them.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::sethostname;
use wladm_host::command::run_line;
use wladm_host::machine::Machine;
use wladm_host::node::supervisor::lab::{LOGS, REPORT};

use super::cgroups::Cgroup;
use super::init::InitConfig;
use super::machine::{GATEWAY, NAMESPACES, is_pseudo};
use super::mounts::{self, RootLayout};
use super::state::Lab;
use super::{gateway, network, provider, sudo};

/// Runs in the process that [`super::machine::start`] spawns: enters new namespaces, starts an init there and prints its PID.
pub(crate) fn run(lab: &Lab, name: &str) -> Result<()> {
    raise_file_limit()?;
    let group = Cgroup::of(&lab.name, Some(name))?;
    group.enter_new()?;
    let config = if is_pseudo(name) {
        group.enter_daemons()?;
        let services = if name == GATEWAY {
            unshare(CloneFlags::CLONE_NEWPID)?;
            gateway::services(lab)?
        } else {
            vec![provider::service(lab)?]
        };
        let directory = std::path::absolute(lab.machine_directory(name))?;
        InitConfig {
            services,
            logs: directory.join("log"),
            report: directory.join("report.json"),
            is_node: false,
        }
    } else {
        let machine = lab.machine(name)?;
        move_network(lab, machine)?;
        unshare(
            NAMESPACES
                .iter()
                .map(|(_, flag)| *flag)
                .filter(|flag| *flag != CloneFlags::CLONE_NEWNET)
                .collect(),
        )?;
        group.enter_daemons()?;
        sethostname(name)?;
        let directory = lab.machine_directory(name);
        mounts::mount_root(
            &RootLayout { root: directory.join("root"), work: directory.join("work") },
            &group,
            &lab.volumes,
        )?;
        InitConfig { services: Vec::new(), logs: LOGS.into(), report: REPORT.into(), is_node: true }
    };
    fs::create_dir_all(&config.logs)?;
    let log = OpenOptions::new().create(true).append(true).open(config.logs.join("init.log"))?;
    let mut init = sudo::root_command("/proc/self/exe")
        .arg0("wladm")
        .args(["lab", "init"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .context("cannot start the node's init")?;
    serde_json::to_writer(init.stdin.take().context("no pipe to init")?, &config)?;
    println!("{}", init.id());
    Ok(())
}

/// Moves into a new network namespace that is connected to the lab.
fn move_network(lab: &Lab, machine: &Machine) -> Result<()> {
    let current = || File::open("/proc/self/ns/net");
    let outside = current()?;
    unshare(CloneFlags::CLONE_NEWNET).context("cannot make a network namespace")?;
    let inside = current()?;
    setns(&outside, CloneFlags::CLONE_NEWNET)?;
    network::connect(lab, machine, &format!("/proc/{}/fd/{}", std::process::id(), inside.as_raw_fd()))?;
    setns(&inside, CloneFlags::CLONE_NEWNET)?;
    network::configure(lab, machine)
}

/// Lifts the soft limit of open files to the hard one, for all that runs in the machine.
fn raise_file_limit() -> Result<()> {
    let limits = fs::read_to_string("/proc/self/limits")?;
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let Some(hard) = files.and_then(|line| line.split_whitespace().nth(1)) else { return Ok(()) };
    run_line(&format!("prlimit --pid {} --nofile={hard}:{hard}", std::process::id())).map(drop)
}
