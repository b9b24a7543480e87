//! The Warning events of a table, and the containment of a panic while one object is translated.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use client::Key;
use serde::Serialize;
use tokio::time::Instant;

use super::ObjectId;
use crate::routes::cluster::GatewayApiKind;

/// The most warnings of one reason about one object.
const MAX_PER_REASON: usize = 8;
/// The most characters of a message, which may quote a user's text.
const MAX_MESSAGE: usize = 1024;
/// How long an object that caused a panic is left out, unless it changes.
const BACK_OFF: Duration = Duration::from_secs(300);

/// An event about an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Warning {
    /// `None` for an Ingress.
    pub kind: Option<GatewayApiKind>,
    pub key: Key,
    pub reason: &'static str,
    pub impact: Impact,
    pub message: String,
}

impl Warning {
    /// Sorts as an [`ObjectId`].
    pub(super) fn object(&self) -> (&Key, Option<GatewayApiKind>) {
        (&self.key, self.kind)
    }
}

/// The position of an object's warnings among those that are sorted by object.
pub(super) fn range_of(sorted: &[Warning], (key, kind): &ObjectId) -> Range<usize> {
    let start = sorted.partition_point(|warning| warning.object() < (key, *kind));
    start..sorted.partition_point(|warning| warning.object() <= (key, *kind))
}

/// What a warning means for the object's requests, from the mildest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Impact {
    /// They are served, and a setting has no effect.
    Notice,
    /// They are served, but perhaps not as the object means.
    Deviation,
    /// Some or all of them do not reach the object's backend.
    Failure,
}

impl Impact {
    /// The impact of most warnings with this reason.
    fn of(reason: &str) -> Self {
        match reason {
            "AnnotationIgnored" | "NotIsolated" | "ParametersIgnored" | "SharedHost" => Self::Notice,
            "CertificateConflict" | "LimitExceeded" | "RestrictionIgnored" | "RuleConflict" => {
                Self::Deviation
            }
            _ => Self::Failure,
        }
    }
}

#[derive(Default)]
pub(super) struct Warnings {
    pub all: Vec<Warning>,
    counts: HashMap<(Option<GatewayApiKind>, Key, &'static str), usize>,
}

impl Warnings {
    pub(super) fn add(
        &mut self,
        kind: Option<GatewayApiKind>,
        key: &Key,
        reason: &'static str,
        message: String,
    ) {
        self.add_with(Impact::of(reason), kind, key, reason, message);
    }

    pub(super) fn add_with(
        &mut self,
        impact: Impact,
        kind: Option<GatewayApiKind>,
        key: &Key,
        reason: &'static str,
        message: String,
    ) {
        if message.ends_with(super::references::PENDING) {
            return;
        }
        let count = self.counts.entry((kind, key.clone(), reason)).or_default();
        *count += 1;
        if *count <= MAX_PER_REASON {
            let message = format!("{message:.MAX_MESSAGE$}");
            self.all.push(Warning { kind, key: key.clone(), reason, impact, message });
        }
    }

    pub(super) fn panicked(&mut self, kind: Option<GatewayApiKind>, key: &Key) {
        let message =
            "windlass-ingress panicked or stalled on this object and does not serve it; see its log";
        self.add(kind, key, "InternalError", message.into());
    }
}

/// The objects whose translation panicked: by kind, key and generation, when to try again.
#[derive(Default)]
pub(super) struct Failures(HashMap<(Option<GatewayApiKind>, Key, i64), Instant>);

impl Failures {
    /// Drops the entries whose back-off has ended.
    pub(super) fn prune(&mut self) {
        self.0.retain(|_, until| *until > Instant::now());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Runs the work for one object. `None` if it panics, or recently panicked or stalled.
    pub(super) fn contain<T>(
        &mut self,
        id: (Option<GatewayApiKind>, Key, i64),
        work: impl FnOnce() -> T,
    ) -> Option<T> {
        if self.0.contains_key(&id) {
            return None;
        }
        // Without the generation, or each edit would stall the ingress again.
        process::contain_object(&(id.0, &id.1), work)
            .inspect_err(|_| _ = self.0.insert(id, Instant::now() + BACK_OFF))
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_object_that_panics_is_left_out_until_it_changes_or_the_back_off_ends() {
        let (mut failures, id) = (Failures::default(), |generation| (None, Key::new("a", "b"), generation));
        assert_eq!(failures.contain(id(1), || panic!("on purpose")), None::<()>);
        assert_eq!([1, 2].map(|generation| failures.contain(id(generation), || 7)), [None, Some(7)]);
        tokio::time::advance(BACK_OFF).await;
        failures.prune();
        assert_eq!(failures.contain(id(1), || 7), Some(7));
    }
}
