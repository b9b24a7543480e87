//! PID 1 of a lab's machine: starts its services, and restarts those that exit.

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
use process::Backoff;
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use wladm_host::command::spawn_error;
use wladm_host::config::{Component, HttpProxy};
use wladm_host::files::write_json;
use wladm_host::node::supervisor::SERVICE_PATH;
use wladm_host::node::supervisor::lab::{self, ServiceReport, State};
use wladm_host::node::{Condition, Service, http_proxy};

use super::mounts;

/// Back-off between restarts of a service.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// A service that ran for so long restarts with the initial back-off.
const BACKOFF_RESET: Duration = Duration::from_secs(30);
/// Time from SIGTERM to SIGKILL, as systemd's default.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// Poll interval while a service waits for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between checks of the log files' sizes.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A longer log file becomes `NAME.log.1`.
const MAX_LOG_BYTES: u64 = 64 << 20;

/// The configuration that an init reads from standard input.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InitConfig {
    /// What the gateway runs. A node's services are in a file of the node, which is read again on SIGHUP.
    pub services: Vec<Service>,
    /// The directory of the services' log files.
    pub logs: PathBuf,
    /// Where to write the [`ServiceReport`]s.
    pub report: PathBuf,
    /// Whether this is a node with a file system of its own.
    pub is_node: bool,
}

struct Unit {
    service: Service,
    report: ServiceReport,
    not_before: Instant,
    started: Instant,
    delay: Duration,
    /// When it got SIGTERM, because its definition changed or was removed.
    retired: Option<Instant>,
}

/// Runs the init process.
pub(crate) async fn run() -> Result<()> {
    let config: InitConfig =
        serde_json::from_reader(std::io::stdin().lock()).context("init is started by wladm alone")?;
    // The terminal that started the lab may close.
    let _ = setsid();
    fs::write("/proc/self/comm", "wladm")?;
    if config.is_node {
        mounts::fresh("proc", "/proc", "")?;
    }
    let mut ended = signal(SignalKind::child())?;
    let mut changed = signal(SignalKind::hangup())?;
    let mut wanted = if config.is_node { lab::wanted()? } else { config.services.clone() };
    let mut units = Vec::new();
    let mut reported = None;
    let mut measured = Instant::now();
    loop {
        reap(&mut units);
        converge(&mut units, &wanted);
        start_due(&mut units, &config.logs);
        let reports: Vec<ServiceReport> = units.iter().map(|unit| unit.report.clone()).collect();
        if reported.as_ref() != Some(&reports) {
            // A full disk must not end the machine.
            if let Err(error) = write_json(&config.report, &reports) {
                eprintln!("{} {error:#}", Timestamp::now());
            }
            reported = Some(reports);
        }
        if measured.elapsed() > LOG_CHECK_INTERVAL {
            rotate_logs(&units, &config.logs);
            measured = Instant::now();
        }
        let waits = units.iter().any(|unit| unit.report.state == State::Waiting || unit.retired.is_some());
        tokio::select! {
            _ = ended.recv() => {}
            _ = changed.recv(), if config.is_node => match lab::wanted() {
                Ok(services) => wanted = services,
                Err(error) => eprintln!("{} {error:#}", Timestamp::now()),
            },
            () = tokio::time::sleep(if waits { POLL_INTERVAL } else { LOG_CHECK_INTERVAL }) => {}
        }
    }
}

impl Unit {
    fn new(service: Service) -> Self {
        let (name, state) = (service.name.clone(), State::Waiting);
        let report =
            ServiceReport { name, state, restarts: 0, last_end: None, service: Some(service.clone()) };
        let now = Instant::now();
        Self { service, report, not_before: now, started: now, delay: BACKOFF.initial, retired: None }
    }

    fn is(&self, component: Component) -> bool {
        self.service.name == component.name()
    }

