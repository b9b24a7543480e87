//! The rate-limited work queue of controllers, as client-go's `workqueue`: a key is queued once however often it is
//! added, is never processed by two workers at a time, and is retried with back-off. Namespaces are served
//! round-robin, and a panic or an overrun affects one key alone.

mod clock;
mod metrics;
mod supervise;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt::Display;
use std::future::Future;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use process::{Backoff, Drain};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{Instrument, Span, debug, info_span, warn};

use self::clock::StepDetector;
use self::metrics::QueueMetrics;
pub use self::supervise::ReconcileFailure;
use self::supervise::{MAX_RECONCILE_TIME, Work, supervise};
use crate::Error;
use crate::fair_queue::FairQueue;

const MAX_BACKOFF: Duration = Duration::from_secs(60);
const ERROR_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), MAX_BACKOFF);
const PANIC_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), MAX_BACKOFF);
const OVERRUN_BACKOFF: Backoff = Backoff::new(MAX_BACKOFF, MAX_BACKOFF);
/// Stuck reconciles of one queue whose workers are replaced. Each keeps a thread busy; further ones keep their worker.
const MAX_REPLACED_WORKERS: usize = 16;
/// Longer delays end here; the reconciler then asks for the rest. Some come from what users write.
const MAX_DELAY: Duration = Duration::from_secs(24 * 60 * 60);

/// When to reconcile a key again after a success, as controller-runtime's `Result`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Not until an event adds the key.
    Wait,
    /// After this delay at the latest.
    After(Duration),
}

type Reconciler<K> = Arc<dyn Fn(K, Span) -> Work + Send + Sync>;
type FailureHandler<K> = Arc<dyn Fn(&K, ReconcileFailure) + Send + Sync>;

struct State<K> {
    /// Keys to handle, and since when they wait.
    ready: FairQueue<(Instant, K)>,
    lane_of: Option<fn(&K) -> String>,
    /// Keys that are in `ready`, or were added while being handled.
    dirty: HashSet<K>,
    /// The keys being processed, with their lanes.
    processing: HashMap<K, Arc<str>>,
    /// How many keys of each lane are being handled.
    busy: HashMap<Arc<str>, usize>,
    /// While this many keys are being processed, only lanes that have none among them are served.
    workers: usize,
    /// The keys in `processing` that are stuck, and do not count against `workers`.
    stuck: HashSet<K>,
    /// Keys that are not processed before this time, after a panic or an overrun.
    blocked_until: HashMap<K, Instant>,
    report: Option<FailureHandler<K>>,
    /// When delayed keys become ready; one entry a key, the earliest asked for.
    delayed: BTreeSet<(Instant, K)>,
    due: HashMap<K, Instant>,
    clock: StepDetector,
    failures: HashMap<K, u32>,
    /// Set by [`WorkQueue::run`].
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
            ready: FairQueue::default(),
            lane_of: None,
            dirty: HashSet::new(),
            processing: HashMap::new(),
            busy: HashMap::new(),
            workers: usize::MAX,
            stuck: HashSet::new(),
            blocked_until: HashMap::new(),
            report: None,
            delayed: BTreeSet::new(),
            due: HashMap::new(),
            clock: StepDetector::new(),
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
            if !self.processing.contains_key(&key) {
                self.enqueue(key);
            }
        }
    }

    fn enqueue(&mut self, key: K) {
        let now = Instant::now();
        if let Some(&until) = self.blocked_until.get(&key).filter(|until| **until > now) {
            self.dirty.remove(&key);
            return self.add_at(key, until);
        }
        self.push(now, key);
        self.update_depth();
    }

    fn push(&mut self, since: Instant, key: K) {
        let lane = self.lane_of.map(|lane_of| lane_of(&key)).unwrap_or_default();
        self.ready.push(&lane, (since, key));
    }

    fn update_depth(&self) {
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

    /// Queues the delayed keys, and those that a running reconcile may be about to delay.
    fn end_delays(&mut self) {
        self.due.clear();
        let mut keys: Vec<_> = std::mem::take(&mut self.delayed).into_iter().map(|(_, key)| key).collect();
        keys.extend(self.processing.keys().cloned());
        keys.into_iter().for_each(|key| self.add(key));
    }

    fn take(&mut self, now: Instant) -> Option<K> {
        // A delay that was computed from a timestamp is wrong by as much as the clock was.
        if self.clock.has_stepped(now) {
            self.end_delays();
        }

        while self.delayed.first().is_some_and(|(when, _)| *when <= now) {
            let (_, key) = self.delayed.pop_first().expect("the first was just seen");
            self.due.remove(&key);
            self.add(key);
        }
        let has_capacity = self.processing.len() - self.stuck.len() < self.workers;
        let (lane, (since, key)) = self.ready.pop(|lane| has_capacity || !self.busy.contains_key(lane))?;
        self.update_depth();
        if let Some(metrics) = &self.metrics {
            metrics.queue_duration.observe(now.saturating_duration_since(since).as_secs_f64());
        }
        self.dirty.remove(&key);
        self.blocked_until.remove(&key);
        *self.busy.entry(lane.clone()).or_default() += 1;
        self.processing.insert(key.clone(), lane);
        Some(key)
    }

    fn done(&mut self, key: &K) {
        let lane = self.processing.remove(key);
        self.stuck.remove(key);
        if self.dirty.contains(key) {
            self.enqueue(key.clone());
        }
        let Some(lane) = lane else { return };
        if let Some(count) = self.busy.remove(&lane).filter(|count| *count > 1) {
            self.busy.insert(lane, count - 1);
        }
    }

    fn record_failure(&mut self, key: &K, backoff: Backoff) -> Duration {
        let failures = self.failures.entry(key.clone()).or_insert(0);
        *failures = failures.saturating_add(1);
        if let Some(metrics) = &self.metrics {
            metrics.retries.inc();
        }
        backoff.delay(*failures)
    }
}

