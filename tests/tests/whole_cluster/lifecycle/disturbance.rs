//! Runs a step's main command while something goes wrong.

use std::time::Duration;

use anyhow::{Result, ensure};
use rand::RngExt;
use rand::seq::IndexedRandom;
use windlass_tests::lifecycle::sequence::Disturbance;

use super::admin::Admin;
use super::hosts::{Invocation, Outage};
use super::process::{Exit, Process};

/// How long a host stays away. A command that waits for the host then sees it return.
const OUTAGE: Duration = Duration::from_secs(45);

impl Admin<'_> {
    /// Runs the command with the step's disturbance, which is thereby used up. A host that it hits is back afterwards.
    pub(super) fn run_disturbed(&mut self, command: &Invocation) -> Result<Exit> {
        let hosts = self.hosts;
        match self.disturbance.take() {
            None => hosts.run(command),
            Some(Disturbance::Kill) => {
                let mut process = self.run_partly(command)?;
                hosts.log("The command is killed");
                process.kill();
                hosts.finish(process)
            }
            Some(Disturbance::LateYes) if command.line.ends_with(" --yes") => {
                let line = command.line.trim_end_matches(" --yes").to_owned();
                let mut late = hosts.spawn_until_prompt(&Invocation { host: command.host, line })?;

                let first = hosts.run(command)?;
                late.confirm();
                either(first, hosts.finish(late)?)
            }
            Some(Disturbance::Twice | Disturbance::LateYes) => {
                // The second user may be on another control plane. Commands that concern their own host stay there.
                let is_local = [" restore ", " store "].iter().any(|name| command.line.contains(name));
                let elsewhere = self.choose(self.trusted.clone())?;
                let host = command.host.map(|host| if is_local { host } else { elsewhere });

                let first = self.run_partly(command)?;
                let second = hosts.run(&Invocation { host, line: command.line.clone() })?;
                either(hosts.finish(first)?, second)
            }
            Some(disturbance) => self.run_with_outage(command, disturbance),
        }
    }

    fn run_with_outage(&mut self, command: &Invocation, disturbance: Disturbance) -> Result<Exit> {
        let hosts = self.hosts;
        let is_off_before = disturbance == Disturbance::HostOff;
        let outage = if disturbance == Disturbance::Partition { Outage::Partition } else { Outage::PowerCut };
        let mut candidates = self.listed();
        candidates.retain(|host| hosts.is_reachable(host) && !(is_off_before && command.host == Some(host)));
        let Some(victim) = candidates.choose(&mut self.random) else { return hosts.run(command) };

        let mut process = if is_off_before {
            hosts.disconnect(victim, outage)?;
            hosts.spawn(command)?
        } else {
            let process = self.run_partly(command)?;
            hosts.disconnect(victim, outage)?;
            process
        };

        let began = std::time::Instant::now();
        process.wait_for(|_| began.elapsed() > OUTAGE)?;
        hosts.reconnect(victim)?;
        hosts.finish(process)
    }

    /// Starts the command, and lets it get to a drawn line of its progress, after the plan if it prints one.
    fn run_partly(&mut self, command: &Invocation) -> Result<Process> {
        let lines = self.random.random_range(1..=if command.host.is_some() { 8 } else { 16 });
        let delay = Duration::from_millis(self.random.random_range(0..300));

        let mut process = self.hosts.spawn(command)?;
        process.wait_for(|output| {
            let progress = match command.host {
                Some(_) => output,
                None => output.split_once("\n[1/").unwrap_or_default().1,
            };
            progress.lines().count() >= lines
        })?;
        std::thread::sleep(delay);
        Ok(process)
    }
}

/// One of two concurrent commands may be rejected. Neither may time out.
fn either(first: Exit, second: Exit) -> Result<Exit> {
    for exit in [&first, &second] {
        let has_timed_out = !exit.is_success && exit.error().contains("gave up after");
        ensure!(!has_timed_out, "one of two concurrent commands timed out: {}", exit.error());
    }
    Ok(if second.is_success { second } else { first })
}
