//! Decides from a series of probes whether a service is healthy.

use std::time::Duration;

/// A service that has restarted so often since it was installed is not waited for any longer.
const MAX_RESTARTS: u32 = 2;

/// Passes a service once it has been healthy, in one process, for some time.
#[derive(Debug)]
pub(super) struct HealthGate {
    steady: Duration,
    first_restarts: u32,
    /// Since when it is healthy, and its restart count then.
    healthy: Option<(Duration, u32)>,
}

/// What a [`HealthGate`] concludes from the observations so far.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GateResult {
    Wait,
    Pass,
    Crashing,
}

impl HealthGate {
    /// Creates the gate for a service whose supervisor counts `restarts` now.
    pub(super) fn new(steady: Duration, restarts: u32) -> Self {
        Self { steady, first_restarts: restarts, healthy: None }
    }

    /// Takes an observation, made `now` after any fixed moment.
    pub(super) fn observe(&mut self, now: Duration, restarts: u32, is_healthy: bool) -> GateResult {
        if restarts >= self.first_restarts + MAX_RESTARTS {
            return GateResult::Crashing;
        }
        let unbroken = self.healthy.filter(|(_, then)| *then == restarts);
        self.healthy = is_healthy.then(|| unbroken.unwrap_or((now, restarts)));
        match self.healthy {
            Some((since, _)) if now >= since + self.steady => GateResult::Pass,
            _ => GateResult::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::GateResult::{Crashing, Pass, Wait};
    use super::*;

    #[test]
    fn only_unbroken_health_passes() {
        // One observation a second: the restart count, and whether it was healthy.
        for (observations, expected) in [
            ([(5, false), (5, true), (5, true), (5, true)], Pass),
            ([(5, true), (5, false), (5, true), (5, true)], Wait),
            ([(5, true), (5, true), (6, true), (6, true)], Wait),
            ([(5, true), (6, true), (6, true), (6, true)], Pass),
            ([(5, true), (6, true), (6, true), (7, true)], Crashing),
        ] {
            let mut gate = HealthGate::new(Duration::from_secs(2), 5);
            let observe = |(second, (restarts, ok))| gate.observe(Duration::from_secs(second), restarts, ok);
            let verdicts: Vec<_> = (0..).zip(observations).map(observe).collect();
            assert_eq!(verdicts, [Wait, Wait, Wait, expected], "{observations:?}");
        }
    }
}
