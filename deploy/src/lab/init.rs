//! The first process of a lab's machine: starts its services and starts again those that end.

use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use jiff::Timestamp;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, setsid};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

use super::mounts;
use crate::command::explain;
use crate::files::write_json;
use crate::node::supervisor::lab::{self, Report, State};
use crate::node::{Condition, Service};

/// Before the first restart; doubled with each further one.
const FIRST_DELAY: Duration = Duration::from_millis(200);
const LONGEST_DELAY: Duration = Duration::from_secs(10);
/// A service that ran for so long starts afresh with [`FIRST_DELAY`].
const HEALTHY: Duration = Duration::from_secs(30);
/// A service that was told to end is killed after so long.
const STOP: Duration = Duration::from_secs(30);
/// How often conditions are looked at while a service waits for one.
const LOOK: Duration = Duration::from_millis(50);
/// How often log files are measured.
const MEASURE: Duration = Duration::from_secs(60);
/// A longer log file becomes `NAME.log.1`.
const LOG_BYTES: u64 = 64 << 20;

/// What an init is told on its standard input.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// What the gateway runs. A node's services are in a file of the node, which is read again on SIGHUP.
    pub services: Vec<Service>,
    /// The folder of their log files.
    pub logs: PathBuf,
    /// Where to write the [`Report`]s.
    pub report: PathBuf,
    /// Whether this is a node with a file system of its own.
    pub is_node: bool,
}

struct Unit {
    service: Service,
    report: Report,
    not_before: Instant,
    started: Instant,
    delay: Duration,
    /// When it was told to end, because it is no longer wanted as it is.
    retired: Option<Instant>,
}

/// The body of the init process.
pub(crate) async fn run() -> Result<()> {
    let plan: Plan =
        serde_json::from_reader(std::io::stdin().lock()).context("init is started by wladm alone")?;
    // The terminal that raised the lab may close.
    let _ = setsid();
    fs::write("/proc/self/comm", "wladm")?;
    if plan.is_node {
        mounts::fresh("proc", "/proc", "")?;
    }
    let mut ended = signal(SignalKind::child())?;
    let mut changed = signal(SignalKind::hangup())?;
    let mut wanted = if plan.is_node { lab::wanted()? } else { plan.services.clone() };
    let mut units = Vec::new();
    let mut reported = None;
    let mut measured = Instant::now();
    loop {
        reap(&mut units);
        converge(&mut units, &wanted);
        start_due(&mut units, &plan.logs);
        let reports: Vec<Report> = units.iter().map(|unit| unit.report.clone()).collect();
        if reported.as_ref() != Some(&reports) {
            // A full disk must not end the machine.
            if let Err(error) = write_json(&plan.report, &reports) {
                eprintln!("{} {error:#}", Timestamp::now());
            }
            reported = Some(reports);
        }
        if measured.elapsed() > MEASURE {
            bound_logs(&units, &plan.logs);
            measured = Instant::now();
        }
        let waits = units.iter().any(|unit| unit.report.state == State::Waiting || unit.retired.is_some());
        tokio::select! {
            _ = ended.recv() => {}
            _ = changed.recv(), if plan.is_node => match lab::wanted() {
                Ok(services) => wanted = services,
                Err(error) => eprintln!("{} {error:#}", Timestamp::now()),
            },
            () = tokio::time::sleep(if waits { LOOK } else { MEASURE }) => {}
        }
    }
}

impl Unit {
    fn new(service: Service) -> Self {
        let (name, state) = (service.name.clone(), State::Waiting);
        let report = Report { name, state, restarts: 0, last_end: None, service: Some(service.clone()) };
        let now = Instant::now();
        Self { service, report, not_before: now, started: now, delay: FIRST_DELAY, retired: None }
    }

    fn ended(&mut self, how: WaitStatus) {
        let (succeeded, text) = match how {
            WaitStatus::Exited(_, code) => (code == 0, format!("exit code {code}")),
            WaitStatus::Signaled(_, signal, _) => (false, signal.to_string()),
            _ => return,
        };
        eprintln!("{} {} ended: {text}", Timestamp::now(), self.service.name);
        self.report.last_end = Some(text);
        if self.service.once && succeeded {
            self.report.state = State::Finished;
        } else {
            self.retry();
        }
    }

