//! The sequence of a rollout, and what a failure means for the remaining hosts.

use anyhow::{Result, bail};
use wladm_host::text::comma_separated;

/// A host of the rollout.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Target {
    pub name: String,
    pub control_plane: bool,
}

/// What a host is asked for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Phase {
    /// Changes nothing that runs.
    Prepare,
    Change,
}

/// What a rollout did.
#[derive(Debug, Default)]
pub(super) struct Summary {
    /// Whether the hosts that must be prepared first were, so that changes began.
    pub has_begun: bool,
    pub changed: Vec<Target>,
    /// The host at which it stopped, and why.
    pub failure: Option<(Target, String)>,
    /// Whether the change failed on a worker, and the rollout went on.
    pub has_failed_worker: bool,
    /// The workers that could not be prepared or changed.
    pub skipped: Vec<String>,
    pub undone: Vec<String>,
    /// A line for each host that was skipped or not rolled back, and for what else stays changed.
    pub problems: Vec<String>,
}

/// Changes `targets` in their order, once all control planes are prepared. `send` returns whether the host changed.
///
/// A worker that cannot be prepared is skipped, unless a control plane comes after it, as in a rollback: that
/// would leave the worker newer. So is the first worker whose change fails, since its report may be false. A second
/// one stops the rollout: that change may fail everywhere.
pub(super) async fn run(
    targets: &[Target],
    mut send: impl AsyncFnMut(&Target, Phase) -> Result<bool>,
) -> Summary {
    let mut summary = Summary::default();
    let required = targets.iter().rposition(|one| one.control_plane).map_or(0, |last| last + 1);
    for target in &targets[..required] {
        if let Err(error) = send(target, Phase::Prepare).await {
            summary.failure = Some((target.clone(), format!("{error:#}\nNo host was changed.")));
            return summary;
        }
    }
    summary.has_begun = true;
    for (index, target) in targets.iter().enumerate() {
        if index >= required
            && let Err(error) = send(target, Phase::Prepare).await
        {
            summary.problems.push(format!("{} was skipped: {error:#}", target.name));
            summary.skipped.push(target.name.clone());
            continue;
        }
        match send(target, Phase::Change).await {
            Ok(has_changed) => summary.changed.extend(has_changed.then(|| target.clone())),
            Err(error) if index >= required && !summary.has_failed_worker => {
                summary.has_failed_worker = true;
                summary.problems.push(format!("{} failed: {error:#}", target.name));
                summary.skipped.push(target.name.clone());
            }
            Err(error) => {
                summary.failure = Some((target.clone(), format!("{error:#}")));
                break;
            }
        }
    }
    summary
}

impl Summary {
    /// The failure for which the changed hosts roll back. A worker's report is none: it could downgrade the control
    /// planes, or revert a stricter configuration.
    pub(super) fn rollback_cause(&self) -> Option<&(Target, String)> {
        self.failure.as_ref().filter(|(at, _)| self.has_begun && at.control_plane)
    }

    /// The message for the user: an error unless every host is `done`, a participle.
    pub(super) fn message(&self, done: &str) -> Result<String> {
        let mut lines =
            Vec::from_iter(self.failure.iter().map(|(at, why)| format!("stopped at {}: {why}", at.name)));
        lines.extend(self.problems.iter().cloned());
        let is_complete = lines.is_empty();
        if !self.undone.is_empty() {
            lines.push(format!("Hosts rolled back: {}", comma_separated(&self.undone)));
        }
        let changed = self.changed.iter().map(|one| &one.name).filter(|name| !self.undone.contains(name));
        match comma_separated(changed) {
            names if !names.is_empty() => lines.push(format!("Hosts {done}: {names}")),
            _ if is_complete => lines.push("Nothing to do on any host.".to_owned()),
            _ => {}
        }
        let failed = self.failure.iter().filter(|(at, _)| !at.control_plane).map(|(at, _)| &at.name);
        let workers = comma_separated(self.skipped.iter().chain(failed));
        if !workers.is_empty() {
            lines.push(format!(
                "Fix that and run the command again, or add {}. `wladm apply` skips the workers that \
                 its file does not list.",
                command!("--skip {}", workers)
            ));
        }
        if is_complete { Ok(lines.join("\n")) } else { bail!(lines.join("\n")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_stops_the_rollout_unless_it_is_a_single_workers() {
        // `?` prepares a host and `!` changes it.
        for (hosts, failing, expected) in [
            ("c1 c2 w1 w2", "", "c1? c2? c1! c2! w1? w1! w2? w2!"),
            ("c1 c2 w1 w2", "c2?", "c1? c2?"),
            ("c1 c2 w1 w2", "c1!", "c1? c2? c1!"),
            ("c1 c2 w1 w2", "w1?", "c1? c2? c1! c2! w1? w2? w2!"),
            ("c1 c2 w1 w2", "w1!", "c1? c2? c1! c2! w1? w1! w2? w2!"),
            ("c1 w1 w2 w3", "w1! w2!", "c1? c1! w1? w1! w2? w2!"),
            ("w1 w2 c1", "w1!", "w1? w2? c1? w1!"),
            ("w2 w1 c1", "w1?", "w2? w1?"),
        ] {
            let target = |name: &str| Target { name: name.to_owned(), control_plane: name.starts_with('c') };
            let mut sent = Vec::new();
            let send = async |target: &Target, phase| {
                let order = format!("{}{}", target.name, if phase == Phase::Prepare { '?' } else { '!' });
                sent.push(order.clone());
                if failing.contains(&order) { bail!("broken") } else { Ok(true) }
            };
            let summary = run(&Vec::from_iter(hosts.split(' ').map(target)), send).await;
            assert_eq!(sent.join(" "), expected);
            assert_eq!(summary.has_begun, expected.contains('!'));
            assert_eq!(summary.message("upgraded").is_ok(), failing.is_empty());
            assert_eq!(summary.rollback_cause().is_some(), failing == "c1!");
            let names_remedy =
                summary.message("upgraded").is_err_and(|error| error.to_string().contains("--skip w1"));
            assert_eq!(names_remedy, failing.starts_with('w'));
        }
    }
}
