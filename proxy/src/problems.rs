//! Objects that this node rejects in whole or in part: their pending events, and the back-off of those that caused a
//! panic or whose rules nftables rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use client::{Key, Object};
use k8s_openapi::api::core::v1::ObjectReference;
use process::Backoff;

use crate::nft::NftError;

/// The delay before an object that caused a panic or a rejected transaction is retried.
const BACK_OFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The kinds that can have a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    Service,
    Node,
    Pod,
    NetworkPolicy,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Service, Self::Node, Self::Pod, Self::NetworkPolicy];

    pub(crate) fn name(self) -> &'static str {
        ["Service", "Node", "Pod", "NetworkPolicy"][self as usize]
    }
}

/// The reason and message of a Warning event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }

    pub(crate) fn limit(message: impl Into<String>) -> Self {
        Self::new("LimitExceeded", message)
    }

    pub(crate) fn panicked() -> Self {
        Self::new(
            "InternalError",
            "windlass-proxy panicked or stalled on this object and left its rules out; see its log",
        )
    }
}

/// The event reason of an object whose rules nftables rejects.
pub(crate) const RULES_REJECTED: &str = "RulesRejected";

/// An object that is left out because nftables rejected its rules.
#[derive(Debug)]
struct Quarantine {
    problem: Problem,
    delay: Duration,
    /// `None` while the object is being retried.
    until: Option<Instant>,
}

/// The problems of the objects of one kind.
pub(crate) type ByObject = BTreeMap<Key, (ObjectReference, BTreeSet<Problem>)>;

/// Adds a problem to those of `object`.
pub(crate) fn record(all: &mut ByObject, object: &impl Object, problem: Problem) {
    all.entry(object.key()).or_insert_with(|| (client::reference(object), BTreeSet::new())).1.insert(problem);
}

/// The current problems of all objects.
#[derive(Debug, Default)]
pub(crate) struct Problems {
    current: [ByObject; Kind::ALL.len()],
    unreported: BTreeSet<(Kind, Key)>,
    /// The last delay, and when it ends.
    back_offs: BTreeMap<(Kind, Key), (Duration, Instant)>,
    quarantined: BTreeMap<(Kind, Key), Quarantine>,
}

impl Problems {
    /// Replaces the problems of one object, which is `None` if it was deleted.
    pub(crate) fn set(
        &mut self,
        kind: Kind,
        key: &Key,
        object: Option<&impl Object>,
        found: BTreeSet<Problem>,
    ) {
        match object.filter(|_| !found.is_empty()) {
            Some(object) => self.insert(kind, key.clone(), (client::reference(object), found)),
            None => self.remove(kind, key),
        }
    }

    /// Replaces the problems of all objects of a kind.
    pub(crate) fn replace(&mut self, kind: Kind, found: ByObject) {
        let known = self.current[kind as usize].keys();
        for key in known.filter(|key| !found.contains_key(key)).cloned().collect::<Vec<_>>() {
            self.remove(kind, &key);
        }
        found.into_iter().for_each(|(key, entry)| self.insert(kind, key, entry));
    }

    /// Runs the work for one object. `None` if it panics, and during the back-off after a panic or a stall.
    pub(crate) fn contain<T>(&mut self, kind: Kind, key: &Key, work: impl FnOnce() -> T) -> Option<T> {
        let id = (kind, key.clone());
        let last = self.back_offs.get(&id).copied();
        if last.is_some_and(|(_, until)| Instant::now() < until) {
            return None;
        }
        let result = process::contain_object(&id, work).ok();
        if result.is_some() {
            self.back_offs.remove(&id);
        } else {
            let delay = BACK_OFF.next_or_initial(last.map(|(delay, _)| delay));
            self.back_offs.insert(id, (delay, Instant::now() + delay));
        }
        result
    }

    /// The objects whose back-off has ended.
    pub(crate) fn due(&self, now: Instant) -> impl Iterator<Item = &(Kind, Key)> {
        self.back_offs.iter().filter(move |(_, (_, until))| *until <= now).map(|(id, _)| id)
    }

