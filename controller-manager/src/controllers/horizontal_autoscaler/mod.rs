//! HorizontalPodAutoscalers: scales a workload by its metrics. Upstream: `HorizontalController`
//! (`reconcileAutoscaler`).
//!
//! Reads the autoscaler, the scale and the pods of its target, and the three metrics APIs. The pods and metrics of a
//! federation's template are read in its members.

mod behavior;
mod idle;
mod members;
mod metric;
mod metrics_api;
mod plan;
mod replicas;
mod report;
mod scales;
mod selector;
mod selector_index;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::Gate;
use api::selector::Labels;
use client::{Change, Client, Error, Index, Key, Next, Object, WorkQueue, reference};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus, MetricSpec};
use parking_lot::Mutex;
use process::features::Feature;
use tokio::time::Instant;
use tracing::info;

use self::behavior::History;
use self::metrics_api::MetricsApi;
use self::plan::{Observed, Plan, Readings};
use self::report::{Report, is_scaled_to_zero};
use self::scales::{Scale, group_version};
use self::selector::{Neighbor, SelectionError};
use self::selector_index::SelectorIndex;
use crate::context::Context;
use crate::flags::HorizontalAutoscalerArgs;
use crate::pods::Pod;
use crate::setup::{Setup, holds_templates};
use crate::{caches, live, selection};

const NAME: &str = "horizontalpodautoscaler";

pub(super) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<HorizontalPodAutoscaler>, queue, _| {
        stats::AUTOSCALERS.add(i64::from(change.new.is_some()) - i64::from(change.old.is_some()));
        // A sync for each of our own status updates would leave the sync period without effect.
        if change.old.as_ref().map(|old| &old.spec) != change.new.as_ref().map(|new| &new.spec) {
            queue.add(change.object().key());
        }
    });

    let autoscalers = &setup.caches.horizontal_autoscalers;
    let by_target = autoscalers
        .index_many(|autoscaler| vec![idle::target_key(autoscaler.namespace(), target(autoscaler))]);
    let selectors = Arc::new(Mutex::default());
    idle::watch(setup, &queue, &by_target, selectors.clone());

    let controller = Controller {
        ctx: setup.context("horizontal-pod-autoscaler"),
        by_target,
        selectors,
        flags: setup.flags.horizontal_autoscaler.clone(),
        states: Mutex::default(),
        shared_client: setup.shared_client.clone(),
        locator: setup.locator.clone(),
    };
    let count = controller.flags.concurrent_syncs.into();
    setup.workers(NAME, count, &queue).sync_keys(
        caches::subject::<HorizontalPodAutoscaler>,
        controller,
        Controller::sync,
    );
}

struct Controller {
    ctx: Context,
    by_target: Index<HorizontalPodAutoscaler>,
    /// The selectors in `states`.
    selectors: Arc<Mutex<SelectorIndex>>,
    flags: HorizontalAutoscalerArgs,
    /// The in-memory state of each autoscaler whose target has been read.
    states: Mutex<HashMap<Key, AutoscalerState>>,
    shared_client: Client,
    locator: federation::Locator,
}

#[derive(Clone)]
struct AutoscalerState {
    /// The autoscaler as of the last sync.
    autoscaler: Arc<HorizontalPodAutoscaler>,
    selector: Option<Labels>,
    history: History,
}

impl AutoscalerState {
    /// False once the autoscaler has been recreated or given another target.
    fn is_about(&self, autoscaler: &HorizontalPodAutoscaler) -> bool {
        self.autoscaler.uid() == autoscaler.uid() && target(&self.autoscaler) == target(autoscaler)
    }
}

/// The result of one sync.
struct Outcome {
    report: Report,
    /// The number of replicas added.
    change: i32,
    /// Whether the autoscaler cannot act until its target or one of its pods changes.
    is_idle: bool,
}

/// The group, kind and name of the scale target.
fn target(autoscaler: &HorizontalPodAutoscaler) -> (&str, &str, &str) {
    let target = &autoscaler.spec.scale_target_ref;
    (group_version(target).0, &target.kind, &target.name)
}

fn metrics(autoscaler: &HorizontalPodAutoscaler) -> Result<&[MetricSpec], SelectionError> {
    let metrics = autoscaler.spec.metrics.as_deref().unwrap_or_default();
    if metrics.len() > selector::MAX_METRICS { Err(SelectionError::TooManyMetrics) } else { Ok(metrics) }
}

