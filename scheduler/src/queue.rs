//! Pods that wait for a place: the most important first, those turned down only after something
//! changed that may help them. A state machine; the caller brings the time.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client::{Key, Object};
use tokio::time::Instant;

use crate::framework::{Event, Plugin};
use crate::node::PodInfo;

/// After a pod's first refusal; it doubles with each further one up to `BACK_OFF_MOST`.
const BACK_OFF: Duration = Duration::from_secs(1);
const BACK_OFF_MOST: Duration = Duration::from_secs(10);
/// However quiet the cluster, a pod is tried again after this time.
const FORGOTTEN: Duration = Duration::from_secs(5 * 60);

/// The order of the waiting pods: importance, then who came first.
type Place = (Reverse<i32>, u64, Key);

type Wakes = HashMap<&'static str, &'static [Event]>;

#[derive(Debug)]
struct Waiting {
    info: Arc<PodInfo>,
    order: u64,
    refusals: u32,
    /// Not before this moment; `None` when nothing has been tried yet.
    not_before: Option<Instant>,
    first_taken: Option<Instant>,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Ready,
    BackingOff,
    /// Until one of the events that may change the mind of these plugins.
    Refused {
        by: Vec<&'static str>,
        since: Instant,
    },
    /// In the scheduler's hands since `events` had this count; `woken` if the pod itself changed meanwhile.
    Taken {
        woken: bool,
        events: u64,
    },
}

/// The queue. Its bound is the number of pods without a node.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    waiting: HashMap<Key, Waiting>,
    ready: BTreeSet<Place>,
    /// When pods that back off or were refused become ready.
    timers: BTreeSet<(Instant, Key)>,
    /// How many of those are refused.
    refused: usize,
    /// What wakes the pods that a plugin refused.
    wakes: Wakes,
    /// The refused pods by the events that wake them, so that an event visits no other.
    sleepers: HashMap<Event, BTreeSet<Key>>,
    /// How many events there were, and the count at the last one of each kind.
    events: u64,
    latest: HashMap<Event, u64>,
    arrivals: u64,
}

impl Queue {
    pub(crate) fn new(plugins: &[Box<dyn Plugin>]) -> Self {
        Self {
            wakes: plugins.iter().map(|plugin| (plugin.name(), plugin.woken_by())).collect(),
            ..Self::default()
        }
    }

    /// Takes in a new pod, or a new state of a waiting one, which is then tried at once.
    pub(crate) fn set(&mut self, info: Arc<PodInfo>) {
        self.arrivals += 1;
        let key = info.key.clone();
        let before = self.extract(&key);
        // The namesake of a pod that is gone begins anew.
        let before = before.filter(|before| before.info.pod.uid() == info.pod.uid());
        let (order, refusals) =
            before.as_ref().map_or((self.arrivals, 0), |before| (before.order, before.refusals));
        let taken = matches!(&before, Some(Waiting { state: State::Taken { .. }, .. }));
        let state = if taken { State::Taken { woken: true, events: self.events } } else { State::Ready };
        let first_taken = before.and_then(|before| before.first_taken);
        self.insert(Waiting { info, order, refusals, not_before: None, first_taken, state });
    }

    /// Takes in a new status of a waiting pod, which is no reason to try it again.
    pub(crate) fn refresh(&mut self, info: Arc<PodInfo>) {
        if let Some(waiting) = self.waiting.get_mut(&info.key) {
            waiting.info = info;
        }
    }

    /// Forgets a pod that has a place now, or is gone.
    pub(crate) fn remove(&mut self, key: &Key) {
        self.extract(key);
    }

    /// The next pod to place, or how long nobody will be ready.
    pub(crate) fn take(&mut self, now: Instant) -> Result<Arc<PodInfo>, Option<Duration>> {
        while let Some((_, key)) = self.timers.first().filter(|(when, _)| *when <= now).cloned() {
            self.change_state(&key, State::Ready);
        }
        let next = self.timers.first().map(|(when, _)| *when);
        let Some((_, _, key)) = self.ready.pop_first() else { return Err(next.map(|next| next - now)) };
        let waiting = self.waiting.get_mut(&key).expect("what is ready is waiting");
        waiting.state = State::Taken { woken: false, events: self.events };
        waiting.first_taken.get_or_insert(now);
        Ok(waiting.info.clone())
    }

