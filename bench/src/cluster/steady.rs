//! The steady load: a small workload at every interval, however far behind the cluster is. A pod's start lasts from the
//! time at which its workload was due until a watch shows the pod as no longer pending.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use client::{Client, ListOptions, Raw, ReflectorEvent, Target};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::latency::{Samples, Writes};
use super::load::{DAEMON_SET, Kind, SMALL, TIMED, Workload};
use crate::objects::Summary;

/// Every nth workload is a Job.
const JOB_EVERY: usize = 10;
/// The workloads that an untimed load lets wait for their pods.
const MAX_UNTIMED_PENDING: usize = 2;
const RETRY: Duration = Duration::from_secs(1);

/// A running load, which ends when it is dropped.
pub(super) struct SteadyLoad {
    state: Arc<Mutex<State>>,
    counts: RangeInclusive<usize>,
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct State {
    /// The number of workloads to create.
    count: usize,
    /// The workloads so far and when each was due, by name.
    workloads: HashMap<String, (Workload, Instant)>,
    /// How long each pod took to start, by name.
    starts: HashMap<String, Duration>,
    /// When the newest workload that has a started pod was due.
    newest: Option<Instant>,
}

impl SteadyLoad {
    /// Creates at least and at most `counts` workloads, whose names begin with `prefix`. An untimed load waits
    /// while the cluster is behind: a slow machine would never catch up.
    pub(super) fn start(
        client: &Client,
        writes: Arc<Writes>,
        prefix: String,
        interval: Duration,
        counts: RangeInclusive<usize>,
        is_untimed: bool,
    ) -> Self {
        let state = Arc::new(Mutex::new(State { count: *counts.end(), ..State::default() }));
        let mut tasks = JoinSet::new();
        tasks.spawn(watch_starts(client.clone(), state.clone()));
        tasks.spawn(generate(client.clone(), state.clone(), writes, prefix, interval, is_untimed));
        Self { state, counts, _tasks: tasks }
    }

    /// Whether a pod has started whose workload was due after `time`. Fails if the load has run out of capacity.
    pub(super) fn has_started_since(&self, time: Instant) -> Result<bool> {
        let state = self.state.lock();
        ensure!(
            state.workloads.len() < *self.counts.end(),
            "the steady load has filled the nodes: lower --rate"
        );
        Ok(state.newest > Some(time))
    }

    /// Ends the load as soon as it has reached its minimum.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.count = state.workloads.len().max(*self.counts.start());
    }

    /// Whether the load has ended and all its pods have started.
    pub(super) fn is_done(&self) -> bool {
        let state = self.state.lock();
        state.starts.len() >= state.count * SMALL
    }

    /// The workloads, and how long their pods took to start.
    pub(super) fn finish(self) -> (Vec<Workload>, Samples) {
        let State { workloads, starts, .. } = std::mem::take(&mut *self.state.lock());
        (workloads.into_values().map(|(workload, _)| workload).collect(), starts.into_values().collect())
    }
}

async fn generate(
    client: Client,
    state: Arc<Mutex<State>>,
    writes: Arc<Writes>,
    prefix: String,
    interval: Duration,
    is_untimed: bool,
) {
    let (mut due, mut creations) = (Instant::now(), JoinSet::new());
    for index in 0.. {
        sleep_until(due.into()).await;
        while is_untimed && state.lock().starts.len() / SMALL + MAX_UNTIMED_PENDING <= index {
            sleep(interval).await;
            due = Instant::now();
        }
        let mut state = state.lock();
        if index >= state.count {
            break;
        }
        let kind = if index % JOB_EVERY == 1 { Kind::Job } else { Kind::Deployment };
        let workload = Workload::timed(kind, format!("{prefix}-{index}"));
        state.workloads.insert(workload.name.clone(), (workload.clone(), due));
        let (client, writes) = (client.clone(), writes.clone());
        creations.spawn(async move {
            while writes.time("create workload", workload.create(&client)).await.is_err() {
                sleep(RETRY).await;
            }
        });
        due += interval;
    }
    creations.join_all().await;
}

async fn watch_starts(client: Client, state: Arc<Mutex<State>>) {
    let observe = |json: &Raw| {
        let (pod, mut state) = (serde_json::from_slice::<Summary>(json).unwrap_or_default(), state.lock());
        if matches!(&*pod.status.phase, "Running" | "Succeeded")
            && let Some(&(_, due)) = state.workloads.get(pod.app())
        {
            state.starts.entry(pod.metadata.name).or_insert(due.elapsed());
            state.newest = state.newest.max(Some(due));
        }
    };
    let on_event = |event| match event {
        ReflectorEvent::Replaced(pods, _) => pods.iter().for_each(observe),
        ReflectorEvent::Changed(event) => observe(&event.object),
    };
    let options = ListOptions { labels: format!("app!={DAEMON_SET}"), ..ListOptions::default() };
    client::list_and_watch(&client, &Target::of::<Pod>().in_namespace(TIMED), &options, on_event).await;
}