impl<K: Clone + Eq + Hash + Ord> WorkQueue<K> {
    /// An empty queue.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a queue that gets a key's namespace from `namespace_of`, for keys that do not display as
    /// `namespace/name`.
    pub fn with_namespaces(namespace_of: fn(&K) -> String) -> Self {
        let queue = Self::default();
        queue.0.0.lock().lane_of = Some(namespace_of);
        queue
    }

    /// Queues the key, unless it is queued already.
    pub fn add(&self, key: K) {
        self.0.0.lock().add(key);
        self.0.1.notify_one();
    }

    /// Queues the key after a delay. Of several delays, the one that ends first counts. A step of the wall clock ends
    /// every delay, within 30 seconds.
    pub fn add_after(&self, key: K, delay: Duration) {
        self.0.0.lock().add_at(key, Instant::now() + delay.min(MAX_DELAY));
        self.0.1.notify_one();
    }

    /// Waits for a key. It must be given back with [`WorkQueue::done`].
    pub async fn take(&self) -> K {
        loop {
            let next = {
                let mut state = self.0.0.lock();
                if let Some(key) = state.take(Instant::now()) {
                    // Another worker takes over what is ready, and the timer.
                    if state.ready.len() > 0 || !state.delayed.is_empty() {
                        self.0.1.notify_one();
                    }
                    return key;
                }
                state.delayed.first().map(|(when, _)| state.clock.next_check.min(*when))
            };
            match next {
                None => self.0.1.notified().await,
                Some(when) => {
                    let _ = tokio::time::timeout_at(when, self.0.1.notified()).await;
                }
            }
        }
    }

    /// Has [`WorkQueue::run`] cancel a reconcile after ten minutes, and call `report` for each failure, which should
    /// write a Warning event.
    pub fn supervise(&self, report: impl Fn(&K, ReconcileFailure) + Send + Sync + 'static) {
        self.0.0.lock().report = Some(Arc::new(report));
    }

    /// Marks a key from [`WorkQueue::take`] as processed.
    pub fn done(&self, key: &K) {
        self.0.0.lock().done(key);
        self.0.1.notify_one();
    }
}

