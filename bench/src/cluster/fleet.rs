//! All simulated nodes, spread over [simulator](super::simulator) processes so that none runs out of file descriptors.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::simulator::{Command, Settings, Status};
use super::usage::{Meter, Usage};

pub(super) struct Fleet(Vec<Simulator>);

struct Simulator {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    meter: Meter,
}

impl Fleet {
    /// Starts processes of `binary`, which is `windlass-bench`, without nodes.
    pub(super) fn start(binary: &Path, processes: usize, settings: &Settings) -> Result<Self> {
        (0..processes).map(|_| Simulator::start(binary, settings)).collect::<Result<_>>().map(Self)
    }

    /// Starts a node, which registers in the background.
    pub(super) fn start_node(&mut self, index: usize, (certificate, key): (String, String)) -> Result<()> {
        let process = index % self.0.len();
        self.0[process].send(&Command::StartNode { index, certificate, key })?;
        self.0[process].receive().map(drop)
    }

    /// Sends a command to all processes, and adds up their responses.
    pub(super) fn broadcast(&mut self, command: &Command) -> Result<Status> {
        self.0.iter_mut().try_for_each(|simulator| simulator.send(command))?;
        let mut total = Status::default();
        for simulator in &mut self.0 {
            total.merge(simulator.receive()?);
        }
        Ok(total)
    }

    /// What the processes have used since the last call.
    pub(super) fn take_usage(&mut self) -> Result<Usage> {
        self.0.iter_mut().map(|simulator| simulator.meter.take(simulator.child.id())).sum()
    }
}

impl Simulator {
    fn start(binary: &Path, settings: &Settings) -> Result<Self> {
        let mut command = std::process::Command::new(binary);
        // In a process group of its own, it survives Ctrl-C and can still report.
        command.arg("simulator").stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut child = command.spawn().with_context(|| format!("cannot start {}", binary.display()))?;
        let (stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
        let mut simulator = Self { child, stdin, stdout: BufReader::new(stdout), meter: Meter::default() };
        simulator.send(settings)?;
        Ok(simulator)
    }

    fn send(&mut self, message: &impl Serialize) -> Result<()> {
        let line = serde_json::to_string(message)? + "\n";
        self.stdin.write_all(line.as_bytes()).context("a process of simulated nodes has exited")
    }

    fn receive(&mut self) -> Result<Status> {
        let mut line = String::new();
        let length = self.stdout.read_line(&mut line)?;
        ensure!(length > 0, "a process of simulated nodes exited with {}", self.child.wait()?);
        Ok(serde_json::from_str(&line)?)
    }
}

impl Drop for Simulator {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
