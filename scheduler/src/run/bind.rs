//! Binds a pod to the node that was chosen for it, once its volumes and devices are there.

use std::sync::Arc;
use std::time::Duration;

use client::{Error, EventType, Object, Target, WriteOptions, reference};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use tracing::warn;

use super::refuse::Refusal;
use super::{NAME, Scheduler};
use crate::cache::{Reservation, node_of};
use crate::framework::Event;
use crate::metrics;
use crate::node::PodInfo;
use crate::plugins::dynamic_resources::Plan;

/// Between bindings whose outcome is unknown.
const RETRY: Duration = Duration::from_secs(1);
/// A binding that the watch has not shown by then is sent again: a restore may have undone it.
const CONFIRMATION: Duration = Duration::from_secs(30);

enum Outcome {
    /// To this node, which is another if somebody else was first.
    Bound(String),
    Rejected(Error),
    /// The binding may have been stored, or still be on its way.
    Unknown(Error),
}

impl Scheduler {
    /// Binds an assumed pod. It counts on its node until the watch reports on it or the binding has
    /// certainly failed, so that its room is never given away twice.
    pub(super) async fn bind(
        self: &Arc<Self>,
        pod: &Arc<PodInfo>,
        node: &str,
        volumes: &[Reservation],
        devices: &Plan,
        attempts: Option<(u32, tokio::time::Instant)>,
    ) {
        // Boxed, so that the task of a pod without claims stays small.
        let has_claims = !volumes.is_empty() || !devices.claims.is_empty();
        if has_claims && let Err(message) = Box::pin(self.prepare(pod, node, volumes, devices)).await {
            return Box::pin(self.abandon(pod, devices, message)).await;
        }
        let mut is_announced = false;
        loop {
            let delay = match self.try_bind(pod, node).await {
                Outcome::Bound(actual) => {
                    if actual != node {
                        self.shared.cluster.lock().move_assumed(pod, &actual);
                        self.shared.wake(Event::PodGone);
                    } else if !std::mem::replace(&mut is_announced, true) {
                        attempts.into_iter().for_each(metrics::bound);
                        let message = format!("Successfully assigned {} to {node}", pod.key);
                        self.recorder.event(reference(&*pod.pod), EventType::Normal, "Scheduled", message);
                    }
                    CONFIRMATION
                }
                Outcome::Rejected(error) => {
                    return Box::pin(self.abandon(pod, devices, format!("Binding rejected: {error}"))).await;
                }
                Outcome::Unknown(error) => {
                    warn!(pod = %pod.key, node, %error, "the outcome of a binding is unknown; trying again");
                    RETRY
                }
            };
            if !self.is_assumed_after(delay, pod).await {
                return;
            }
        }
    }

    /// Stores what was chosen for the pod's claims, and waits until it is usable.
    async fn prepare(
        self: &Arc<Self>,
        pod: &Arc<PodInfo>,
        node: &str,
        volumes: &[Reservation],
        devices: &Plan,
    ) -> Result<(), String> {
        let of_devices = |error| format!("running PreBind plugin \"DynamicResources\": {error}");
        let of_volumes =
            |error| format!("running PreBind plugin \"VolumeBinding\": binding volumes: {error}");
        self.store_claims(pod, devices).await.map_err(of_devices)?;
        self.bind_volumes(pod, node, volumes).await.map_err(of_volumes)?;
        self.await_devices(pod, node, devices).await.map_err(of_devices)
    }

    /// Waits; `false` if the pod is no longer ours to bind.
    pub(super) async fn is_assumed_after(&self, delay: Duration, pod: &Arc<PodInfo>) -> bool {
        let goes_on = tokio::time::timeout(delay, self.drain.begun()).await.is_err();
        goes_on && self.shared.cluster.lock().is_assumed(pod)
    }

    async fn try_bind(&self, pod: &PodInfo, node: &str) -> Outcome {
        let _turn = self.calls.acquire().await;
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": {"name": pod.key.name, "namespace": pod.key.namespace, "uid": pod.pod.uid()},
            "target": {"kind": "Node", "name": node},
        });
        let target = Target::of::<Pod>().in_namespace(&pod.key.namespace).named(&pod.key.name).sub("binding");
        let Err(error) =
            self.client.create(&target, binding.to_string().into(), &WriteOptions::default()).await
        else {
            return Outcome::Bound(node.to_owned());
        };
        // Even a conflict may be with an earlier attempt of our own.
        let Ok(live) = self.pods.get(&pod.key).await else { return Outcome::Unknown(error) };
        match live.as_ref().filter(|live| live.uid() == pod.pod.uid()).map(node_of) {
            Some(Some(actual)) => Outcome::Bound(actual.to_owned()),
            Some(None) if error.is_outcome_unknown() => Outcome::Unknown(error),
            _ => Outcome::Rejected(error),
        }
    }

    /// Frees the pod's room and devices, reports why, and queues the pod again.
    async fn abandon(&self, pod: &Arc<PodInfo>, devices: &Plan, message: String) {
        if self.drain.has_begun() || !self.shared.cluster.lock().take_back(pod) {
            return;
        }
        warn!(pod = %pod.key, error = message, "cannot bind");
        metrics::ATTEMPTS.with_label_values(&["error", NAME]).inc();
        self.shared.wake(Event::PodGone);
        self.unreserve(pod, devices).await;
        self.refuse(pod, Refusal::error(message)).await;
    }
}