    fn retry(&mut self) {
        if self.started.elapsed() > HEALTHY {
            self.delay = FIRST_DELAY;
        }
        self.report.state = State::Waiting;
        self.report.restarts += 1;
        self.not_before = Instant::now() + self.delay;
        self.delay = (self.delay * 2).min(LONGEST_DELAY);
    }

    fn start(&mut self, logs: &Path) {
        self.started = Instant::now();
        match spawn(&self.service, logs) {
            Ok(pid) => self.report.state = State::Running(pid, Timestamp::now()),
            Err(error) => {
                eprintln!("{} {}: {error:#}", Timestamp::now(), self.service.name);
                self.report.last_end = Some(format!("{error:#}"));
                self.retry();
            }
        }
    }
}

/// Ends the units that are not wanted as they are. A new definition takes its place once the old process is gone.
fn converge(units: &mut Vec<Unit>, wanted: &[Service]) {
    units.retain_mut(|unit| {
        if unit.retired.is_none() && wanted.contains(&unit.service) {
            return true;
        }
        let State::Running(pid, _) = unit.report.state else { return false };
        let signal = match unit.retired {
            None => Some(Signal::SIGTERM),
            Some(since) => (since.elapsed() > STOP).then_some(Signal::SIGKILL),
        };
        unit.retired.get_or_insert_with(Instant::now);
        // An error means that it has ended.
        let _ = kill(Pid::from_raw(pid), signal);
        true
    });
    for service in wanted {
        if units.iter().all(|unit| unit.service.name != service.name) {
            units.push(Unit::new(service.clone()));
        }
    }
    units.sort_by_key(|unit| wanted.iter().position(|service| service.name == unit.service.name));
}

/// Takes note of every process that ended, those we inherited from others included.
fn reap(units: &mut [Unit]) {
    loop {
        let status = match waitpid(Pid::from_raw(-1), Some(WaitPidFlag::WNOHANG)) {
            Err(Errno::EINTR) => continue,
            Err(_) | Ok(WaitStatus::StillAlive) => return,
            Ok(status) => status,
        };
        let pid = status.pid().map(Pid::as_raw);
        let of = |unit: &&mut Unit| matches!(unit.report.state, State::Running(own, _) if Some(own) == pid);
        if let Some(unit) = units.iter_mut().find(of) {
            unit.ended(status);
        }
    }
}

fn start_due(units: &mut [Unit], logs: &Path) {
    let finished: HashSet<String> = units
        .iter()
        .filter(|unit| unit.report.state == State::Finished)
        .map(|unit| unit.service.name.clone())
        .collect();
    for unit in units.iter_mut().filter(|unit| unit.report.state == State::Waiting) {
        if Instant::now() >= unit.not_before && unit.service.after.iter().all(|one| holds(one, &finished)) {
            unit.start(logs);
        }
    }
}

fn holds(condition: &Condition, finished: &HashSet<String>) -> bool {
    match condition {
        Condition::Socket(path) => UnixStream::connect(path).is_ok(),
        Condition::Port(address) => TcpStream::connect_timeout(address, LOOK).is_ok(),
        Condition::Finished(service) => finished.contains(service),
    }
}

/// Answers the process number as this namespace counts.
fn spawn(service: &Service, logs: &Path) -> Result<i32> {
    let log = OpenOptions::new().create(true).append(true).open(log_file(logs, &service.name))?;
    let child = Command::new(&service.program)
        .args(&service.arguments)
        .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .map_err(|error| explain(&service.program.to_string_lossy(), error))?;
    Ok(i32::try_from(child.id())?)
}

fn log_file(logs: &Path, service: &str) -> PathBuf {
    logs.join(format!("{service}.log"))
}

/// Whoever writes a log appends, so it may be emptied under his hands.
fn bound_logs(units: &[Unit], logs: &Path) {
    for unit in units {
        let path = log_file(logs, &unit.service.name);
        if fs::metadata(&path).is_ok_and(|data| data.len() > LOG_BYTES)
            && fs::copy(&path, path.with_extension("log.1")).is_ok()
        {
            let _ = OpenOptions::new().write(true).truncate(true).open(&path);
        }
    }
}
