//! The workers without which a run goes on, so that no single worker stops the work on other hosts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use anyhow::{Context, Result, ensure};
use process::terminal::escape_line;
use wladm_host::cluster_file::{ClusterFile, HostSpec};
use wladm_host::health::Failure;
use wladm_host::terminal::excerpt;

use crate::model::observed::{HostState, Observed};
use crate::model::{Difference, Repair, compare, spec};

const REASON: &str = "WorkerFailed";
const REMEDY: &str = "fix that and run `wladm apply` again, or leave the host out of the file";
const MAX_CAUSE_BYTES: usize = 8 << 10;

/// The workers that have failed in this run. None of them is contacted again.
#[derive(Default)]
pub(super) struct Skipped(Mutex<State>);

#[derive(Default)]
struct State {
    failures: BTreeMap<String, Failure>,
    has_failed_step: bool,
}

impl Skipped {
    pub(super) fn count(&self) -> usize {
        self.state().failures.len()
    }

    /// What stands for the inspection of `host`, if it is skipped.
    pub(super) fn state_of(&self, host: &HostSpec) -> Option<HostState> {
        self.state().failures.get(&host.name).cloned().map(HostState::Skipped)
    }

    /// Skips a worker for the error in `result`, and returns `None`. The error of any other host is returned.
    pub(super) fn absorb<T>(
        &self,
        host: &HostSpec,
        observed: &Observed,
        result: Result<T>,
    ) -> Result<Option<T>> {
        let error = match result {
            Err(error) if is_worker(host, observed) => format!("{error:#}"),
            other => return other.map(Some).with_context(|| host.name.clone()),
        };

        // At once too, since the run may end with another error.
        eprintln!("Warning: going on without {}: {}", host.name, excerpt(&error));
        let failure = Failure::new(REASON, skipping(&host.name, &error), REMEDY);
        self.state().failures.insert(host.name.clone(), failure);
        Ok(None)
    }

    /// As [`Self::absorb`], but only once in a run: a change that fails on two workers may fail on all.
    pub(super) fn absorb_step<T>(
        &self,
        host: &HostSpec,
        observed: &Observed,
        result: Result<T>,
    ) -> Result<Option<T>> {
        if let Err(error) = &result
            && is_worker(host, observed)
        {
            let is_first = !std::mem::replace(&mut self.state().has_failed_step, true);
            ensure!(
                is_first,
                "{name}: {}\nAnother worker has failed too, so the run ends. To go on without {name}, leave it out of \
                 the file.",
                abridged(&format!("{error:#}")),
                name = host.name
            );
        }
        self.absorb(host, observed, result)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}

/// Skips each worker whose state contradicts the file or the cluster, which would otherwise reject the whole file.
pub(super) fn skip_conflicts(file: &ClusterFile, observed: &mut Observed) {
    if observed.cluster.is_none() {
        return;
    }

    let mut conflicts = compare(Some(file), observed);
    conflicts.retain(|difference| difference.repair == Repair::Reject);
    // Then it is likelier that the file leads to the wrong control plane.
    if conflicts.iter().filter(|conflict| conflict.failure.reason == spec::OTHER_CLUSTER).count() > 1 {
        return;
    }

    for conflict in conflicts {
        let host = conflict.host.and_then(|name| file.host(&name));
        let Some(host) = host.filter(|host| is_worker(host, observed)) else { continue };
        let failure = Failure { cause: skipping(&host.name, &conflict.failure.cause), ..conflict.failure };
        observed.hosts.insert(host.name.clone(), HostState::Skipped(failure));
    }
}

/// An item of the run's error. A worker's error keeps its lines, indented so that none passes for another item.
pub(super) fn describe(difference: &Difference) -> String {
    let Failure { reason, cause, .. } = &difference.failure;
    if difference.repair != Repair::Skip || reason != REASON {
        return difference.to_string();
    }

    let lines = Vec::from_iter(cause.lines().map(escape_line));
    format!("{}\n  To go on, {REMEDY}.", lines.join("\n  "))
}

/// Whether neither the file nor the cluster gives `host` a store member.
pub(super) fn is_worker(host: &HostSpec, observed: &Observed) -> bool {
    let leads = observed.cluster.as_ref().is_some_and(|view| view.observer == host.name);
    !(host.has_store() || observed.has_store(&host.name) || leads)
}

fn skipping(name: &str, cause: &str) -> String {
    format!("{name} is skipped: {}", abridged(cause))
}

fn abridged(cause: &str) -> &str {
    &cause[..cause.floor_char_boundary(MAX_CAUSE_BYTES)]
}
