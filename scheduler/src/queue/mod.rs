//! The scheduling queue, as upstream's `PriorityQueue` with activeQ, backoffQ and unschedulablePods. It is a state
//! machine; the caller passes the time.

mod active;
mod unschedulable;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client::Key;
use process::Backoff;
use tokio::time::Instant;

use self::unschedulable::{EquivalenceClass, UnschedulablePods};
use crate::framework::{ClusterEvent, EventContext, QueueingHints};
use crate::node::PodInfo;
use crate::profile::Settings;

/// An unschedulable pod is retried after this time even without an event.
const MAX_UNSCHEDULABLE_DURATION: Duration = Duration::from_secs(5 * 60);

/// The order of activeQ: by priority, then by arrival.
type SortKey = (Reverse<i32>, u64);

#[derive(Debug)]
struct QueuedPodInfo {
    info: Arc<PodInfo>,
    order: u64,
    failures: u32,
    first_attempt: Option<Instant>,
    state: State,
    /// Set from the pod's rejection until an event requeues it.
    class: Option<Arc<EquivalenceClass>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// In activeQ.
    Active,
    /// In backoffQ.
    BackingOff { until: Instant },
    /// In unschedulablePods, until an event requeues it; it then still waits out its back-off.
    Unschedulable { since: Instant, not_before: Instant },
    /// Being scheduled or bound. Events that arrive meanwhile decide where it goes if the attempt fails.
    InFlight(OnFailure),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OnFailure {
    WaitForEvent,
    BackOff,
    Retry,
}

/// The queue. Its bound is the number of pods without a node.
#[derive(Debug)]
pub(crate) struct Queue {
    queued: HashMap<Key, Box<QueuedPodInfo>>,
    active: active::ActiveQueue,
    /// When each pod of backoffQ and unschedulablePods becomes active.
    timers: BTreeSet<(Instant, Key)>,
    /// How many of the timers belong to unschedulable pods.
    unschedulable_count: usize,
    unschedulable: UnschedulablePods,
    arrivals: u64,
    has_changed: bool,
    backoff: Backoff,
}

impl Queue {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            queued: HashMap::new(),
            active: active::ActiveQueue::default(),
            timers: BTreeSet::new(),
            unschedulable_count: 0,
            unschedulable: UnschedulablePods::default(),
            arrivals: 0,
            has_changed: false,
            backoff: Backoff::new(settings.initial_backoff, settings.max_backoff),
        }
    }

    /// The latest state of a pod that waits or is being bound.
    pub(crate) fn get(&self, key: &Key) -> Option<&Arc<PodInfo>> {
        Some(&self.queued.get(key)?.info)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.queued.keys()
    }

    /// Adds a pod, or updates a queued one and makes it active.
    pub(crate) fn set(&mut self, info: Arc<PodInfo>) {
        if self.get(&info.key).is_some_and(|known| known.uid == info.uid) {
            self.refresh(info.clone());
            return self.transition(&info.key, |state| match state {
                State::InFlight(on_failure) => State::InFlight(on_failure.max(OnFailure::BackOff)),
                _ => State::Active,
            });
        }
        // A recreated pod starts afresh.
        self.remove(&info.key);
        self.arrivals += 1;
        let queued = QueuedPodInfo {
            info,
            order: self.arrivals,
            failures: 0,
            first_attempt: None,
            state: State::Active,
            class: None,
        };
        self.index(&queued);
        self.queued.insert(queued.info.key.clone(), Box::new(queued));
    }

    /// Updates a queued pod's status without retrying it.
    pub(crate) fn refresh(&mut self, info: Arc<PodInfo>) {
        self.change(&info.key.clone(), |queued| queued.info = info);
    }

    /// Removes a pod that is bound or deleted.
    pub(crate) fn remove(&mut self, key: &Key) {
        let Some(queued) = self.queued.remove(key) else { return };
        self.unindex(&queued);
        if let Some(class) = &queued.class {
            self.unschedulable.remove(key, class);
        }
    }

    /// Pops the next active pod. The error is the time until one becomes active, if any will.
    pub(crate) fn take(&mut self, now: Instant) -> Result<Arc<PodInfo>, Option<Duration>> {
        while let Some((_, key)) = self.timers.first().filter(|(when, _)| *when <= now).cloned() {
            self.activate(&key);
        }
        self.has_changed = false;
        let Some(pod) = self.active.pop(now) else {
            return Err(self.timers.first().map(|(when, _)| *when - now));
        };
        let queued = self.queued.get_mut(&pod.key).expect("what is ready is waiting");
        queued.state = State::InFlight(OnFailure::WaitForEvent);
        queued.first_attempt.get_or_insert(now);
        // Behind pods of its priority, or pods that never fit could starve newer ones.
        self.arrivals += 1;
        queued.order = self.arrivals;
        Ok(pod)
    }

    /// Records that the attempt for a pod, which began at `started_at`, has ended.
    pub(crate) fn charge(&mut self, pod: &Key, started_at: Instant, now: Instant) {
        self.active.charge(&pod.namespace, now - started_at, now);
    }

    /// Pops a specific pod, unless it is in flight already.
    pub(crate) fn take_pod(&mut self, key: &Key, now: Instant) -> Option<Arc<PodInfo>> {
        self.queued.get(key).filter(|queued| !matches!(queued.state, State::InFlight(_)))?;
        self.transition(key, |_| State::InFlight(OnFailure::WaitForEvent));
        let queued = self.queued.get_mut(key)?;
        queued.first_attempt.get_or_insert(now);
        Some(queued.info.clone())
    }

    /// Returns an in-flight pod to activeQ, in its old position.
    pub(crate) fn put_back(&mut self, pod: &PodInfo) {
        if self.is_in_flight(pod) {
            self.transition(&pod.key, |_| State::Active);
        }
    }

    /// Whether a pod was queued or requeued since the last call of this or of `take`.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Whether a pod that was taken still waits for its decision.
    pub(crate) fn is_in_flight(&self, pod: &PodInfo) -> bool {
        let queued = self.queued.get(&pod.key);
        queued.is_some_and(|queued| matches!(queued.state, State::InFlight(_)) && queued.info.uid == pod.uid)
    }

    /// Registers the events that an in-flight pod waits for. Called with the decision, so that no event is missed
    /// while the failure is reported.
    pub(crate) fn register_hints(&mut self, pod: &Arc<PodInfo>, queueing_hints: QueueingHints) {
        let queued = self.queued.get_mut(&pod.key).filter(|queued| queued.info.uid == pod.uid);
        if let Some(queued) = queued.filter(|queued| queued.state == State::InFlight(OnFailure::WaitForEvent))
        {
            queued.class.get_or_insert_with(|| self.unschedulable.add(pod, queueing_hints));
        }
    }

    /// Upstream's `AddUnschedulableIfNotPresent`. The pod goes to unschedulablePods if it still waits for an event,
    /// else to backoffQ.
    pub(crate) fn add_unschedulable(&mut self, pod: &PodInfo, now: Instant) {
        if !self.is_in_flight(pod) {
            return;
        }
        let backoff = self.backoff;
        self.change(&pod.key, |queued| {
            let until = now + backoff.delay(queued.failures + 1);
            queued.failures += 1;
            queued.state = match queued.state {
                State::InFlight(OnFailure::Retry) => State::Active,
                _ if queued.class.is_some() => State::Unschedulable { since: now, not_before: until },
                _ => State::BackingOff { until },
            };
        });
    }

    /// Upstream's `MoveAllToActiveOrBackoffQueue`: requeues the unschedulable pods that the event `helps`.
    pub(crate) fn requeue(
        &mut self,
        context: &EventContext<'_>,
        helps: &dyn Fn(&PodInfo, &QueueingHints) -> bool,
    ) {
        for key in self.unschedulable.pods_to_requeue(context, helps) {
            self.requeue_pod(&key);
        }
    }

    /// Requeues the unschedulable pods that a change `concerns`, such as one of a claim that they use.
    pub(crate) fn requeue_if(&mut self, concerns: impl Fn(&PodInfo) -> bool) {
        let waiting = self.queued.values().filter(|queued| queued.class.is_some() && concerns(&queued.info));
        for key in Vec::from_iter(waiting.map(|queued| queued.info.key.clone())) {
            self.requeue_pod(&key);
        }
    }

    /// Whether some unschedulable pod waits for this event, which is about no node.
    pub(crate) fn awaits(&self, event: ClusterEvent) -> bool {
        self.unschedulable.awaits(event)
    }

    /// Moves an unschedulable pod to backoffQ.
    pub(crate) fn requeue_pod(&mut self, key: &Key) {
        self.transition(key, |state| match state {
            State::Unschedulable { not_before, .. } => State::BackingOff { until: not_before },
            other => other,
        });
    }

    /// Moves a pod to activeQ, skipping its back-off.
    pub(crate) fn activate(&mut self, key: &Key) {
        self.transition(key, |state| {
            if let State::InFlight(_) = state { State::InFlight(OnFailure::Retry) } else { State::Active }
        });
    }

    /// Moves a pod behind those that were rejected while it was assumed.
    pub(crate) fn demote(&mut self, key: &Key) {
        self.arrivals += 1;
        let order = self.arrivals;
        self.change(key, |queued| queued.order = order);
    }

    /// Which attempt this is for a pod that was taken, and when its first began.
    pub(crate) fn attempts(&self, key: &Key) -> Option<(u32, Instant)> {
        self.queued.get(key).and_then(|queued| Some((queued.failures + 1, queued.first_attempt?)))
    }

    /// The lengths of activeQ, backoffQ and unschedulablePods.
    pub(crate) fn counts(&self) -> [usize; 3] {
        [self.active.len(), self.timers.len() - self.unschedulable_count, self.unschedulable_count]
    }

    fn transition(&mut self, key: &Key, next: impl FnOnce(State) -> State) {
        let mut class = None;
        self.change(key, |queued| (class, queued.state) = (queued.class.take(), next(queued.state)));
        if let Some(class) = class {
            self.unschedulable.remove(key, &class);
        }
    }

    fn change(&mut self, key: &Key, change: impl FnOnce(&mut QueuedPodInfo)) {
        if let Some((key, mut queued)) = self.queued.remove_entry(key) {
            self.unindex(&queued);
            change(&mut queued);
            self.index(&queued);
            self.queued.insert(key, queued);
        }
    }

    fn index(&mut self, queued: &QueuedPodInfo) {
        if queued.state == State::Active {
            self.active.insert(sort_key(queued), &queued.info);
        }
        self.unschedulable_count += usize::from(matches!(queued.state, State::Unschedulable { .. }));
        self.timers.extend(timer(queued));
        self.has_changed |= !matches!(queued.state, State::InFlight(_));
    }

    fn unindex(&mut self, queued: &QueuedPodInfo) {
        if queued.state == State::Active {
            self.active.remove(sort_key(queued), &queued.info.key.namespace);
        }
        self.unschedulable_count -= usize::from(matches!(queued.state, State::Unschedulable { .. }));
        if let Some(timer) = timer(queued) {
            self.timers.remove(&timer);
        }
    }
}

