//! The scheduling cycle, as upstream's `schedule_one.go`: pops a pod, and selects and reserves a node under one lock.
//! API calls are left to tasks.

use std::sync::Arc;
use std::time::Duration;

use client::Object;
use tokio::time::Instant;
use tracing::{Instrument, Span, debug_span};

use super::binding_cycle::{CONFIRMATION_TIMEOUT, Reserved};
use super::state::{AttemptResources, State};
use super::{Scheduler, extender_cycle, failure, gang, recovery};
use crate::extenders::InterestedExtenders;
use crate::framework::{Attempt, DYNAMIC_RESOURCES, Filters, ScheduleResult, schedule_pod};
use crate::metrics;
use crate::node::PodInfo;
use crate::plugins::{dynamic_resources, volumes};

/// The loop lets other tasks have its thread after this many pods, or this much time.
const MAX_BATCH_PODS: usize = 32;
const MAX_BATCH_TIME: Duration = Duration::from_millis(1);

/// Why a batch has ended.
enum BatchEnd {
    /// Other tasks are due.
    Yield,
    /// No pod will be ready for so long.
    Idle(Duration),
    /// This pod is taken, and its attempt may have to wait for a PodGroup or an extender.
    Await(Arc<PodInfo>),
}

impl Scheduler {
    /// Places pods until the drain begins.
    pub(super) async fn run_loop(self: Arc<Self>) {
        Box::pin(gang::resume(&self)).await;
        while !self.drain.is_draining() {
            let end = self.schedule_batch();
            if let BatchEnd::Await(pod) = &end {
                let started_at = Instant::now();
                let attempted =
                    process::contained_object(pod.quarantine_key(), self.attempt_with_others(pod.clone()))
                        .instrument(span(pod))
                        .await;
                self.end_attempt(&mut self.shared.lock(), pod.clone(), started_at, attempted);
            }
            {
                let mut state = self.shared.lock();
                // The lock is not fair, so a backlog of pods would starve the watches and the bindings.
                state.yield_to_waiters();
                metrics::record_pending(state.queue.counts());
            }
            let unconfirmed = self.repeat_unconfirmed();
            let BatchEnd::Idle(idle) = end else {
                tokio::task::yield_now().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.drain.draining() => {}
                () = self.shared.queue_changed.notified() => {}
                () = tokio::time::sleep(idle.min(unconfirmed)) => {}
            }
        }
    }

    /// Schedules a batch of pods without yielding.
    fn schedule_batch(self: &Arc<Self>) -> BatchEnd {
        let started_at = Instant::now();
        for _ in 0..MAX_BATCH_PODS {
            let (mut state, now) = (self.shared.lock(), Instant::now());
            if now - started_at > MAX_BATCH_TIME {
                break;
            }
            match state.queue.take(now) {
                Ok(pod) if gang::placed_with(self, &pod).is_some() || self.extenders_of(&pod).decides() => {
                    return BatchEnd::Await(pod);
                }
                Ok(pod) => {
                    let attempted = span(&pod).in_scope(|| {
                        process::contain_object(&pod.quarantine_key(), || {
                            self.schedule_one(&mut state, pod.clone())
                        })
                    });
                    self.end_attempt(&mut state, pod, now, attempted);
                }
                Err(wait) => return BatchEnd::Idle(wait.unwrap_or(CONFIRMATION_TIMEOUT)),
            }
        }
        BatchEnd::Yield
    }

    /// Ends a pod's attempt, whatever its outcome.
    pub(super) fn end_attempt(
        self: &Arc<Self>,
        state: &mut State,
        pod: Arc<PodInfo>,
        started_at: Instant,
        attempted: Result<(), process::ObjectFailure>,
    ) {
        // An extender's latency is not the namespace's doing, and would suspend priority for all pods.
        if !self.extenders_of(&pod).decides() {
            state.queue.charge(&pod.key, started_at, Instant::now());
        }
        if let Err(failure) = attempted {
            metrics::record_attempt("error", &pod.signature().scheduler, started_at.elapsed());
            recovery::recover(self, state, pod, failure);
        }
        state.attempt_resources = AttemptResources::default();
    }

