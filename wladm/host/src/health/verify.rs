//! The last step of `init`, `join` and `upgrade`: waits until the components are ready and the agent's checks pass.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use tokio::time::{Instant, sleep};

use super::causes::SOME_PEERS_UNREACHABLE;
use super::{Outcome, Report, Scope, readiness, socket};
use crate::node::host::Host;
use crate::progress::{Progress, Timeout};

/// How long a check may fail once the components are ready, while the proxies of all nodes learn of this one.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The flag of the commands that end with the checks.
#[derive(Args, Clone, Copy, Debug)]
pub struct VerifyArgs {
    /// Do not end by testing the store, the pod network, a Service and cluster DNS.
    #[arg(long)]
    skip_checks: bool,
}

impl VerifyArgs {
    /// Fails with causes and remedies unless the node works. Changes nothing on the host.
    pub async fn run(self, host: &Host, progress: &mut Progress, limit: Timeout) -> Result<()> {
        if self.skip_checks {
            return Ok(());
        }
        verify_scope(host, Scope::All, progress, Duration::from_secs(limit.timeout)).await.map_err(|error| {
            anyhow!(
                "this host is set up and stays so, but it does not work yet:\n- {error:#}\nFix that and run the \
                 command again, or add --skip-checks to go on without. `wladm status` repeats the checks."
            )
        })
    }
}

/// Runs one round after an upgrade. A failure is no reason to roll back, since it may be older than the upgrade.
pub async fn warn_of_failures(host: &Host, progress: &mut Progress) {
    progress.show(step_name(host));
    let mut problems = match socket::request(host).await {
        Ok(report) => Verdict::of(&report).problems,
        Err(error) => vec![format!("{error:#}")],
    };
    match host.supervisor.installed() {
        Ok(services) => problems.extend(readiness::problems(host, &services).await),
        Err(error) => problems.push(format!("{error:#}")),
    }
    for problem in problems {
        progress.note(&format!("Warning: {problem}. Check `wladm status` before you upgrade the next host."));
    }
}

/// Waits until the gating checks pass, or fails with their problems.
pub(crate) async fn verify(host: &Host, progress: &mut Progress, limit: Duration) -> Result<()> {
    verify_scope(host, Scope::Gating, progress, limit).await
}

/// Like [`verify`], and warns of the other checks of `scope` that fail.
async fn verify_scope(host: &Host, scope: Scope, progress: &mut Progress, limit: Duration) -> Result<()> {
    let services = host.supervisor.installed()?;
    let round = async || {
        progress.show(step_name(host));
        let (report, unready) =
            tokio::join!(socket::request_scope(host, scope), readiness::problems(host, &services));
        let verdict = match report {
            Ok(report) => Verdict::of(&report),
            Err(error) => Verdict { problems: vec![format!("{error:#}")], ..Verdict::default() },
        };
        (verdict, unready)
    };
    poll(limit, round).await?.iter().for_each(|note| progress.note(note));
    Ok(())
}

fn step_name(host: &Host) -> &'static str {
    if host.settings.witness {
        "Checking this host's services"
    } else {
        "Testing the store, the pod network, a Service and DNS"
    }
}

/// Repeats `round`, which returns its verdict and the unready components. Returns the notes of the round that passes.
async fn poll(
    limit: Duration,
    mut round: impl AsyncFnMut() -> (Verdict, Vec<String>),
) -> Result<Vec<String>> {
    let started = Instant::now();
    let mut failing_since = started;
    loop {
        let (verdict, unready) = round().await;
        // What is only slow gets the time of any other step.
        if !verdict.has_failed || !unready.is_empty() {
            failing_since = Instant::now();
        }
        let problems = [verdict.problems, unready].concat();
        if problems.is_empty() {
            return Ok(verdict.notes);
        }
        let elapsed = started.elapsed();
        ensure!(failing_since.elapsed() < SETTLE_TIMEOUT && elapsed < limit, "{}", problems.join("\n- "));
        // On a slow host, a round takes CPU from the components that it waits for.
        sleep((elapsed / 10).clamp(MIN_RETRY_INTERVAL, MAX_RETRY_INTERVAL).min(limit - elapsed)).await;
    }
}