impl<K: Clone + Eq + Hash + Ord + Display> State<K> {
    fn start(&mut self, metrics: QueueMetrics, workers: usize) {
        (self.metrics, self.workers) = (Some(metrics), workers);
        self.lane_of.get_or_insert(|key| {
            let mut text = key.to_string();
            text.truncate(text.find('/').unwrap_or(0));
            text
        });
        let mut waiting = std::mem::take(&mut self.ready);
        while let Some((_, (since, key))) = waiting.pop(|_| true) {
            self.push(since, key);
        }
    }

    /// Notes that a key is stuck. Returns true if its worker is to be replaced now, which a queue's only worker never
    /// is: its reconciles rely on running one at a time.
    fn mark_stuck(&mut self, key: &K) -> bool {
        self.workers > 1 && self.stuck.len() < MAX_REPLACED_WORKERS && self.stuck.insert(key.clone())
    }
}

impl<K> WorkQueue<K>
where
    K: Clone + Eq + Hash + Ord + Display + Send + Sync + 'static,
{
    /// Reconciles keys with `workers` tasks until the drain begins; running reconciles finish first. An error or a
    /// [`ReconcileFailure`] requeues the key with back-off.
    ///
    /// A key's namespace is what it displays before a `/`. Unless `workers` is 1, as many workers again are reserved
    /// for namespaces that have no running reconcile, so that one with slow keys starves no other.
    pub fn run<F, R>(&self, name: &'static str, workers: usize, drain: &Drain, reconcile: F)
    where
        F: Fn(K) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Result<Next, Error>> + Send,
    {
        // Erased, so that the workers are compiled for each type of key, not for each controller.
        let reconcile: Reconciler<K> = Arc::new(move |key, span| {
            let reconcile = reconcile.clone();
            Box::pin(async move { reconcile(key).await }.instrument(span))
        });
        let metrics = QueueMetrics::new(name);
        self.0.0.lock().start(metrics.clone(), workers);
        for _ in 0..if workers > 1 { workers * 2 } else { workers } {
            self.spawn_worker(name, metrics.clone(), drain, reconcile.clone());
        }
    }

    fn spawn_worker(
        &self,
        name: &'static str,
        metrics: QueueMetrics,
        drain: &Drain,
        reconcile: Reconciler<K>,
    ) {
        let (queue, shutdown) = (self.clone(), drain.clone());
        drain.spawn(name, async move {
            let mut is_replaced = false;
            while !is_replaced {
                let key = tokio::select! {
                    biased;
                    () = shutdown.draining() => return,
                    key = queue.take() => key,
                };
                let limit =
                    if queue.0.0.lock().report.is_some() { MAX_RECONCILE_TIME } else { Duration::MAX };
                let work = reconcile(key.clone(), info_span!("reconcile", %key));
                let mut on_stuck = || {
                    queue.report(name, &key, ReconcileFailure::Stuck);
                    if queue.0.0.lock().mark_stuck(&key) {
                        is_replaced = true;
                        queue.spawn_worker(name, metrics.clone(), &shutdown, reconcile.clone());
                    }
                };
                match metrics.time(supervise(work, limit, &mut on_stuck)).await {
                    Ok(result) => queue.handle_result(name, &key, result),
                    Err(failure) => queue.handle_failure(name, &key, failure),
                }
            }
        });
    }

    fn handle_failure(&self, name: &str, key: &K, failure: ReconcileFailure) {
        let mut state = self.0.0.lock();
        let delay = state.record_failure(
            key,
            if failure == ReconcileFailure::Panicked { PANIC_BACKOFF } else { OVERRUN_BACKOFF },
        );
        let until = Instant::now() + delay;
        state.blocked_until.insert(key.clone(), until);
        state.add_at(key.clone(), until);
        drop(state);
        self.report(name, key, failure);
        self.done(key);
    }

    fn report(&self, name: &str, key: &K, failure: ReconcileFailure) {
        failure.count(name);
        warn!(name, %key, %failure, "reconcile panicked, overran or is stuck");
        let report = self.0.0.lock().report.clone();
        if let Some(report) = report {
            let _ = process::contain(|| report(key, failure));
        }
    }

    fn handle_result(&self, name: &str, key: &K, result: Result<Next, Error>) {
        match result {
            Ok(next) => {
                self.0.0.lock().failures.remove(key);
                if let Next::After(delay) = next {
                    self.add_after(key.clone(), delay);
                }
            }
            Err(error) => {
                let delay = self
                    .0
                    .0
                    .lock()
                    .record_failure(key, ERROR_BACKOFF)
                    .max(error.retry_after().unwrap_or_default());
                if error.is_conflict() || error.is_not_found() {
                    debug!(name, %key, %error, "object was changed or deleted during its reconcile; retrying");
                } else {
                    warn!(name, %key, %error, ?delay, "reconcile failed; retrying");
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
    async fn a_key_added_during_processing_is_processed_again_afterwards() {
        let queue = WorkQueue::new();
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.take().await, "a");
        queue.add("a");
        let concurrent = tokio::time::timeout(Duration::from_secs(1), queue.take()).await;
        assert!(concurrent.is_err(), "handed out twice at a time");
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
    async fn a_step_of_the_wall_clock_ends_delays() {
        for hours in [-10, 10] {
            let queue = WorkQueue::new();
            let start = Instant::now();
            queue.add_after("a", MAX_DELAY);
            let step = async {
                tokio::time::sleep(clock::CHECK_PERIOD * 5 / 2).await;
                queue.0.0.lock().clock.baseline.0 -= jiff::SignedDuration::from_hours(hours);
            };

            tokio::join!(queue.take(), step);
            assert_eq!(start.elapsed(), clock::CHECK_PERIOD * 3);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn absurd_delays_do_no_harm() {
        let queue = WorkQueue::new();
        queue.add_after("a", Duration::MAX);
        assert_eq!(queue.take().await, "a");
    }

    /// Runs a queue whose keys do what their names say. Returns a log of reconciles, with their start times, and
    /// failures.
    fn start(queue: &WorkQueue<&'static str>, workers: usize) -> Arc<Mutex<Vec<String>>> {
        let (log, start) = (Arc::new(Mutex::new(Vec::new())), Instant::now());
        let (failures, started) = (log.clone(), log.clone());
        queue.supervise(move |key, failure| failures.lock().push(format!("{key} {}", failure.reason())));
        queue.run("test", workers, &Drain::new(), move |key: &'static str| {
            started.lock().push(format!("{key} {}", start.elapsed().as_secs()));
            async move {
                assert!(!key.contains("panics"));
                if key.contains("hangs") {
                    std::future::pending::<()>().await;
                } else if key.contains("computes") {
                    tokio::time::advance(supervise::MAX_BUSY_TIME * 2).await;
                }
                Ok(Next::Wait)
            }
        });
        log
    }

    #[tokio::test(start_paused = true)]
    async fn a_key_that_panics_is_held_back_whatever_events_come() {
        let queue = WorkQueue::new();
        let log = start(&queue, 1);
        for key in ["a/panics", "a/fine"].into_iter().chain(["a/panics"; 10]) {
            queue.add(key);
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        let failure = "a/panics ReconcilePanicked";
        assert_eq!(
            *log.lock(),
            ["a/panics 0", failure, "a/fine 0", "a/panics 1", failure, "a/panics 3", failure]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_overrun_is_reported_and_retried_later() {
        for (key, again) in [("a/hangs", 660), ("a/computes", 80)] {
            let queue = WorkQueue::new();
            let log = start(&queue, 1);
            queue.add(key);
            tokio::time::sleep(Duration::from_secs(again + 1)).await;
            let expected = [format!("{key} 0"), format!("{key} ReconcileOverran"), format!("{key} {again}")];
            assert_eq!(log.lock()[..3], expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_namespace_with_slow_keys_starves_no_other() {
        let queue = WorkQueue::new();
        ["a/hangs1", "a/hangs2", "a/hangs3", "a/hangs4"].into_iter().for_each(|key| queue.add(key));
        let log = start(&queue, 2);
        tokio::time::sleep(Duration::from_secs(5)).await;
        queue.add("b/fine");
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(*log.lock(), ["a/hangs1 0", "a/hangs2 0", "b/fine 5"]);
    }
}