    async fn attempt_with_others(self: &Arc<Self>, pod: Arc<PodInfo>) {
        if gang::attempt(self, &pod).await {
            return;
        } else if self.extenders_of(&pod).decides() {
            return extender_cycle::attempt(self, pod).await;
        }
        let mut state = self.shared.lock();
        if state.queue.is_in_flight(&pod) {
            self.schedule_one(&mut state, pod);
        }
    }

    /// Upstream's `schedulingCycle`. API calls run in the background, so that a slow response holds up no other pod.
    fn schedule_one(self: &Arc<Self>, state: &mut State, pod: Arc<PodInfo>) {
        let (framework, started_at) = (self.frameworks.of(&pod), Instant::now());
        let decision = schedule_pod(framework, &pod, state.cluster.view());
        let result = match &decision {
            ScheduleResult::Place { .. } => "scheduled",
            ScheduleResult::Unschedulable(diagnosis) if diagnosis.error.is_some() => "error",
            ScheduleResult::Unschedulable(_) => "unschedulable",
        };
        metrics::record_attempt(result, &framework.profile.name, started_at.elapsed());
        match decision {
            ScheduleResult::Place { node } => match self.reserve(state, &pod, node) {
                Some(reserved) => self.start_binding(state, pod, reserved),
                None => state.queue.add_unschedulable(&pod, Instant::now()),
            },
            ScheduleResult::Unschedulable(diagnosis) => {
                let failure = failure::post_filter(self, state, &pod, &diagnosis);
                failure::spawn_handler(self, pod, failure);
            }
        }
    }

    /// Counts an in-flight pod on the node, with its volumes and devices, and requeues no pod. `None` if those have changed
    /// since the node was chosen.
    pub(super) fn reserve(&self, state: &mut State, pod: &Arc<PodInfo>, node: Arc<str>) -> Option<Reserved> {
        let cluster = state.cluster.view();
        let (chosen, filters) = (cluster.node(&node)?, &self.frameworks.of(pod).profile.filters);
        let volumes = if filters.contains(&"VolumeBinding") {
            volumes::reserve(pod, cluster, chosen)?
        } else {
            Vec::new()
        };
        let devices = match dynamic_resources::reserve(pod, &self.devices, chosen) {
            _ if !filters.contains(&DYNAMIC_RESOURCES) => Default::default(),
            // A resource that the node lacks, and that the profile ignores.
            None if !dynamic_resources::applies(pod, &self.devices) && self.fits(state, pod, &node) => {
                Default::default()
            }
            plan => plan?,
        };
        let nomination = cluster.nominations.get(&pod.key).cloned();
        state.cluster.assume(&node, pod, &volumes);
        for reservation in &devices.claims {
            if let Some(allocation) = &reservation.allocation {
                let key = reservation.claim.key();
                self.devices.inventory.write().assume(&key, allocation.clone());
                state.attempt_resources.devices.claims.push(reservation.clone());
            }
        }
        Some(Reserved { node, volumes, devices, nomination })
    }

    /// Binds a pod that was just reserved.
    pub(super) fn start_binding(
        self: &Arc<Self>,
        state: &mut State,
        pod: Arc<PodInfo>,
        mut reserved: Reserved,
    ) {
        state.requeue_for_freed(reserved.nomination.take().filter(|kept| kept.node != reserved.node));
        let (attempts, pods) =
            (state.queue.attempts(&pod.key), vec![(pod.clone(), reserved.devices.clone())]);
        recovery::spawn_for(self, "bind", pods, |scheduler| async move {
            scheduler.bind(pod, reserved, attempts).await
        });
    }

    pub(super) fn extenders_of(&self, pod: &PodInfo) -> InterestedExtenders<'_> {
        self.extenders.interested(|name| pod.usage.requests.extended.contains_key(name))
    }

    pub(super) fn fits(&self, state: &State, pod: &PodInfo, node: &str) -> bool {
        let cluster = state.cluster.view();
        let attempt = Attempt::pre_filter(self.frameworks.of(pod), pod, cluster).ok();
        attempt
            .zip(cluster.node(node))
            .is_some_and(|(attempt, node)| attempt.run_filters(node, Filters::All).is_none())
    }
}

fn span(pod: &PodInfo) -> Span {
    debug_span!("schedule", pod = %pod.key)
}