/// What a report means for a host that has just been set up.
#[derive(Debug, Default)]
struct Verdict {
    problems: Vec<String>,
    notes: Vec<String>,
    /// Whether a check ran and failed, rather than waits.
    has_failed: bool,
}

impl Verdict {
    fn of(report: &Report) -> Self {
        let mut verdict = Self::default();
        for (check, outcome) in report {
            let name = check.name();
            match outcome {
                _ if !Scope::Gating.includes(*check) => {
                    verdict.notes.extend(outcome.failure().map(|failure| format!("Warning: {failure}")));
                }
                Outcome::Passed(_) => {}
                Outcome::Skipped(why) => verdict.notes.push(format!("The {name} check was skipped: {why}.")),
                Outcome::Pending(why) => verdict.problems.push(format!("{name}: not tested, since {why}")),
                // This node reaches others, so its own network works.
                Outcome::Failed(failure) if failure.reason == SOME_PEERS_UNREACHABLE => {
                    verdict.notes.push(format!("Warning: {failure}"));
                }
                Outcome::Failed(failure) => {
                    verdict.has_failed = true;
                    verdict.problems.push(format!("{name}: {failure}"));
                }
            }
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Check, Failure};

    /// Polls a host whose proxy is ready, and whose checks pass, from these seconds on. Returns whether that
    /// succeeded, the seconds that it took, and the number of rounds.
    async fn poll_host(ready_at: u64, passes_at: u64) -> (bool, u64, u32) {
        let (started, mut rounds) = (Instant::now(), 0);
        let until = |second| Vec::from_iter((started.elapsed().as_secs() < second).then(String::new));
        let round = async || {
            rounds += 1;
            let problems = until(passes_at);
            (Verdict { has_failed: !problems.is_empty(), problems, notes: Vec::new() }, until(ready_at))
        };
        (poll(Duration::from_secs(500), round).await.is_ok(), started.elapsed().as_secs(), rounds)
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_may_fail_for_a_minute_after_the_components_are_ready() {
        assert!(matches!(poll_host(200, 230).await, (true, 230..=240, _)));
        assert!(matches!(poll_host(200, u64::MAX).await, (false, 250..=270, _)));
        assert!(matches!(poll_host(0, u64::MAX).await, (false, 60..=66, _)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_that_was_pending_gets_that_minute_too() {
        let started = Instant::now();
        let round = async || {
            let has_failed = started.elapsed().as_secs() >= 200;
            (Verdict { has_failed, problems: vec![String::new()], notes: Vec::new() }, Vec::new())
        };
        poll(Duration::from_secs(500), round).await.unwrap_err();
        assert!(matches!(started.elapsed().as_secs(), 250..=270));
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_back_off_until_the_timeout() {
        assert_eq!(poll_host(2, 2).await, (true, 2, 5));
        assert!(matches!(poll_host(u64::MAX, 0).await, (false, 500, ..100)));
    }

    #[test]
    fn a_check_that_0_4_0_lacks_only_warns() {
        let failed = Outcome::Failed(Failure::new("LargePacketsDropped", "cause", "remedy"));
        for (outcome, notes) in [(failed, 1), (Outcome::Pending(String::new()), 0)] {
            let verdict = Verdict::of(&Report::from([(Check::PathMtu, outcome)]));
            assert_eq!((verdict.problems.len(), verdict.notes.len()), (0, notes), "{verdict:?}");
        }
    }

    #[test]
    fn a_skipped_check_or_one_broken_peer_does_not_fail_a_join() {
        let failed = |reason| Outcome::Failed(Failure::new(reason, "cause", "remedy"));
        for (outcome, problems, notes) in [
            (Outcome::Passed(String::new()), 0, 0),
            (Outcome::Skipped("off".to_owned()), 0, 1),
            (Outcome::Pending("not Ready".to_owned()), 1, 0),
            (failed("SomeNodesUnreachable"), 0, 1),
            (failed("NodesUnreachable"), 1, 0),
        ] {
            let verdict = Verdict::of(&Report::from([(Check::PodNetwork, outcome)]));
            assert_eq!((verdict.problems.len(), verdict.notes.len()), (problems, notes), "{verdict:?}");
        }
    }
}
