//! `wladm lab status`: nodes and their processes.

use std::fs;

use anyhow::Result;
use clap::{Args, ValueEnum};
use jiff::Timestamp;
use process::terminal::escape_json;
use serde::Serialize;
use wladm_host::node::supervisor::lab::{ServiceReport, State};

use super::node_group::{self, Stage};
use super::state::Lab;
use super::{machine, network};

/// Flags of `lab status`.
#[derive(Args, Debug)]
pub(crate) struct StatusArgs {
    /// Output format.
    #[arg(long, short, value_enum, default_value = "text")]
    output: OutputFormat,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum OutputFormat {
    /// For people.
    Text,
    /// For scripts.
    Json,
}

/// A machine of the lab, as it is now.
#[derive(Debug, Serialize)]
pub(crate) struct MachineStatus {
    pub(crate) name: String,
    pub(crate) address: String,
    /// `running`, `stopped` or `cut off`.
    pub(crate) state: &'static str,
    pub(crate) services: Vec<ServiceStatus>,
}

/// A service of a machine, as it is now.
#[derive(Debug, Serialize)]
pub(crate) struct ServiceStatus {
    pub(crate) name: String,
    /// `running`, `waiting` or `finished`.
    pub(crate) state: &'static str,
    /// The PID in this machine's namespace.
    pub(crate) pid: Option<i32>,
    /// When the process started.
    pub(crate) since: Option<Timestamp>,
    pub(crate) restarts: u32,
    /// How the process last exited.
    pub(crate) last_end: Option<String>,
}

/// Prints the status.
pub(crate) fn run(lab: &Lab, args: &StatusArgs) -> Result<()> {
    let all = machine_statuses(lab);
    match args.output {
        // Unescaped: JSON has its own escapes.
        OutputFormat::Json => std::println!("{}", escape_json(&serde_json::to_string_pretty(&all)?)),
        OutputFormat::Text => {
            print(&all);
            print_group(lab);
        }
    }
    if !nix::unistd::geteuid().is_root() {
        eprintln!("Only root sees the nodes' services.");
    }
    Ok(())
}

/// All machines of the lab as they are now.
pub(crate) fn machine_statuses(lab: &Lab) -> Vec<MachineStatus> {
    let own = [machine::GATEWAY].into_iter().chain(lab.autoscaling.map(|_| machine::PROVIDER));
    let own = own.map(|name| (name.to_owned(), lab.gateway().to_string(), true));
    let nodes =
        lab.machines.iter().map(|one| (one.name.clone(), one.address.to_string(), network::is_link_up(one)));
    own.chain(nodes).map(|(name, address, plugged)| of(lab, name, address, plugged)).collect()
}

fn of(lab: &Lab, name: String, address: String, plugged: bool) -> MachineStatus {
    let Some(init) = machine::init_of(lab, &name) else {
        return MachineStatus { name, address, state: "stopped", services: Vec::new() };
    };
    let reports = machine::reports(lab, &name, init.pid).unwrap_or_default();
    let pids = children(init.pid);
    let services = reports.into_iter().map(|report| ServiceStatus::new(report, &pids)).collect();
    MachineStatus { name, address, state: if plugged { "running" } else { "cut off" }, services }
}

impl ServiceStatus {
    fn new(report: ServiceReport, pids: &[(i32, i32)]) -> Self {
        let outside = |inside| pids.iter().find(|(_, own)| *own == inside).map(|(outside, _)| *outside);
        let state = report.state.word();
        let (pid, since) = match report.state {
            State::Running(pid, since) => (outside(pid), Some(since)),
            State::Waiting | State::Finished => (None, None),
        };
        Self { name: report.name, state, pid, since, restarts: report.restarts, last_end: report.last_end }
    }
}

/// Returns the PIDs of an init's children, outside its PID namespace and inside.
fn children(init: i32) -> Vec<(i32, i32)> {
    let list = fs::read_to_string(format!("/proc/{init}/task/{init}/children")).unwrap_or_default();
    let pids = |outside: &str| {
        let status = fs::read_to_string(format!("/proc/{outside}/status")).ok()?;
        let own = status
            .lines()
            .find_map(|line| line.strip_prefix("NSpid:"))?
            .split_whitespace()
            .last()?
            .parse()
            .ok()?;
        Some((outside.parse().ok()?, own))
    };
    list.split_whitespace().filter_map(pids).collect()
}

fn print_group(lab: &Lab) {
    let Some(autoscaling) = lab.autoscaling else { return };
    let capacity = usize::from(autoscaling.max_workers).saturating_sub(lab.fixed_workers());
    println!(
        "node group {}: {} of at most {capacity} added workers",
        node_group::NAME,
        lab.group.target_size()
    );
    for member in &lab.group.members {
        let stage = match &member.stage {
            Stage::Creating => "creating".to_owned(),
            Stage::Failed(why) => format!("failed: {why}"),
            Stage::Running => "joined".to_owned(),
            Stage::Deleting => "deleting".to_owned(),
        };
        println!("  {:<20}{stage}", member.machine.name);
    }
}

fn print(machines: &[MachineStatus]) {
    for machine in machines {
        println!("{} ({}): {}", machine.name, machine.address, machine.state);
        for service in &machine.services {
            let pid = service.pid.map(|pid| format!("pid {pid}")).unwrap_or_default();
            let end = service.last_end.as_deref().filter(|_| service.restarts > 0);
            let restarts = match service.restarts {
                0 => String::new(),
                n => format!("restarted {n} times, last end: {}", end.unwrap_or("unknown")),
            };
            println!("  {:<20}{:<10}{:<12}{restarts}", service.name, service.state, pid);
        }
    }
}
