//! Whether the node can start pods, by the sandboxes of its pods and of trials. Upstream has no counterpart.
//!
//! A pod may fail through its own fault, so its failure is a reason for a trial. An idle node runs none unasked.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::spec::budget::truncated;

/// How long attempts must keep failing for the Node's condition. A restart of the runtime is over sooner.
const MIN_DURATION: Duration = Duration::from_secs(60);
/// When the failures of pods count as past. Above the timeout of one `RunPodSandbox`.
const EXPIRY: Duration = Duration::from_secs(300);
/// How long a sandbox that was created spares a request its trial.
const FRESH: Duration = Duration::from_secs(10);
/// The least time between two trials, whoever asks.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_FAILING: Duration = Duration::from_secs(30);
/// The time between the trials that a broken pod causes.
const INTERVAL_WHILE_PASSING: Duration = Duration::from_secs(300);
/// How long a request waits for a sandbox.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
const MAX_MESSAGE_BYTES: usize = 1 << 10;

/// The body of `/healthz/sandbox`, which wladm reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "result", content = "message")]
pub(crate) enum Verdict {
    /// Says what was observed.
    Passed(String),
    /// Says why no sandbox was tried.
    Skipped(String),
    /// The last error of pods that keep failing, perhaps through their own fault or since the pod network is full.
    Inconclusive(String),
    Failed(String),
}

/// What is known of the node's sandboxes. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct SandboxHealth(Arc<watch::Sender<State>>);

#[derive(Debug, Default)]
struct State {
    /// When a pod last got a sandbox on the pod network.
    created: Option<Instant>,
    /// When the first pod failed since then, or since the last trial.
    suspected: Option<Instant>,
    is_requested: bool,
    trial: Option<Trial>,
    /// The failures of plain pods. They decide where no trial may run.
    streak: Option<Streak>,
    /// The failures of all pods.
    wider_streak: Option<Streak>,
    /// The most pods that were seen on another's pod network, whose size is unknown.
    most_addresses: usize,
    may_be_full: bool,
}

#[derive(Debug)]
struct Trial {
    verdict: Verdict,
    ended: Instant,
    /// When the first of the trials ended that have all failed since.
    failing_since: Option<Instant>,
}

/// Failures of pods since the last sandbox was created.
#[derive(Debug)]
struct Streak {
    first_uid: String,
    /// A network plugin may reject one pod for what it reads from the API.
    has_other_pod: bool,
    since: Instant,
    last: Instant,
    error: String,
}

impl SandboxHealth {
    /// Records that a pod has got a sandbox on the pod network.
    pub(crate) fn created(&self) {
        self.0.send_modify(|state| {
            state.created = Some(Instant::now());
            state.suspected = None;
            state.streak = None;
            state.wider_streak = None;
        });
    }

    /// Records that a pod has not got as far as a sandbox.
    pub(crate) fn suspect(&self) {
        self.0.send_modify(|state| _ = state.suspected.get_or_insert_with(Instant::now));
    }

    /// Records the failure of a sandbox that asked for nothing of its own.
    pub(crate) fn plain_pod_failed(&self, uid: &str, error: &str) {
        self.pod_failed(uid, error);
        self.0.send_modify(|state| state.streak = Some(Streak::extend(state.streak.take(), uid, error)));
    }

    /// Records the failure of a sandbox, which its pod may have caused.
    pub(crate) fn pod_failed(&self, uid: &str, error: &str) {
        self.0.send_modify(|state| {
            state.wider_streak = Some(Streak::extend(state.wider_streak.take(), uid, error))
        });
    }

    /// Records how many pods have an address from another's network plugin. It is not full with none, or with fewer
    /// than before.
    pub(crate) fn record_addresses(&self, in_use: usize) {
        self.0.send_modify(|state| {
            state.may_be_full = in_use > 0 && in_use >= state.most_addresses;
            state.most_addresses = state.most_addresses.max(in_use);
        });
    }

    /// Waits until a trial should run.
    pub(crate) async fn trial_due(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let due = changes.borrow_and_update().next_trial();
            tokio::select! {
                biased;
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => return,
                _ = changes.changed() => {}
            }
        }
    }

    pub(crate) fn record_trial(&self, verdict: Verdict) {
        let ended = Instant::now();
        self.0.send_modify(|state| {
            let earlier = state.trial.as_ref().and_then(|trial| trial.failing_since);
            let (verdict, failing_since) = match verdict {
                Verdict::Failed(error) => {
                    (Verdict::Failed(truncated(error, MAX_MESSAGE_BYTES)), earlier.or(Some(ended)))
                }
                other => (other, None),
            };

            state.streak.take_if(|_| matches!(verdict, Verdict::Passed(_)));
            state.trial = Some(Trial { verdict, ended, failing_since });
            state.suspected = None;
            state.is_requested = false;
        });
    }

    /// Returns what was just observed, and otherwise waits for a trial.
    pub(crate) async fn check(&self) -> Verdict {
        let asked = Instant::now();
        if let Some(verdict) = self.0.borrow().verdict(asked) {
            return verdict;
        }

        self.0.send_modify(|state| state.is_requested = true);
        let mut changes = self.0.subscribe();
        _ = timeout(REQUEST_TIMEOUT, changes.wait_for(|state| state.verdict(asked).is_some())).await;

        let late = || format!("no sandbox was created and removed within {} s", REQUEST_TIMEOUT.as_secs());
        self.0.borrow().verdict(asked).unwrap_or_else(|| Verdict::Failed(late()))
    }

    /// The last error, if trials or several plain pods have kept failing.
    pub(crate) fn persistent_error(&self) -> Option<String> {
        let state = self.0.borrow();
        match &state.trial {
            Some(Trial { verdict: Verdict::Failed(error), ended, failing_since: Some(since) })
                if *ended - *since >= MIN_DURATION =>
            {
                Some(error.clone())
            }
            _ => state.error_of_pods(),
        }
    }
}

