//! Coalesces intermediate statuses while many owners change at once. Each is also a write of a Deployment's status.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::apps::v1::ReplicaSetStatus;
use tokio::time::Instant;

/// Intermediate statuses of all owners that are written without delay in one [`PERIOD`].
const MAX_IMMEDIATE: usize = 50;
/// Also the longest delay of a status.
const PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Pacer {
    period_ends: Option<Instant>,
    immediate: usize,
    /// When each deferred status is due, by its owner's UID.
    deferred: HashMap<String, Instant>,
}

impl Pacer {
    /// How long an owner's intermediate status is to wait; `None` to write it now.
    pub(super) fn defer(&mut self, uid: &str, now: Instant) -> Option<Duration> {
        if self.period_ends.is_none_or(|end| now >= end) {
            (self.period_ends, self.immediate) = (Some(now + PERIOD), 0);
            // Those of deleted owners; a long work queue only makes the others late.
            self.deferred.retain(|_, due| now < *due + PERIOD * 60);
        }
        if self.immediate < MAX_IMMEDIATE {
            self.immediate += 1;
            return None;
        }
        let due = *self.deferred.entry(uid.to_owned()).or_insert(now + PERIOD);
        (due > now).then(|| due - now)
    }

    /// Notes that an owner's stored status is current.
    pub(super) fn forget(&mut self, uid: &str) {
        self.deferred.remove(uid);
    }
}

/// Whether a status only reports counts on the way to `replicas` available pods, so that another will follow.
pub(super) fn is_intermediate(old: &ReplicaSetStatus, new: &ReplicaSetStatus, replicas: i32) -> bool {
    let is_serving = |status: &ReplicaSetStatus| status.available_replicas.unwrap_or(0) > 0;
    let is_complete = |status: &ReplicaSetStatus| {
        status.replicas == replicas && status.available_replicas.unwrap_or(0) == replicas
    };
    let still_terminates = is_complete(old) && new.terminating_replicas.unwrap_or(0) > 0;
    (old.observed_generation, &old.conditions) == (new.observed_generation, &new.conditions)
        && (is_serving(new) || !is_serving(old))
        && (!is_complete(new) || still_terminates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_burst_is_deferred_and_only_for_one_period() {
        let (mut pacer, start, second) = (Pacer::default(), Instant::now(), Duration::from_secs(1));
        assert!((0..MAX_IMMEDIATE).all(|_| pacer.defer("other", start).is_none()));
        assert_eq!(pacer.defer("a", start), Some(PERIOD));
        assert_eq!(pacer.defer("a", start + second), Some(PERIOD - second));
        assert!((0..MAX_IMMEDIATE).all(|_| pacer.defer("other", start + PERIOD).is_none()));
        assert_eq!(pacer.defer("a", start + PERIOD), None);
        pacer.forget("a");
        assert_eq!(pacer.defer("a", start + PERIOD), Some(PERIOD));
    }

    #[test]
    fn a_new_generation_completion_and_an_outage_are_never_intermediate() {
        let status = |(generation, available, terminating)| ReplicaSetStatus {
            replicas: 3,
            observed_generation: Some(generation),
            available_replicas: Some(available),
            terminating_replicas: Some(terminating),
            ..Default::default()
        };
        for (old, new, expected) in [
            ((1, 0, 0), (1, 2, 0), true),
            ((1, 3, 0), (1, 2, 1), true),
            ((1, 3, 2), (1, 3, 1), true),
            ((1, 1, 0), (2, 2, 0), false),
            ((1, 2, 1), (1, 3, 1), false),
            ((1, 3, 1), (1, 3, 0), false),
            ((1, 1, 0), (1, 0, 0), false),
        ] {
            assert_eq!(is_intermediate(&status(old), &status(new), 3), expected, "{old:?} to {new:?}");
        }
    }
}
