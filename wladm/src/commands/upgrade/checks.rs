//! What must hold before an upgrade changes anything.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::node::host::Host;
use crate::node::preflight;
use crate::node::services;

/// Timeout for a binary to print its help.
const HELP_TIMEOUT: Duration = Duration::from_secs(60);

/// Fails unless the binaries of `host` run on this machine and accept the cluster's configuration.
pub(super) fn binaries(host: &Host) -> Result<()> {
    let binaries = services::components(host).map(|component| host.binaries.binary(component));
    preflight::report(&binaries.filter_map(|binary| runs(&binary, &[]).err()).collect())?;
    preflight::report(&preflight::binaries(host, crate::commands::support::redact))
}

/// Whether `binary ARGUMENTS --help` succeeds; the error is a preflight problem.
pub(super) fn runs(binary: &Path, arguments: &[&str]) -> Result<(), String> {
    let problem = |why: String| format!("{} does not run: {why}; install it again", binary.display());
    let mut command = Command::new(binary);
    command.args(arguments).arg("--help").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().map_err(|error| problem(error.to_string()))?;
    let started = Instant::now();
    while started.elapsed() < HELP_TIMEOUT {
        match child.try_wait().map_err(|error| problem(error.to_string()))? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(problem(format!("--help exits with {status}"))),
            None => std::thread::sleep(Duration::from_millis(5)),
        }
    }
    let _ = child.kill().and_then(|()| child.wait());
    Err(problem("--help does not exit".to_owned()))
}