    /// Whether a pod that was taken still waits for its decision.
    pub(crate) fn is_taken(&self, pod: &PodInfo) -> bool {
        self.waiting.get(&pod.key).is_some_and(|waiting| {
            matches!(waiting.state, State::Taken { .. }) && waiting.info.pod.uid() == pod.pod.uid()
        })
    }

    /// Puts back a pod that fits nowhere, if it still waits. `by`: who said so; empty for a failure of
    /// ours.
    pub(crate) fn refused(&mut self, pod: &PodInfo, by: Vec<&'static str>, now: Instant) {
        let Some(waiting) = self.waiting.get_mut(&pod.key) else { return };
        let State::Taken { woken, events } = waiting.state else { return };
        if waiting.info.pod.uid() != pod.pod.uid() {
            return;
        }
        // Behind its equals: else pods that never fit could keep newer ones from their turn.
        self.arrivals += 1;
        waiting.order = self.arrivals;
        waiting.refusals += 1;
        let back_off = BACK_OFF.saturating_mul(1 << (waiting.refusals - 1).min(10)).min(BACK_OFF_MOST);
        waiting.not_before = Some(now + back_off);
        let woken = woken
            || helpful(&self.wakes, &by).any(|event| self.latest.get(&event).is_some_and(|at| *at > events));
        let state =
            if woken || by.is_empty() { State::BackingOff } else { State::Refused { by, since: now } };
        self.change_state(&pod.key, state);
    }

    /// Something changed: those whom it may help are tried again, after their back-off.
    pub(crate) fn wake(&mut self, event: Event) {
        self.events += 1;
        self.latest.insert(event, self.events);
        for key in self.sleepers.remove(&event).unwrap_or_default() {
            self.change_state(&key, State::BackingOff);
        }
    }

    /// Which attempt this is for a pod that was taken, and when its first began.
    pub(crate) fn attempts(&self, key: &Key) -> Option<(u32, Instant)> {
        self.waiting.get(key).and_then(|waiting| Some((waiting.refusals + 1, waiting.first_taken?)))
    }

    /// How many pods are ready, back off, and are refused.
    pub(crate) fn counts(&self) -> [usize; 3] {
        [self.ready.len(), self.timers.len() - self.refused, self.refused]
    }

    fn change_state(&mut self, key: &Key, state: State) {
        if let Some(waiting) = self.extract(key) {
            self.insert(Waiting { state, ..waiting });
        }
    }

    fn insert(&mut self, waiting: Waiting) {
        if waiting.state == State::Ready {
            self.ready.insert(place(&waiting));
        }
        if let State::Refused { by, .. } = &waiting.state {
            self.refused += 1;
            for event in helpful(&self.wakes, by) {
                self.sleepers.entry(event).or_default().insert(waiting.info.key.clone());
            }
        }
        self.timers.extend(timer(&waiting));
        self.waiting.insert(waiting.info.key.clone(), waiting);
    }

    fn extract(&mut self, key: &Key) -> Option<Waiting> {
        let waiting = self.waiting.remove(key)?;
        self.ready.remove(&place(&waiting));
        if matches!(waiting.state, State::Refused { .. }) {
            self.refused -= 1;
            for sleepers in self.sleepers.values_mut() {
                sleepers.remove(key);
            }
        }
        if let Some(timer) = timer(&waiting) {
            self.timers.remove(&timer);
        }
        Some(waiting)
    }
}

