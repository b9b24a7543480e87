//! Services under a lab node's init: it reads [`SERVICES`] at boot and on SIGHUP, and writes [`REPORT`].

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::ServiceHealth;
use crate::config::HttpProxy;
use crate::files;
use crate::node::{Service, http_proxy};

/// The services that the init is to run.
pub const SERVICES: &str = "/etc/windlass/services.json";
/// Where the init keeps its [`ServiceReport`]s.
pub const REPORT: &str = "/run/windlass/services.json";
/// The services' logs.
pub const LOGS: &str = "/var/log/windlass";
const RELOAD_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a lab node's init reports about one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceReport {
    pub name: String,
    pub state: State,
    pub restarts: u32,
    /// How the process last exited, if it did.
    pub last_end: Option<String>,
    /// The definition in force. The init of the first release reports none, and does not reload.
    pub service: Option<Service>,
}

/// The state of a service under a lab node's init.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Not running: a start condition does not hold yet, or it is in restart back-off.
    Waiting,
    /// Running with this PID inside the machine, since this time.
    Running(i32, Timestamp),
    /// A one-shot service that has succeeded.
    Finished,
}

impl From<ServiceReport> for ServiceHealth {
    fn from(ServiceReport { name, state, restarts, .. }: ServiceReport) -> Self {
        Self { name, state: state.word().to_owned(), is_up: state != State::Waiting, restarts }
    }
}

impl State {
    /// The state's name in status output.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running(..) => "running",
            Self::Finished => "finished",
        }
    }
}

/// The services that are wanted on this node.
pub fn wanted() -> Result<Vec<Service>> {
    let text = files::read_optional(Path::new(SERVICES))?;
    serde_json::from_str(text.as_deref().unwrap_or("[]")).with_context(|| format!("{SERVICES} is damaged"))
}

pub(super) fn start(services: &[Service]) -> Result<()> {
    let mut all = wanted()?;
    for service in services {
        if all.contains(service) && has_stale_proxy(&service.name)? {
            restart(&service.name)?;
        }
        match all.iter_mut().find(|one| one.name == service.name) {
            Some(present) => present.clone_from(service),
            None => all.push(service.clone()),
        }
    }
    apply(&all)
}

pub(super) fn retain(keep: &dyn Fn(&str) -> bool) -> Result<()> {
    let mut all = wanted()?;
    // In reverse order, so that each can shut down while those it needs still run.
    while let Some(index) = all.iter().rposition(|one| !keep(&one.name)) {
        all.remove(index);
        apply(&all)?;
    }
    apply(&all)
}

pub(super) fn restart(name: &str) -> Result<()> {
    let Some(before) = reports()?.into_iter().find(|one| one.name == name) else { return Ok(()) };
    let State::Running(pid, _) = before.state else { return Ok(()) };
    kill(Pid::from_raw(pid), Signal::SIGTERM)?;
    wait(|reports| !reports.iter().any(|one| one.name == name && one.state == before.state))
}

pub(super) fn observe() -> Result<Vec<ServiceHealth>> {
    Ok(reports()?.into_iter().map(ServiceHealth::from).collect())
}

/// Whether a service runs with other proxy variables than it would get now.
fn has_stale_proxy(name: &str) -> Result<bool> {
    let report = reports()?.into_iter().find(|one| one.name == name && http_proxy::is_used_by(name));
    let Some(State::Running(pid, _)) = report.map(|one| one.state) else { return Ok(false) };
    // The process may have ended.
    let environment = std::fs::read_to_string(format!("/proc/{pid}/environ")).unwrap_or_default();
    let present = environment.split('\0').filter_map(|pair| pair.split_once('='));
    let present = BTreeSet::from_iter(present.filter(|(name, _)| HttpProxy::VARIABLES.contains(name)));
    let wanted = http_proxy::variables(name)?;
    Ok(!environment.is_empty() && present != wanted.iter().map(|(name, value)| (&**name, &**value)).collect())
}

fn apply(services: &[Service]) -> Result<()> {
    files::write_json(Path::new(SERVICES), &services)?;
    kill(Pid::from_raw(1), Signal::SIGHUP)?;
    wait(|reports| {
        let is_wanted =
            |report: &ServiceReport| report.service.as_ref().is_some_and(|one| services.contains(one));
        reports.len() == services.len() && reports.iter().all(is_wanted)
    })
}

fn reports() -> Result<Vec<ServiceReport>> {
    serde_json::from_str(&files::read(Path::new(REPORT))?).with_context(|| format!("{REPORT} is damaged"))
}

fn wait(is_done: impl Fn(&[ServiceReport]) -> bool) -> Result<()> {
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    while !is_done(&reports()?) {
        ensure!(
            Instant::now() < deadline,
            "the node's init did not change its services: see {LOGS}/init.log"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