impl State {
    fn next_trial(&self) -> Option<Instant> {
        let after_last = |interval| self.trial.as_ref().map(|trial| trial.ended + interval);

        if self.is_requested {
            Some(after_last(MIN_INTERVAL).unwrap_or_else(Instant::now))
        } else if self.is_trial_failing() {
            after_last(INTERVAL_WHILE_FAILING)
        } else {
            // A pod often waits a moment for a volume, and then starts.
            let interval =
                if self.streak.is_some() { INTERVAL_WHILE_FAILING } else { INTERVAL_WHILE_PASSING };
            Some(self.suspected? + FRESH).max(after_last(interval))
        }
    }

    /// The verdict for a request that came at `asked`, or `None` if all that is known is stale.
    fn verdict(&self, asked: Instant) -> Option<Verdict> {
        let is_fresh = |time: Instant| self.suspected.is_none() && time + FRESH > asked;

        // Pods that start do not show that a sandbox can be removed, so only a trial ends a trial's failure.
        if !self.is_trial_failing() && self.created.is_some_and(is_fresh) {
            return Some(Verdict::Passed("a pod has just got its sandbox".to_owned()));
        }

        let trial = self.trial.as_ref()?;
        let has_just_passed = matches!(trial.verdict, Verdict::Passed(_)) && is_fresh(trial.ended);
        (has_just_passed || trial.ended >= asked).then(|| match trial.verdict {
            Verdict::Skipped(_) => self.verdict_of_pods().unwrap_or_else(|| trial.verdict.clone()),
            _ => trial.verdict.clone(),
        })
    }

    fn verdict_of_pods(&self) -> Option<Verdict> {
        let inconclusive = || self.wider_streak.as_ref()?.lasting_error().map(Verdict::Inconclusive);
        self.error_of_pods().map(Verdict::Failed).or_else(inconclusive)
    }

    fn is_trial_failing(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.failing_since.is_some())
    }

    fn error_of_pods(&self) -> Option<String> {
        self.streak.as_ref().filter(|_| !self.may_be_full)?.lasting_error()
    }
}

impl Streak {
    fn extend(streak: Option<Self>, uid: &str, error: &str) -> Self {
        let now = Instant::now();
        let error = truncated(error.to_owned(), MAX_MESSAGE_BYTES);

        match streak.filter(|streak| now - streak.last <= EXPIRY) {
            Some(streak) => {
                let has_other_pod = streak.has_other_pod || streak.first_uid != uid;
                Self { has_other_pod, last: now, error, ..streak }
            }
            None => Self { first_uid: uid.to_owned(), has_other_pod: false, since: now, last: now, error },
        }
    }

    fn lasting_error(&self) -> Option<String> {
        let is_lasting = self.last.elapsed() <= EXPIRY && self.last - self.since >= MIN_DURATION;
        (is_lasting && self.has_other_pod).then(|| self.error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_lasting_failures_of_several_plain_pods_are_reported() {
        // A letter is a failure of that pod, `+` is a pod's sandbox, `!` a trial that passes, and `.` is 40 seconds.
        for (history, is_reported) in [
            ("a.b.a", true),
            ("ab.ab", false),
            ("a.a.a", false),
            ("a.b+.ab", false),
            ("a.b.a+", false),
            ("a.b.a!", false),
            ("a.b.a.......", true),
            ("a.b.a........", false),
            ("a........b", false),
        ] {
            let health = SandboxHealth::default();
            for step in history.chars() {
                match step {
                    '.' => tokio::time::advance(Duration::from_secs(40)).await,
                    '+' => health.created(),
                    '!' => health.record_trial(Verdict::Passed(String::new())),
                    uid => health.plain_pod_failed(&uid.to_string(), "no shim"),
                }
            }
            assert_eq!(health.persistent_error().as_deref(), is_reported.then_some("no shim"), "{history}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_trial_that_hangs_fails_the_request() {
        let verdict = SandboxHealth::default().check().await;
        assert!(matches!(verdict, Verdict::Failed(error) if error.contains("within 25 s")));
    }
}