    /// Leaves an object out until its back-off ends.
    pub(crate) fn quarantine(&mut self, kind: Kind, key: Key, error: &NftError) {
        let id = (kind, key);
        let delay = BACK_OFF.next_or_initial(self.quarantined.get(&id).map(|last| last.delay));
        let effect = if kind == Kind::Service {
            "the Service is not served"
        } else {
            "the policy isolates its pods and allows nothing"
        };
        // Further lines quote the whole command.
        let error = error.to_string();
        let cause = error.lines().next().unwrap_or_default();
        let problem = Problem::new(RULES_REJECTED, format!("{effect} on this node: {cause:.256}"));
        self.quarantined.insert(id, Quarantine { problem, delay, until: Some(Instant::now() + delay) });
    }

    /// Why the object is in quarantine, if it is.
    pub(crate) fn quarantine_cause(&self, kind: Kind, key: &Key) -> Option<Problem> {
        let entry = self.quarantined.get(&(kind, key.clone()))?;
        entry.until.map(|_| entry.problem.clone())
    }

    /// Lifts the quarantines that have expired, and returns their objects to be retried.
    pub(crate) fn release_expired(&mut self, now: Instant) -> Vec<(Kind, Key)> {
        let entries = self.quarantined.iter_mut();
        entries
            .filter_map(|(id, entry)| entry.until.take_if(|until| *until <= now).map(|_| id.clone()))
            .collect()
    }

    /// Resets the back-off of released objects, after a sync that included them has succeeded.
    pub(crate) fn forget_released(&mut self) {
        self.quarantined.retain(|_, entry| entry.until.is_some());
    }

    /// Takes the events that have not been reported yet.
    pub(crate) fn take_events(&mut self) -> Vec<(Kind, ObjectReference, Problem)> {
        let mut events = Vec::new();
        for (kind, key) in std::mem::take(&mut self.unreported) {
            if let Some((object, problems)) = self.current[kind as usize].get(&key) {
                events.extend(problems.iter().map(|problem| (kind, object.clone(), problem.clone())));
            }
        }
        events
    }

    /// Queues the events of all current problems again.
    pub(crate) fn repeat(&mut self) {
        for kind in Kind::ALL {
            self.unreported.extend(self.current[kind as usize].keys().map(|key| (kind, key.clone())));
        }
    }

    /// How many objects of a kind have a problem.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.current[kind as usize].len()
    }

    fn insert(&mut self, kind: Kind, key: Key, entry: (ObjectReference, BTreeSet<Problem>)) {
        let known = &mut self.current[kind as usize];
        if known.get(&key).is_none_or(|(object, problems)| object.uid != entry.0.uid || *problems != entry.1)
        {
            self.unreported.insert((kind, key.clone()));
        }
        known.insert(key, entry);
    }

    fn remove(&mut self, kind: Kind, key: &Key) {
        if self.current[kind as usize].remove(key).is_some() {
            self.back_offs.remove(&(kind, key.clone()));
            self.unreported.remove(&(kind, key.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;

    use super::*;

    #[test]
    fn a_panic_backs_off_one_object_and_is_reported_once() {
        let (mut problems, bad, good) = (Problems::default(), Key::new("a", "bad"), Key::new("a", "good"));
        assert_eq!(problems.contain(Kind::Service, &bad, || panic!("on purpose")), None::<()>);
        assert_eq!(problems.contain(Kind::Service, &good, || 1), Some(1));
        let later = Instant::now() + BACK_OFF.max;
        problems.back_offs.values_mut().for_each(|(_, until)| *until = later);
        assert_eq!(problems.contain(Kind::Service, &bad, || 1), None);
        assert_eq!(problems.due(later).collect::<Vec<_>>(), [&(Kind::Service, bad.clone())]);
        for events in [1, 0] {
            problems.set(Kind::Service, &bad, Some(&Service::default()), [Problem::panicked()].into());
            assert_eq!(problems.take_events().len(), events);
        }
        problems.set(Kind::Service, &bad, None::<&Service>, BTreeSet::new());
        assert_eq!((problems.count(Kind::Service), problems.due(later).count()), (0, 0));
    }
}
