//! What must hold before an upgrade changes anything.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use wladm_host::node::host::Host;
use wladm_host::node::{preflight, services};
use wladm_host::releases::skew::{self, Skew};
use wladm_host::text::comma_separated;

use crate::model::observed::ClusterView;

/// Timeout for a binary to print its help.
const HELP_TIMEOUT: Duration = Duration::from_secs(60);

/// Fails unless the binaries of `host` run on this machine and accept the cluster's configuration.
pub(super) fn binaries(host: &Host) -> Result<()> {
    let binaries = services::components(host).map(|component| host.binaries.binary(component));
    preflight::report(&binaries.filter_map(|binary| runs(&binary).err()).collect())?;
    preflight::report(&preflight::binaries(host, wladm_host::redaction::redact))
}

/// Fails if the upgrade of the observer, a control plane that runs `running`, would leave another host too far behind.
/// `force` accepts only the nodes that report no release, which may be none of wladm's.
pub(super) fn other_hosts(view: &ClusterView, running: &[u64], force: bool) -> Result<()> {
    let others = || view.releases().filter(|(name, _)| *name != view.observer);
    skew::ensure_none_too_old(others())?;

    if force || Skew::of(running) != Skew::Adjacent {
        return Ok(());
    }
    let silent = comma_separated(others().filter(|(_, version)| version.is_empty()).map(|(name, _)| name));
    ensure!(
        silent.is_empty(),
        "no release is known for {silent}, which may be too old: run `wladm status` there, and upgrade it to {} or \
         remove it. For a node that wladm did not install, use --force",
        skew::dotted(running)
    );
    Ok(())
}

/// Whether `binary --help` succeeds; the error is a preflight problem.
pub(super) fn runs(binary: &Path) -> Result<(), String> {
    let problem = |why: String| format!("{} does not run: {why}; install it again", binary.display());
    let mut command = Command::new(binary);
    command.arg("--help").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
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

#[cfg(test)]
mod tests {
    use wladm_host::health::host_report::HostReport;

    use super::*;
    use crate::model::observed::NodeView;

    #[test]
    fn force_accepts_a_silent_node_and_no_older_one() {
        // Releases count from this one.
        for (node, reported, running, force, expected) in [
            ("w1", Some(-1), -1, false, "accepted"),
            ("w1", Some(-2), -1, false, "too old"),
            ("w1", Some(-2), -1, true, "too old"),
            ("w1", Some(-2), 0, true, "too old"),
            ("w1", Some(3), -1, false, "accepted"),
            ("w1", None, -1, false, "no release is known for w1"),
            ("w1", None, -1, true, "accepted"),
            ("w1", None, 0, false, "accepted"),
            // The observer's Node may be that of a restored archive.
            ("cp1", Some(-2), -1, false, "accepted"),
        ] {
            let report = reported.map(|offset| HostReport {
                release: skew::dotted(&skew::minor_release(offset)),
                configured: true,
            });
            let nodes = [(node.to_owned(), NodeView { report, ..NodeView::default() })].into();
            let view = ClusterView { observer: "cp1".to_owned(), nodes, ..ClusterView::default() };

            let result = other_hosts(&view, &skew::minor_release(running), force);
            let found = result.map_or_else(|error| error.to_string(), |()| "accepted".to_owned());
            assert!(found.contains(expected), "{node} {reported:?} {running} {force}: {found}");
        }
    }
}
