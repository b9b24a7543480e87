//! A command whose output can be read while it runs, and which can be killed with its children.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::NamedTempFile;

/// A command that takes longer is considered hung.
const TIMEOUT: Duration = Duration::from_secs(1200);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Process {
    child: Child,
    /// Both output streams. A pipe would stay open in the children that outlive the command.
    output: NamedTempFile,
    started: Instant,
}

pub(super) struct Exit {
    pub is_success: bool,
    pub output: String,
}

impl Process {
    pub(super) fn spawn(mut command: Command) -> Result<Self> {
        let output = NamedTempFile::new()?;
        command
            .stdin(Stdio::piped())
            .stdout(output.as_file().try_clone()?)
            .stderr(output.as_file().try_clone()?);
        Ok(Self { child: command.process_group(0).spawn()?, output, started: Instant::now() })
    }

    /// Waits until the output satisfies `is_reached`, or the command ends.
    pub(super) fn wait_for(&mut self, is_reached: impl Fn(&str) -> bool) -> Result<()> {
        while self.child.try_wait()?.is_none() && !is_reached(&self.output()?) {
            ensure!(self.started.elapsed() < TIMEOUT, "a command hangs after printing:\n{}", self.output()?);
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Types yes for each question, and ends the input. The command may have exited already.
    pub(super) fn confirm(&mut self) {
        if let Some(mut input) = self.child.stdin.take() {
            let _ = input.write_all("yes\n".repeat(5).as_bytes());
        }
    }

    pub(super) fn kill(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
        }
    }

    pub(super) fn finish(mut self) -> Result<Exit> {
        self.wait_for(|_| false)?;
        Ok(Exit { is_success: self.child.wait()?.success(), output: self.output()? })
    }

    fn output(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&std::fs::read(&self.output)?).into_owned())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let _ = self.child.wait();
    }
}

impl Exit {
    /// wladm's error message, without the progress before it.
    pub(super) fn error(&self) -> &str {
        self.output.split_once("\nwladm: ").map_or(self.output.as_str(), |(_, error)| error).trim()
    }

    /// The output, or the command's error.
    pub(super) fn checked(self) -> Result<String> {
        ensure!(self.is_success, "{}", self.error());
        Ok(self.output)
    }
}