/// The events that may change the mind of these plugins.
fn helpful(wakes: &Wakes, plugins: &[&'static str]) -> impl Iterator<Item = Event> {
    plugins.iter().filter_map(|name| wakes.get(name)).flat_map(|events| events.iter().copied())
}

fn timer(waiting: &Waiting) -> Option<(Instant, Key)> {
    let when = match &waiting.state {
        State::BackingOff => waiting.not_before?,
        State::Refused { since, .. } => *since + FORGOTTEN,
        State::Ready | State::Taken { .. } => return None,
    };
    Some((when, waiting.info.key.clone()))
}

fn place(waiting: &Waiting) -> Place {
    (Reverse(waiting.info.priority), waiting.order, waiting.info.key.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::default_profile;
    use crate::tests::pod_with;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    fn ranked(name: &str, priority: i32) -> Arc<PodInfo> {
        pod_with(name, json!({}), json!({"containers": [], "priority": priority})).into()
    }

    fn take(queue: &mut Queue, now: Instant) -> Option<String> {
        queue.take(now).ok().map(|info| info.key.name.clone())
    }

    #[test]
    fn importance_then_arrival() {
        let (mut queue, now) = (Queue::new(&default_profile()), Instant::now());
        for (name, priority) in [("first", 0), ("second", 0), ("urgent", 9)] {
            queue.set(ranked(name, priority));
        }
        let order: Vec<_> = std::iter::from_fn(|| take(&mut queue, now)).collect();
        assert_eq!(order, ["urgent", "first", "second"]);
    }

    #[test]
    fn a_refused_pod_waits_for_what_may_help_it_and_for_its_back_off() {
        let (mut queue, start) = (Queue::new(&default_profile()), Instant::now());
        queue.set(ranked("a", 0));
        let pod = queue.take(start).unwrap();
        queue.refused(&pod, vec!["NodeResourcesFit"], start);
        queue.wake(Event::Volume);
        assert_eq!(take(&mut queue, start + Duration::from_secs(60)), None);
        queue.wake(Event::PodGone);
        assert_eq!(queue.take(start).unwrap_err(), Some(BACK_OFF));
        assert_eq!(take(&mut queue, start + BACK_OFF).as_deref(), Some("a"));
    }

    #[test]
    fn what_happened_during_the_decision_is_not_missed() {
        let (mut queue, start) = (Queue::new(&default_profile()), Instant::now());
        queue.set(ranked("a", 0));
        let pod = queue.take(start).unwrap();
        queue.wake(Event::PodGone);
        queue.refused(&pod, vec!["NodeResourcesFit"], start);
        assert_eq!(take(&mut queue, start + BACK_OFF).as_deref(), Some("a"));
    }

    #[test]
    fn an_event_that_cannot_help_wakes_nobody_and_a_pod_wakes_once() {
        let (mut queue, start) = (Queue::new(&default_profile()), Instant::now());
        queue.set(ranked("a", 0));
        let pod = queue.take(start).unwrap();
        queue.wake(Event::Volume);
        queue.refused(&pod, vec!["DynamicResources"], start);
        assert_eq!(take(&mut queue, start + BACK_OFF_MOST), None);
        queue.wake(Event::Device);
        assert_eq!(take(&mut queue, start + BACK_OFF_MOST).as_deref(), Some("a"));
        queue.wake(Event::DeviceClass);
        assert!(queue.is_taken(&pod));
    }

    #[test]
    fn what_became_of_a_pod_does_not_concern_its_namesake() {
        let (mut queue, now) = (Queue::new(&default_profile()), Instant::now());
        queue.set(ranked("a", 0));
        let gone = queue.take(now).unwrap();
        let mut namesake = Pod::clone(&gone.pod);
        namesake.metadata.uid = Some("another".to_owned());
        queue.set(Arc::new(PodInfo::new(Arc::new(namesake))));
        queue.refused(&gone, Vec::new(), now);
        assert_eq!(queue.take(now).unwrap().pod.uid(), "another");
        queue.refused(&gone, Vec::new(), now);
        assert!(queue.take(now + FORGOTTEN).is_err(), "handed out twice at a time");
    }

    #[test]
    fn a_backlog_does_not_starve_a_pod_whose_back_off_is_over() {
        let (mut queue, start) = (Queue::new(&default_profile()), Instant::now());
        queue.set(ranked("retried", 0));
        queue.set(ranked("earlier", 0));
        let pod = queue.take(start).unwrap();
        queue.refused(&pod, Vec::new(), start);
        queue.set(ranked("later", 0));
        let order: Vec<_> = std::iter::from_fn(|| take(&mut queue, start + BACK_OFF)).collect();
        assert_eq!(order, ["earlier", "retried", "later"]);
    }
}
