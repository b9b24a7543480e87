//! The work queue of reconcilers: a key waits once however often it is added, is never handled by
//! two workers at a time, and comes back with growing delays while it fails.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::fmt::Display;
use std::future::Future;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use process::Drain;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{Instrument, debug, info_span, warn};

use crate::Error;
use crate::queue_metrics::QueueMetrics;

/// Delay after a key's first failure; it doubles with each further one, up to `BACK_OFF_MOST`.
const BACK_OFF: Duration = Duration::from_millis(5);
const BACK_OFF_MOST: Duration = Duration::from_secs(60);
/// Longer delays end here; the reconciler then asks for the rest. Some come from what users write.
const DELAY_MOST: Duration = Duration::from_secs(24 * 60 * 60);

/// What a reconciler wants after it succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Nothing until an event asks for it.
    Wait,
    /// To look again after this time, events or not.
    After(Duration),
}

struct State<K> {
    /// Keys to handle, and since when they wait.
    ready: VecDeque<(Instant, K)>,
    /// Keys that are in `ready`, or were added while being handled.
    dirty: HashSet<K>,
    handled: HashSet<K>,
    /// When delayed keys become ready; one entry a key, the earliest asked for.
    delayed: BTreeSet<(Instant, K)>,
    due: HashMap<K, Instant>,
    failures: HashMap<K, u32>,
    /// Known once somebody handles the keys.
    metrics: Option<QueueMetrics>,
}

/// A queue of keys. Cheap to clone; it holds each key at most once, so its bound is the number of
/// objects there are.
pub struct WorkQueue<K>(Arc<(Mutex<State<K>>, Notify)>);

impl<K> Clone for WorkQueue<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> std::fmt::Debug for WorkQueue<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WorkQueue").field("ready", &self.0.0.lock().ready.len()).finish_non_exhaustive()
    }
}

impl<K: Clone + Eq + Hash + Ord> Default for WorkQueue<K> {
    fn default() -> Self {
        let state = State {
            ready: VecDeque::new(),
            dirty: HashSet::new(),
            handled: HashSet::new(),
            delayed: BTreeSet::new(),
            due: HashMap::new(),
            failures: HashMap::new(),
            metrics: None,
        };
        Self(Arc::new((Mutex::new(state), Notify::new())))
    }
}

impl<K: Clone + Eq + Hash + Ord> State<K> {
    fn add(&mut self, key: K) {
        if self.dirty.insert(key.clone()) {
            if let Some(metrics) = &self.metrics {
                metrics.adds.inc();
            }
            if !self.handled.contains(&key) {
                self.enqueue(key);
            }
        }
    }

    fn enqueue(&mut self, key: K) {
        self.ready.push_back((Instant::now(), key));
        self.note_depth();
    }

    fn note_depth(&self) {
        if let Some(metrics) = &self.metrics {
            metrics.depth.set(i64::try_from(self.ready.len()).unwrap_or(i64::MAX));
        }
    }

    fn add_at(&mut self, key: K, when: Instant) {
        if let Some(before) = self.due.get(&key) {
            if *before <= when {
                return;
            }
            self.delayed.remove(&(*before, key.clone()));
        }
        self.due.insert(key.clone(), when);
        self.delayed.insert((when, key));
    }

    fn take(&mut self, now: Instant) -> Option<K> {
        while self.delayed.first().is_some_and(|(when, _)| *when <= now) {
            let (_, key) = self.delayed.pop_first().expect("the first was just seen");
            self.due.remove(&key);
            self.add(key);
        }
        let (since, key) = self.ready.pop_front()?;
        self.note_depth();
        if let Some(metrics) = &self.metrics {
            metrics.waited.observe(now.saturating_duration_since(since).as_secs_f64());
        }
        self.dirty.remove(&key);
        self.handled.insert(key.clone());
        Some(key)
    }

    fn done(&mut self, key: &K) {
        self.handled.remove(key);
        if self.dirty.contains(key) {
            self.enqueue(key.clone());
        }
    }

    fn failed(&mut self, key: &K) -> Duration {
        let failures = self.failures.entry(key.clone()).or_insert(0);
        *failures += 1;
        if let Some(metrics) = &self.metrics {
            metrics.retries.inc();
        }
        BACK_OFF.saturating_mul(1 << (*failures - 1).min(20)).min(BACK_OFF_MOST)
    }
}