impl Controller {
    /// Reconciles an autoscaler. Failures are reported in the status and events, and retried in the next period.
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(autoscaler) = self.ctx.caches.horizontal_autoscalers.get(&key) else {
            self.states.lock().remove(&key);
            self.selectors.lock().set(&key, None);
            stats::desired(&key, None);
            return Ok(Next::Wait);
        };
        let is_template = holds_templates(&self.ctx.caches, &self.shared_client, &key.namespace).await?;
        let (start, target) = (Instant::now(), &autoscaler.spec.scale_target_ref);
        let Outcome { report, change, is_idle } =
            match Scale::get(&self.ctx.client, &self.ctx.mapper, &key.namespace, target).await {
                Ok(scale) => self.autoscale(&autoscaler, &scale, is_template).await,
                Err(error) => {
                    // A target that is gone has no pods to claim.
                    if let Some(state) = self.states.lock().get_mut(&key).filter(|_| error.is_not_found()) {
                        state.selector = None;
                        self.selectors.lock().set(&key, None);
                    }
                    let mut report = Report::new(&autoscaler, Timestamp::now());
                    report.failed_get_scale(&error.to_string());
                    Outcome { report, change: 0, is_idle: error.is_not_found() }
                }
            };
        stats::desired(&key, Some(report.status.desired_replicas));
        stats::synced(change, report.has_warnings(), start.elapsed());
        let is_published = self.publish(&autoscaler, report).await;

