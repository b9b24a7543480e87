//! A child process with a log file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Lines of the log that an error quotes.
const QUOTED_LINES: usize = 10;

/// A running process, killed on drop.
pub(crate) struct Daemon {
    command: Command,
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts a process whose output goes to `NAME.log` in `directory`.
    pub(crate) fn start(mut command: Command, directory: &Path, name: &str) -> Result<Self> {
        let log = directory.join(format!("{name}.log"));
        let child = spawn_with_log(&mut command, &log)?;
        Ok(Self { command, child, log })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Fails if the process has exited.
    pub(crate) fn check(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        bail!("{} exited with {status}:\n{}", self.command.get_program().display(), self.log_tail())
    }

    /// Sends a signal. Fails if the process has exited.
    pub(crate) fn signal(&mut self, signal: Signal) -> Result<()> {
        self.check()?;
        Ok(kill(Pid::from_raw(self.pid().try_into()?), signal)?)
    }

    /// Kills the process with SIGKILL, if it still runs, and starts it again.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        self.child = self.command.spawn().context("cannot restart a process")?;
        Ok(())
    }

    /// The last lines of the process's log.
    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n")
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts a process whose output goes to `NAME.log` in `directory`.
pub(crate) fn spawn(mut command: Command, directory: &Path, name: &str) -> Result<Child> {
    spawn_with_log(&mut command, &directory.join(format!("{name}.log")))
}

fn spawn_with_log(command: &mut Command, log: &Path) -> Result<Child> {
    let log = fs::File::create(log)?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))
}

/// Runs a benchmark, and drops it on SIGINT or SIGTERM, so that its processes and data go too.
pub(crate) async fn until_signal<T>(benchmark: impl Future<Output = Result<T>>) -> Result<T> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        result = Box::pin(benchmark) => result,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("terminated"),
    }
}