impl<K: Clone + Eq + Hash + Ord> WorkQueue<K> {
    /// An empty queue.
    pub fn new() -> Self {
        Self::default()
    }

    /// Asks for the key to be handled soon.
    pub fn add(&self, key: K) {
        self.0.0.lock().add(key);
        self.0.1.notify_one();
    }

    /// Asks for the key to be handled after a delay; the earliest such wish counts.
    pub fn add_after(&self, key: K, delay: Duration) {
        self.0.0.lock().add_at(key, Instant::now() + delay.min(DELAY_MOST));
        self.0.1.notify_one();
    }

    /// Waits for a key. It must be given back with [`WorkQueue::done`].
    pub async fn take(&self) -> K {
        loop {
            let next = {
                let mut state = self.0.0.lock();
                if let Some(key) = state.take(Instant::now()) {
                    if !state.ready.is_empty() {
                        self.0.1.notify_one();
                    }
                    return key;
                }
                state.delayed.first().map(|(when, _)| *when)
            };
            match next {
                None => self.0.1.notified().await,
                Some(when) => {
                    let _ = tokio::time::timeout_at(when, self.0.1.notified()).await;
                }
            }
        }
    }

    /// Gives a key back after handling it.
    pub fn done(&self, key: &K) {
        self.0.0.lock().done(key);
        self.0.1.notify_one();
    }
}

impl<K> WorkQueue<K>
where
    K: Clone + Eq + Hash + Ord + Display + Send + Sync + 'static,
{
    /// Handles keys with `workers` tasks until the drain begins; a key in hand is finished first.
    /// A failure brings the key back after a delay that grows.
    pub fn run<F, R>(&self, name: &'static str, workers: usize, drain: &Drain, reconcile: F)
    where
        F: Fn(K) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Result<Next, Error>> + Send,
    {
        let metrics = QueueMetrics::new(name);
        self.0.0.lock().metrics = Some(metrics.clone());
        for _ in 0..workers {
            let (queue, reconcile, drain_begun) = (self.clone(), reconcile.clone(), drain.clone());
            let metrics = metrics.clone();
            drain.spawn(name, async move {
                loop {
                    let key = tokio::select! {
                        biased;
                        () = drain_begun.begun() => return,
                        key = queue.take() => key,
                    };
                    let result =
                        metrics.time(reconcile(key.clone())).instrument(info_span!("reconcile", %key)).await;
                    queue.settle(name, &key, result);
                }
            });
        }
    }

    fn settle(&self, name: &str, key: &K, result: Result<Next, Error>) {
        match result {
            Ok(next) => {
                self.0.0.lock().failures.remove(key);
                if let Next::After(delay) = next {
                    self.add_after(key.clone(), delay);
                }
            }
            Err(error) => {
                let delay = self.0.0.lock().failed(key).max(error.retry_after().unwrap_or_default());
                if error.is_conflict() || error.is_not_found() {
                    debug!(name, %key, %error, "changed or gone meanwhile; looking again");
                } else {
                    warn!(name, %key, %error, ?delay, "failed; trying again");
                }
                self.add_after(key.clone(), delay);
            }
        }
        self.done(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_added_while_handled_is_handled_again_but_not_beside() {
        let queue = WorkQueue::new();
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.take().await, "a");
        queue.add("a");
        let beside = tokio::time::timeout(Duration::from_secs(1), queue.take()).await;
        assert!(beside.is_err(), "handed out twice at a time");
        queue.done(&"a");
        assert_eq!(queue.take().await, "a");
        queue.done(&"a");
        assert!(tokio::time::timeout(Duration::from_secs(1), queue.take()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn the_earliest_delay_counts() {
        let (queue, start) = (WorkQueue::new(), Instant::now());
        queue.add_after("a", Duration::from_secs(9));
        queue.add_after("a", Duration::from_secs(3));
        queue.add_after("a", Duration::from_secs(6));
        queue.take().await;
        assert_eq!(start.elapsed(), Duration::from_secs(3));
    }

    #[tokio::test(start_paused = true)]
    async fn absurd_delays_do_no_harm() {
        let queue = WorkQueue::new();
        queue.add_after("a", Duration::MAX);
        assert_eq!(queue.take().await, "a");
    }
}