    fn is_current(&self, wanted: &[Service]) -> bool {
        self.retired.is_none() && wanted.contains(&self.service)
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
        if self.started.elapsed() > BACKOFF_RESET {
            self.delay = BACKOFF.initial;
        }
        self.report.state = State::Waiting;
        self.report.restarts += 1;
        self.not_before = Instant::now() + self.delay;
        self.delay = BACKOFF.next(self.delay);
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

/// Stops the units whose definition changed or was removed. A new definition takes effect once the old process has
/// exited. The store stops after the API server, which needs it during a shutdown delay.
fn converge(units: &mut Vec<Unit>, wanted: &[Service]) {
    let is_draining = units.iter().any(|unit| {
        unit.is(Component::Apiserver) && unit.report.state != State::Waiting && !unit.is_current(wanted)
    });
    units.retain_mut(|unit| {
        if unit.is_current(wanted) {
            return true;
        }
        let State::Running(pid, _) = unit.report.state else { return false };
        let signal = match unit.retired {
            None if is_draining && unit.is(Component::Store) => return true,
            None => Some(Signal::SIGTERM),
            Some(since) => (since.elapsed() > STOP_TIMEOUT).then_some(Signal::SIGKILL),
        };
        unit.retired.get_or_insert_with(Instant::now);
        // An error means that the process has exited.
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

/// Reaps every process that has exited, orphans included.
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
    let is_store_stopping = units.iter().any(|unit| unit.is(Component::Store) && unit.retired.is_some());
    for unit in units.iter_mut().filter(|unit| unit.report.state == State::Waiting) {
        // The old store's port would meet the API server's start condition.
        if is_store_stopping && unit.is(Component::Apiserver) {
            continue;
        }
        if Instant::now() >= unit.not_before && unit.service.after.iter().all(|one| is_met(one, &finished)) {
            unit.start(logs);
        }
    }
}

fn is_met(condition: &Condition, finished: &HashSet<String>) -> bool {
    match condition {
        Condition::Socket(path) => UnixStream::connect(path).is_ok(),
        Condition::Port(address) => TcpStream::connect_timeout(address, POLL_INTERVAL).is_ok(),
        Condition::Finished(service) => finished.contains(service),
    }
}

/// Starts a service, and returns its PID in this namespace.
fn spawn(service: &Service, logs: &Path) -> Result<i32> {
    let log = OpenOptions::new().create(true).append(true).open(log_file(logs, &service.name))?;
    // As the unit's EnvironmentFile.
    let variables = http_proxy::variables(&service.name)?;
    let mut command = Command::new(&service.binary);
    for name in HttpProxy::VARIABLES {
        command.env_remove(name);
    }
    let child = command
        .envs(variables)
        .args(&service.arguments)
        .env("PATH", SERVICE_PATH)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .map_err(|error| spawn_error(&service.binary.to_string_lossy(), error))?;
    Ok(i32::try_from(child.id())?)
}

fn log_file(logs: &Path, service: &str) -> PathBuf {
    logs.join(format!("{service}.log"))
}

/// Rotates long log files by copying and truncating them, which is safe because services append.
fn rotate_logs(units: &[Unit], logs: &Path) {
    for unit in units {
        let path = log_file(logs, &unit.service.name);
        if fs::metadata(&path).is_ok_and(|data| data.len() > MAX_LOG_BYTES)
            && fs::copy(&path, path.with_extension("log.1")).is_ok()
        {
            let _ = OpenOptions::new().write(true).truncate(true).open(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn the_store_stops_after_the_api_server() {
        let mut units = Vec::new();
        let [mut store, mut server] = ["store", "apiserver"].map(|name| {
            let child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
            let (arguments, after) = Default::default();
            let mut unit =
                Unit::new(Service { name: name.into(), binary: "cat".into(), arguments, once: false, after });
            unit.report.state = State::Running(child.id() as i32, Timestamp::now());
            units.push(unit);
            child
        });
        converge(&mut units, &[]);
        assert_eq!(server.wait().unwrap().signal(), Some(Signal::SIGTERM as i32));
        assert_eq!(units[0].retired, None);
        units[1].retry();
        let wanted = [units[1].service.clone()];
        converge(&mut units, &wanted);
        start_due(&mut units, Path::new("/nonexistent"));
        assert_eq!(units[1].report, Unit::new(wanted[0].clone()).report, "no start is attempted yet");
        assert_eq!(store.wait().unwrap().signal(), Some(Signal::SIGTERM as i32));
    }
}
