//! A guest, and commands in it through xtask/guest/agent on a serial port.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::machine::Machine;

/// The longest wait for a boot or a condition. Emulation on a loaded machine is slow.
const TIMEOUT: Duration = Duration::from_secs(900);
/// A command such as `wladm upgrade --all` has many steps, each with a timeout of its own.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(20);
/// The bytes of a file in one command. A command is one argument of bash, and so at most 128 KiB.
const CHUNK_BYTES: usize = 48 << 10;

/// The system that runs on a [`Machine`].
pub(super) struct Guest {
    /// The host name, and so the node name.
    pub name: String,
    pub machine: Machine,
}

impl Guest {
    /// Powers the machine on.
    pub(super) fn start(machine: Machine) -> Result<Self> {
        machine.power_on()?;
        Ok(Self { name: machine.name(), machine })
    }

    /// Waits until the guest is up in another boot than `previous`, and returns the boot ID.
    pub(super) fn wait_for_boot(&self, previous: Option<&str>) -> Result<String> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            // What is sent before the agent has opened the port is lost.
            match self.request("cat /proc/sys/kernel/random/boot_id", POLL_INTERVAL * 3)? {
                Some((0, id)) if Some(id.as_str()) != previous => return Ok(id),
                Some(_) => std::thread::sleep(POLL_INTERVAL),
                None => {}
            }
        }
        bail!("{} did not boot within {TIMEOUT:?}", self.name)
    }

    /// Runs a script as root under `bash -e -o pipefail` and returns its stdout and stderr. Fails unless it exits with 0.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let (status, output) = self.execute(script)?;
        ensure!(status == 0, "{}: `{script}` exited with {status}:\n{output}", self.name);
        Ok(output)
    }

    /// Repeats a script until it exits with 0, and returns that run's output.
    pub(super) fn poll(&self, script: &str) -> Result<String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let start = Instant::now();
            let (status, output) = self.execute(script)?;
            if status == 0 {
                return Ok(output);
            }
            ensure!(
                Instant::now() < deadline,
                "{}: `{script}` still fails after {TIMEOUT:?}:\n{output}",
                self.name
            );
            // The script competes for the guest's only CPU with what it waits for.
            std::thread::sleep((start.elapsed() * 3).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
        }
    }

    /// Fails unless the script prints `expected`.
    pub(super) fn expect(&self, script: &str, expected: &str) -> Result<()> {
        let found = self.run(script)?;
        ensure!(found == expected, "{}: `{script}` printed {found:?}, not {expected:?}", self.name);
        Ok(())
    }

    /// Fails if the script `list` prints anything.
    pub(super) fn expect_none(&self, what: &str, list: &str) -> Result<()> {
        let found = self.run(list)?;
        ensure!(found.is_empty(), "{} has {what}:\n{found}", self.name);
        Ok(())
    }

    pub(super) fn read(&self, path: &str) -> Result<Vec<u8>> {
        Ok(BASE64_STANDARD.decode(self.run(&format!("base64 -w0 {path}"))?)?)
    }

    pub(super) fn write(&self, path: &str, content: &[u8]) -> Result<()> {
        self.run(&format!(": >{path}"))?;
        content.chunks(CHUNK_BYTES).try_for_each(|chunk| {
            self.run(&format!("base64 -d >>{path} <<<{}", BASE64_STANDARD.encode(chunk))).map(drop)
        })
    }

    /// Syncs the disk, and writes the failed units and the journal of all boots to NAME.journal.gz.
    pub(super) fn save_journal(&self) {
        let saved = self
            .request(
                "sync; { systemctl --failed; journalctl --lines 5000; } 2>&1 | gzip | base64 -w0",
                TIMEOUT / 5,
            )
            .and_then(|response| {
                let (_, journal) = response.context("the guest does not respond")?;
                Ok(fs::write(self.machine.file("journal.gz"), BASE64_STANDARD.decode(journal)?)?)
            });
        if let Err(error) = saved {
            eprintln!("cannot save the journal of {}: {error:#}", self.name);
        }
    }

    fn execute(&self, script: &str) -> Result<(u8, String)> {
        self.request(script, COMMAND_TIMEOUT)?
            .with_context(|| format!("{}: `{script}` did not end within {COMMAND_TIMEOUT:?}", self.name))
    }

    /// The script's exit status and output, or `None` if the port stays silent for `timeout`.
    fn request(&self, script: &str, timeout: Duration) -> Result<Option<(u8, String)>> {
        let ended = || format!("the QEMU of {} has ended", self.name);
        let mut port = UnixStream::connect(self.machine.file("agent")).with_context(ended)?;
        port.set_read_timeout(Some(timeout))?;
        let id = format!("{:016x}", rand::random::<u64>());
        // The first newline ends what is left of a request that a boot cut short.
        port.write_all(format!("\n{id} {}\n", BASE64_STANDARD.encode(script)).as_bytes())
            .with_context(ended)?;
        for line in BufReader::new(port).split(b'\n') {
            match line {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                line => {
                    if let Some(response) = parse_response(&id, &String::from_utf8_lossy(&line?)) {
                        return Ok(Some(response));
                    }
                }
            }
        }
        bail!(ended())
    }
}

/// Parses the response to request `id`. `None` for other lines: late responses, and the port's initial echo.
fn parse_response(id: &str, line: &str) -> Option<(u8, String)> {
    let (status, output) = line.strip_prefix(id)?.strip_prefix(' ')?.split_once(' ')?;
    let output = BASE64_STANDARD.decode(output).ok()?;
    Some((status.parse().ok()?, String::from_utf8_lossy(&output).trim_end().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_response_to_this_request_counts() {
        assert_eq!(parse_response("ab", "ab 3 bm8K"), Some((3, "no".to_owned())));
        assert_eq!(parse_response("ab", "ab 0 "), Some((0, String::new())));
        assert_eq!(parse_response("ab", "cd 0 bm8K"), None);
        assert_eq!(parse_response("ab", "ab dHJ1ZQ==\r"), None);
    }
}