        let waits = is_idle && is_published && idle::is_target_watched(&autoscaler);
        let period = self.flags.sync_period;
        Ok(Next::After(if waits { period.max(idle::RESYNC_PERIOD) } else { period }))
    }

    /// Measures the load, and scales the target if that calls for it.
    async fn autoscale(
        &self,
        autoscaler: &Arc<HorizontalPodAutoscaler>,
        scale: &Scale,
        is_template: bool,
    ) -> Outcome {
        let (key, current) = (autoscaler.key(), scale.spec_replicas());
        let history = self.load_history(autoscaler, scale);
        let (mut pods, mut durations) = (Vec::new(), Vec::new());
        let mut gap = None;
        // A template is measured where its pods are, so nothing would bring it back from zero.
        let allows_zero = Feature::HPAScaleToZero.is_enabled() && !is_template;
        let needs_metrics = plan::needs_metrics(autoscaler, current, allows_zero);
        let readings = if !needs_metrics {
            Ok(Vec::new())
        } else if is_template {
            self.measure_members(autoscaler, scale, &mut pods, &mut gap).await
        } else {
            self.measure(autoscaler, scale, &mut pods, &mut durations).await
        };
        let observed = Observed {
            autoscaler,
            spec_replicas: current,
            status_replicas: scale.status_replicas(),
            allows_zero,
            pods: &pods,
            readings: &readings,
            now: Timestamp::now(),
            instant: Instant::now(),
        };
        let (mut plan, mut confirmed) = (plan::plan(&observed, &history, &self.flags), Ok(()));
        if plan.rescale.as_ref().is_some_and(|rescale| rescale.replicas < current) {
            confirmed = match gap {
                Some(why) => {
                    Err(Error::Config(format!("not scaling down while some load is unknown: {why}")))
                }
                None if is_template || current > autoscaler.spec.max_replicas => {
                    self.confirm(autoscaler).await
                }
                None => self.live_pods(autoscaler, scale).await.map(|pods| {
                    plan = plan::plan(&Observed { pods: &pods, ..observed }, &history, &self.flags);
                }),
            };
        }
        let Plan { rescale, mut report, mut history, proposals } = plan;
        for ((spec, proposal), took) in autoscaler.spec.metrics.iter().flatten().zip(proposals).zip(durations)
        {
            stats::computed(&spec.type_, proposal.map(|replicas| replicas - current), took);
        }

        let lacks_pods = !is_template && readings.is_ok() && idle::waits_for_pods(autoscaler, &pods);
        let is_idle = rescale.is_none() && if needs_metrics { lacks_pods } else { current == 0 };

        let mut change = 0;
        if let Some(rescale) = rescale {
            if rescale.replicas == 0 && confirmed.is_ok() {
                // Stored first: after a crash, zero replicas without the condition would look like a user's pause.
                let mut intent = Report::new(autoscaler, observed.now);
                intent.scaled_to_zero(true);
                report.scaled_to_zero(true);
                confirmed = self.write_status(autoscaler, intent.status).await;
            }
            let result = match confirmed {
                Ok(()) => scale.update(&self.ctx.client, rescale.replicas).await,
                unconfirmed => unconfirmed,
            };
            match result {
                Ok(()) => {
                    info!(%key, from = current, to = rescale.replicas, reason = rescale.reason, "HorizontalPodAutoscaler scaled its target");
                    change = rescale.replicas - current;
                    history.change(change, observed.instant);
                    report.rescaled(&rescale, allows_zero);
                }
                Err(error) => {
                    if error.is_outcome_unknown() {
                        history.unknown_change = Some(Instant::now());
                    }
                    report.failed_rescale(&rescale, &error.to_string());
                }
            }
        }
        if let Some(state) = self.states.lock().get_mut(&key) {
            state.history = history;
        }
        Outcome { report, change, is_idle }
    }

    /// Stores the target's selector for the ambiguity checks of other autoscalers, and returns this one's history.
    fn load_history(&self, autoscaler: &Arc<HorizontalPodAutoscaler>, scale: &Scale) -> History {
        let mut states = self.states.lock();
        let history = match states.remove(&autoscaler.key()) {
            Some(state) if state.is_about(autoscaler) => state.history,
            _ => plan::resume(autoscaler, scale.spec_replicas(), Timestamp::now(), Instant::now()),
        };
        let selector = selector::parse(scale.selector()).ok();
        self.selectors.lock().set(&autoscaler.key(), selector.as_ref());
        let state = AutoscalerState { autoscaler: autoscaler.clone(), selector, history: history.clone() };
        states.insert(autoscaler.key(), state);
        history
    }

    /// Reads the metrics. Also gives the target's pods, and how long each metric took.
    async fn measure(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
        pods: &mut Vec<Arc<Pod>>,
        durations: &mut Vec<Duration>,
    ) -> Result<Readings, SelectionError> {
        let (namespace, selector) = (autoscaler.namespace(), scale.selector());
        let metrics = metrics(autoscaler)?;
        let labels = selector::parse(selector)?;
        *pods = selection::select(&self.ctx.caches.pods_by_label, namespace, &labels);
        selector::check_exclusive(selector, pods, &self.neighbors(autoscaler, pods))?;
        let api = MetricsApi { client: &self.ctx.client, mapper: &self.ctx.mapper, namespace, selector };
        let mut readings = Vec::new();
        for spec in metrics {
            let start = Instant::now();
            readings.push(api.read(spec).await);
            durations.push(start.elapsed());
        }
        Ok(readings)
    }

    /// Reads a template's metrics; of duplicated replicas, those of the member that needs the most. Also gives the
    /// pods, and why a member's load is unknown.
    async fn measure_members(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
        pods: &mut Vec<Arc<Pod>>,
        gap: &mut Option<String>,
    ) -> Result<Readings, SelectionError> {
        let (namespace, selector) = (autoscaler.namespace(), scale.selector());
        let ((group, kind, name), metrics) = (target(autoscaler), metrics(autoscaler)?);
        selector::parse(selector)?;
        let unmeasured = |why: &str| SelectionError::NoMembers(why.to_owned());
        let locations = self.locator.locate(group, kind, namespace, name);
        let locations = locations.ok_or_else(|| unmeasured("the federation controller has not placed it"))?;
        let api = MetricsApi { client: &self.ctx.client, mapper: &self.ctx.mapper, namespace, selector };
        let pools;
        (pools, *gap) = members::measure(&api, &locations, metrics).await;
        let (spec_replicas, status_replicas, now) =
            (scale.spec_replicas(), scale.status_replicas(), Timestamp::now());
        let mut proposals = Vec::new();
        for pool in pools {
            let readings = Ok(pool.readings);
            let observed = Observed {
                autoscaler,
                spec_replicas,
                status_replicas,
                allows_zero: false,
                pods: &pool.pods,
                readings: &readings,
                now,
                instant: Instant::now(),
            };
            let highest = plan::plan(&observed, &History::default(), &self.flags).proposals.into_iter().max();
            proposals.push((highest, pool.pods, readings));
        }
        let busiest = proposals.into_iter().max_by_key(|(highest, ..)| *highest);
        let readings;
        (_, *pods, readings) =
            busiest.ok_or_else(|| unmeasured(gap.as_deref().unwrap_or("it has pods in no member")))?;
        selector::check_exclusive(selector, pods, &self.neighbors(autoscaler, pods))?;
        readings
    }

    /// The autoscalers that have the same target, or whose target may select one of `pods`.
    fn neighbors(&self, autoscaler: &HorizontalPodAutoscaler, pods: &[Arc<Pod>]) -> Vec<Neighbor> {
        let namespace = autoscaler.namespace();
        let mut all = self.by_target.get(&idle::target_key(namespace, target(autoscaler)));
        for labels in pods.iter().map(|pod| &pod.labels).collect::<HashSet<_>>() {
            let keys = self.selectors.lock().candidates(namespace, labels);
            all.extend(keys.iter().filter_map(|key| self.ctx.caches.horizontal_autoscalers.get(key)));
        }

        let states = self.states.lock();
        let neighbor = |other: &Arc<HorizontalPodAutoscaler>| {
            let key = other.key();
            let state = states.get(&key).filter(|state| state.is_about(other));
            let selector = state.and_then(|state| state.selector.clone());
            Neighbor { key, has_same_target: target(other) == target(autoscaler), selector }
        };
        selection::distinct(all).iter().map(neighbor).collect()
    }

    /// The target's pods as the API server has them. Fails if the autoscaler has changed since it was cached.
    async fn live_pods(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        scale: &Scale,
    ) -> Result<Vec<Arc<Pod>>, Error> {
        let options = client::ListOptions { labels: scale.selector().to_owned(), ..Default::default() };
        let pods = live::list(&self.ctx.client, autoscaler.namespace(), options, |_| true).await?;
        self.confirm(autoscaler).await.map(|()| pods)
    }

    /// Fails if the autoscaler has changed since it was cached.
    async fn confirm(&self, autoscaler: &HorizontalPodAutoscaler) -> Result<(), Error> {
        // Before Kubernetes 1.37, autoscalers have no generation.
        let live = self.ctx.api::<HorizontalPodAutoscaler>().get(&autoscaler.key()).await?;
        let is_same = live.is_some_and(|live| live.uid() == autoscaler.uid() && live.spec == autoscaler.spec);
        if is_same { Ok(()) } else { Err(live::changed(autoscaler)) }
    }

    /// Records the events and writes the status. Returns false if that write has to be retried.
    async fn publish(&self, autoscaler: &HorizontalPodAutoscaler, report: Report) -> bool {
        for (kind, reason, message) in report.events {
            self.ctx.recorder.event(reference(autoscaler), kind, reason, message);
        }
        if let Err(error) = self.write_status(autoscaler, report.status).await
            && !error.is_not_found()
        {
            self.ctx.warn(autoscaler, "FailedUpdateStatus", error.to_string());
            return false;
        }
        true
    }

    async fn write_status(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        mut status: HorizontalPodAutoscalerStatus,
    ) -> Result<(), Error> {
        if Gate::HPAGeneration.is_enabled() {
            status.observed_generation = autoscaler.metadata.generation;
        }
        if autoscaler.status.as_ref() == Some(&status) {
            return Ok(());
        }
        let api = self.ctx.api::<HorizontalPodAutoscaler>();
        let mut updated = HorizontalPodAutoscaler { status: Some(status), ..autoscaler.clone() };
        let mut result = api.update_status(&updated).await;
        // The next sync could not tell that this one has scaled, or when. But a stale cache must not erase ScaledToZero.
        if result.as_ref().is_err_and(Error::is_conflict)
            && let Ok(Some(live)) = api.get(&autoscaler.key()).await
            && live.uid() == autoscaler.uid()
            && (!is_scaled_to_zero(&live) || is_scaled_to_zero(autoscaler) || is_scaled_to_zero(&updated))
        {
            updated = HorizontalPodAutoscaler { status: updated.status, ..live };
            result = api.update_status(&updated).await;
        }
        result.map(|stored| self.ctx.caches.horizontal_autoscalers.observe(&stored))
    }
}