fn timer(queued: &QueuedPodInfo) -> Option<(Instant, Key)> {
    let when = match queued.state {
        State::BackingOff { until } => until,
        State::Unschedulable { since, not_before } => not_before.max(since + MAX_UNSCHEDULABLE_DURATION),
        State::Active | State::InFlight(_) => return None,
    };
    Some((when, queued.info.key.clone()))
}

fn sort_key(queued: &QueuedPodInfo) -> SortKey {
    (Reverse(queued.info.priority), queued.order)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::framework::ClusterEvent;
    use crate::plugins::default_profile;
    use crate::tests::{pod_with, snapshot};
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    const BACKOFF: Duration = Duration::from_secs(1);

    fn start() -> (Queue, Instant) {
        (Queue::new(&Settings::default()), Instant::now())
    }

    fn ranked(name: &str, priority: i32) -> Arc<PodInfo> {
        pod_with(name, json!({}), json!({"containers": [], "priority": priority})).into()
    }

    fn take(queue: &mut Queue, now: Instant) -> Option<String> {
        queue.take(now).ok().map(|info| info.key.name.clone())
    }

    /// Adds a pod, takes it, and has the plugin reject it.
    fn rejected(queue: &mut Queue, name: &str, by: &'static str, now: Instant) -> Arc<PodInfo> {
        queue.set(ranked(name, 0));
        let pod = queue.take(now).unwrap();
        queue.register_hints(&pod, default_profile().queueing_hints(&pod, vec![by], &snapshot([])));
        pod
    }

    fn requeue(queue: &mut Queue, event: ClusterEvent) {
        queue.requeue(&EventContext { event, node: None, pod: None }, &|_, _| true);
    }

    #[test]
    fn pods_are_ordered_by_priority_then_arrival() {
        let (mut queue, now) = start();
        for (name, priority) in [("first", 0), ("second", 0), ("urgent", 9)] {
            queue.set(ranked(name, priority));
        }
        let order: Vec<_> = std::iter::from_fn(|| take(&mut queue, now)).collect();
        assert_eq!(order, ["urgent", "first", "second"]);
    }

    #[test]
    fn an_unschedulable_pod_waits_for_a_relevant_event_and_its_back_off() {
        let (mut queue, start) = start();
        let pod = rejected(&mut queue, "a", "NodeResourcesFit", start);
        queue.add_unschedulable(&pod, start);
        requeue(&mut queue, ClusterEvent::Volume);
        assert_eq!(take(&mut queue, start + Duration::from_secs(60)), None);
        requeue(&mut queue, ClusterEvent::PodRemoved);
        assert_eq!(queue.take(start).unwrap_err(), Some(BACKOFF));
        assert_eq!(take(&mut queue, start + BACKOFF).as_deref(), Some("a"));
    }

    #[test]
    fn an_event_during_the_failure_report_is_not_missed() {
        let (mut queue, start) = start();
        let pod = rejected(&mut queue, "a", "NodeResourcesFit", start);
        requeue(&mut queue, ClusterEvent::PodRemoved);
        queue.add_unschedulable(&pod, start);
        assert_eq!(take(&mut queue, start + BACKOFF).as_deref(), Some("a"));
        queue.activate(&pod.key);
        queue.add_unschedulable(&pod, start + BACKOFF);
        assert_eq!(take(&mut queue, start + BACKOFF).as_deref(), Some("a"));
    }

    #[test]
    fn an_event_that_cannot_help_wakes_nobody_and_a_pod_wakes_once() {
        let (mut queue, start) = start();
        let pod = rejected(&mut queue, "a", "DynamicResources", start);
        requeue(&mut queue, ClusterEvent::Volume);
        queue.add_unschedulable(&pod, start);
        assert_eq!(take(&mut queue, start + BACKOFF * 10), None);
        requeue(&mut queue, ClusterEvent::Device);
        assert_eq!(take(&mut queue, start + BACKOFF * 10).as_deref(), Some("a"));
        requeue(&mut queue, ClusterEvent::DeviceClass);
        assert!(queue.is_in_flight(&pod));
    }

    #[test]
    fn a_hint_is_evaluated_once_for_all_replicas() {
        let (mut queue, now) = start();
        for name in ["a", "b", "c"] {
            let pod = rejected(&mut queue, name, "NodeResourcesFit", now);
            queue.add_unschedulable(&pod, now);
        }
        let (context, asked) =
            (EventContext { event: ClusterEvent::PodRemoved, node: Some("n"), pod: None }, Cell::new(0));
        queue.requeue(&context, &|_, _| asked.replace(asked.get() + 1) == 0);
        assert_eq!((asked.get(), queue.counts()), (1, [0, 3, 0]));
    }

    #[test]
    fn a_recreated_pod_is_unaffected_by_its_predecessor() {
        let (mut queue, now) = start();
        queue.set(ranked("a", 0));
        let gone = queue.take(now).unwrap();
        let mut namesake = Pod::clone(gone.object());
        namesake.metadata.uid = Some("another".to_owned());
        queue.set(Arc::new(PodInfo::new(Arc::new(namesake))));
        queue.add_unschedulable(&gone, now);
        assert_eq!(&*queue.take(now).unwrap().uid, "another");
        queue.add_unschedulable(&gone, now);
        assert!(queue.take(now + MAX_UNSCHEDULABLE_DURATION).is_err(), "handed out twice at a time");
    }

    #[test]
    fn a_backlog_does_not_starve_a_pod_whose_back_off_is_over() {
        let (mut queue, start) = start();
        queue.set(ranked("retried", 0));
        queue.set(ranked("earlier", 0));
        let pod = queue.take(start).unwrap();
        queue.add_unschedulable(&pod, start);
        queue.set(ranked("later", 0));
        let order: Vec<_> = std::iter::from_fn(|| take(&mut queue, start + BACKOFF)).collect();
        assert_eq!(order, ["earlier", "retried", "later"]);
    }
}
