//! What the threads of a run share: the clock, the faults so far, the outcomes of requests, and the failures.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use k8s_openapi::jiff::Timestamp;
use windlass_tests::soak::requests::{Destination, may_fail};
use windlass_tests::soak::schedule::Fault;

/// Later failures are only in the log.
const MAX_LISTED_FAILURES: usize = 50;

pub(crate) struct Run {
    started: Instant,
    log: File,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    faults: Vec<(Range<Duration>, Fault)>,
    requests: BTreeMap<Destination, Outcomes>,
    failures: Vec<String>,
}

#[derive(Default)]
struct Outcomes {
    succeeded: u64,
    failed: u64,
    /// When the last successful request started.
    last_success: Duration,
    /// When the last failed request ended.
    last_failure: Duration,
    longest_pause: Duration,
}

impl Run {
    pub(crate) fn start(log: &Path) -> Result<Self> {
        Ok(Self { started: Instant::now(), log: File::create(log)?, state: Mutex::default() })
    }

    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn stop(&self) {
        self.state().is_stopped = true;
    }

    /// Sleeps, and returns whether the run goes on.
    pub(crate) fn pause(&self, length: Duration) -> bool {
        let end = self.now() + length;
        while !self.state().is_stopped {
            let Some(left) = end.checked_sub(self.now()) else { return true };
            std::thread::sleep(left.min(Duration::from_secs(1)));
        }
        false
    }

    /// Writes a line to the log, with the time that the daemons' logs have.
    pub(crate) fn log(&self, message: impl Display) {
        let time = Timestamp::try_from(SystemTime::now()).unwrap_or_default();
        let line = format!("{time:.3} {:>5} s  {message}\n", self.now().as_secs());
        if let Err(error) = (&self.log).write_all(line.as_bytes()) {
            eprint!("cannot write the log ({error}): {line}");
        }
    }

    pub(crate) fn print(&self, message: impl Display) {
        println!("{:>5} s  {message}", self.now().as_secs());
        self.log(message);
    }

    /// Records a failure. The run goes on.
    pub(crate) fn fail(&self, message: impl Display) {
        self.print(format!("FAILED: {message:#}"));
        let failures = &mut self.state().failures;
        if failures.len() < MAX_LISTED_FAILURES {
            failures.push(format!("at {} s: {message:#}", self.now().as_secs()));
        }
    }

    pub(crate) fn failures(&self) -> Vec<String> {
        self.state().failures.clone()
    }

    /// Lets the requests that `fault` affects fail until `work` has succeeded.
    pub(crate) fn during(&self, fault: Fault, work: impl FnOnce() -> Result<()>) -> Result<()> {
        self.state().faults.push((self.now()..Duration::MAX, fault));
        work()?;
        self.state().faults.last_mut().expect("it was pushed").0.end = self.now();
        Ok(())
    }

    /// Sends a request once. An error that no fault explains fails the run.
    pub(crate) fn request<T>(&self, to: Destination, send: impl FnOnce() -> Result<T>) -> Option<T> {
        let (start, result, end) = (self.now(), send(), self.now());
        let mut state = self.state();
        let is_explained = may_fail(to, &(start..end), &state.faults);
        let outcomes = state.requests.entry(to).or_default();
        if let Err(error) = &result {
            outcomes.failed += 1;
            outcomes.last_failure = end;
            drop(state);
            let message = format!("request to {to:?}, after {:.1?}: {error:#}", end - start);
            if is_explained { self.log(message) } else { self.fail(message) }
        } else {
            outcomes.succeeded += 1;
            outcomes.longest_pause = outcomes.longest_pause.max(end.saturating_sub(outcomes.last_success));
            outcomes.last_success = outcomes.last_success.max(start);
        }
        result.ok()
    }

    /// Fails unless the requests to each destination, but for the API server of `lost`, have succeeded for `length`
    /// without a failure, counted from `since` at the earliest.
    pub(crate) fn ensure_served(
        &self,
        since: Duration,
        length: Duration,
        lost: Option<&'static str>,
    ) -> Result<()> {
        for (to, outcomes) in &self.state().requests {
            let is_served = outcomes.last_success >= since.max(outcomes.last_failure) + length;
            ensure!(is_served || lost.map(Destination::Api) == Some(*to), "requests to {to:?} fail");
        }
        Ok(())
    }

    pub(crate) fn print_requests(&self) {
        for (to, Outcomes { succeeded, failed, longest_pause, .. }) in &self.state().requests {
            self.print(format!(
                "{to:?}: {succeeded} requests succeeded, {failed} failed; longest pause {longest_pause:.1?}"
            ));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics with the lock")
    }
}
