//! restic, which a control plane needs only with `backup.restic`.

use anyhow::{Result, ensure};

use super::{Findings, Proposal};
use crate::terminal::excerpt;

const MIN_VERSION: [u32; 2] = [0, 14];

/// Fails unless this host has a restic that is new enough.
pub fn ensure_installed() -> Result<()> {
    ensure_version(&crate::command::run("restic", &["version"])?)
}

/// Only a new setting fails for want of restic. A join or a restore matters more than the next backup.
pub(super) fn examine(proposal: &Proposal, ensure_installed: fn() -> Result<()>) -> Findings {
    let is_needed = proposal.has_api_server() && proposal.config.backup.restic.is_some();
    let Some(Err(error)) = is_needed.then(ensure_installed) else { return Findings::default() };

    let findings = Findings::from(vec![format!("backup.restic: {error:#}")]);
    let is_new = proposal.running.as_ref().is_some_and(|running| running.backup.restic.is_none());
    if is_new { findings } else { findings.into_warnings() }
}

/// `output` is such as `restic 0.14.0 compiled with go1.19.8 on linux/amd64`.
fn ensure_version(output: &str) -> Result<()> {
    let version = output.split(' ').nth(1).unwrap_or_default();
    let numbers = Vec::from_iter(version.split('.').map_while(|number| number.parse::<u32>().ok()));

    let [major, minor] = MIN_VERSION;
    ensure!(
        numbers[..] >= MIN_VERSION[..],
        "restic {major}.{minor} or later is needed, and this host has {:?}",
        excerpt(output.trim())
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_restic_blocks_only_the_new_setting_on_a_control_plane() {
        let outputs =
            ["restic 0.13.1 compiled", "", "restic 0.14.0 compiled", "restic 0.18.1-dev", "restic 1.0.0"];
        assert_eq!(outputs.map(|output| ensure_version(output).is_ok()), [false, false, true, true, true]);

        let wanted = Proposal::example("backup: {restic: {repository: /r}}");
        let without = Proposal::example("").config;
        for (running, control_plane, expected) in
            [(&without, true, (1, 0)), (&wanted.config, true, (0, 1)), (&without, false, (0, 0))]
        {
            let proposal = Proposal { running: Some(running.clone()), control_plane, ..wanted.clone() };
            let findings = examine(&proposal, || ensure_version("restic 0.13.1"));
            assert_eq!((findings.problems.len(), findings.warnings.len()), expected);
        }
    }
}
