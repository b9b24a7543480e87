//! The binding cycle, as upstream's `bindingCycle`: PreBind for volumes and devices, then the Binding, repeated until
//! its outcome is known.

use std::sync::{Arc, Weak};
use std::time::Duration;

use api::volume::{SELECTED_NODE, is_bound_to, selected_node};
use client::{EventType, Key, Object, Target, WriteOptions, reference};
use k8s_openapi::api::core::v1::Pod;
use process::error_chain;
use serde_json::json;
use tokio::time::Instant;
use tracing::warn;

use super::failure::{self, SchedulingFailure};
use super::{Scheduler, recovery};
use crate::cache::{Placed, Reservation, node_of};
use crate::live::Live;
use crate::metrics;
use crate::node::PodInfo;
use crate::plugins::dynamic_resources::Plan;
use crate::plugins::volumes::{is_bound, is_reached, volume_name};

/// The delay before a binding with an unknown outcome is sent again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The retry delay for an extender, which may reject a second call while it works on the first.
const EXTENDER_RETRY_DELAY: Duration = Duration::from_secs(10);
/// A binding that the watch has not shown by then is sent again: a restore may have undone it.
pub(super) const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

/// What was set aside for an assumed pod.
pub(super) struct Reserved {
    pub(super) node: Arc<str>,
    pub(super) volumes: Vec<Reservation>,
    pub(super) devices: Plan,
    /// The pod's nomination before it was assumed.
    pub(super) nomination: Option<Placed>,
}

impl Reserved {
    /// Whether anything must be written and awaited before the binding.
    pub(super) fn has_claims(&self) -> bool {
        !self.volumes.is_empty() || !self.devices.claims.is_empty()
    }
}

/// A binding that was stored. The pod is dropped once the watch shows it.
pub(super) struct UnconfirmedBinding {
    due: Instant,
    pod: Weak<PodInfo>,
    reserved: Reserved,
}

enum BindOutcome {
    /// The pod is bound to this node, which is another if somebody else bound it first.
    Bound(Arc<str>),
    Rejected(String),
    /// The binding may have been stored, or still be on its way. It is repeated after this time.
    Unknown(String, Duration),
}

const VOLUME_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Marks a volume whose claim no user chose, so that the binder may undo the choice.
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

#[derive(Debug, thiserror::Error)]
pub(super) enum VolumeError {
    #[error(transparent)]
    Api(#[from] client::Error),
    #[error("persistentvolumeclaim {0:?} {1}")]
    Claim(String, &'static str),
    #[error("provisioning failed for PVC {0:?}")]
    Provisioning(String),
}

impl Scheduler {
    /// Binds an assumed pod. It counts on its node until the watch reports on it or the binding has
    /// certainly failed, so that its capacity is never given away twice.
    pub(super) async fn bind(
        self: &Arc<Self>,
        pod: Arc<PodInfo>,
        reserved: Reserved,
        attempts: Option<(u32, Instant)>,
    ) {
        let Reserved { node, volumes, devices, .. } = &reserved;
        // Boxed, so that the task of a pod without claims stays small.
        if reserved.has_claims()
            && let Err(message) = Box::pin(self.pre_bind(&pod, node, volumes, devices)).await
        {
            return Box::pin(self.handle_binding_failure(
                &pod,
                devices,
                SchedulingFailure::of_binding(message),
            ))
            .await;
        }
        self.send_binding(pod, reserved, attempts).await;
    }

    /// Sends the binding until its outcome is known. With `attempts`, its success is announced.
    pub(super) async fn send_binding(
        &self,
        pod: Arc<PodInfo>,
        reserved: Reserved,
        attempts: Option<(u32, Instant)>,
    ) {
        let node = &reserved.node;
        let actual = loop {
            let permit = self.calls.acquire().await;
            // Boxed once it has its permit, since thousands may wait for one.
            let outcome = Box::pin(self.try_bind(&pod, node)).await;
            drop(permit);
            let retry_delay = match outcome {
                BindOutcome::Bound(actual) => break actual,
                BindOutcome::Rejected(error) => {
                    let failure = SchedulingFailure::of_binding(format!("Binding rejected: {error}"));
                    return Box::pin(self.handle_binding_failure(&pod, &reserved.devices, failure)).await;
                }
                BindOutcome::Unknown(error, retry_delay) => {
                    warn!(pod = %pod.key, %node, %error, "the outcome of a binding is unknown; retrying");
                    retry_delay
                }
            };
            if !Box::pin(self.is_assumed_after(retry_delay, &pod)).await {
                if Box::pin(self.is_bound_to(&pod, node)).await {
                    self.record_scheduled(&pod, node, attempts);
                }
                return;
            }
        };
        if actual != *node {
            let mut state = self.shared.lock();
            if state.cluster.is_assumed(&pod) {
                state.move_to(&actual, pod.clone());
            }
        } else {
            self.record_scheduled(&pod, node, attempts);
        }
        let mut unconfirmed = self.unconfirmed.lock();
        while unconfirmed.pop_front_if(|first| first.pod.strong_count() == 0).is_some() {}
        unconfirmed.push_back(UnconfirmedBinding {
            due: Instant::now() + CONFIRMATION_TIMEOUT,
            pod: Arc::downgrade(&pod),
            reserved,
        });
    }

    fn record_scheduled(&self, pod: &PodInfo, node: &str, attempts: Option<(u32, Instant)>) {
        let Some(attempts) = attempts else { return };
        metrics::record_binding(attempts);
        let message = format!("Successfully assigned {} to {node}", pod.key);
        self.recorder(pod).event(pod.reference(), EventType::Normal, "Scheduled", message);
    }

    /// Whether a pod that is no longer assumed was bound to this node.
    async fn is_bound_to(&self, pod: &PodInfo, node: &str) -> bool {
        let placed = self.shared.lock().cluster.placed(&pod.key).map(|placed| placed.info.clone());
        if let Some(placed) = placed {
            return placed.uid == pod.uid && placed.node.as_deref() == Some(node);
        }
        // The cache keeps no pod that has finished.
        let _permit = self.calls.acquire().await;
        let live = self.pods.get(&pod.key).await.ok().flatten();
        live.is_some_and(|live| *live.uid() == *pod.uid && node_of(&live) == Some(node))
    }

    /// Sends the bindings again that the watch is late to show. Returns how long no other can be.
    pub(super) fn repeat_unconfirmed(self: &Arc<Self>) -> Duration {
        let now = Instant::now();
        loop {
            let mut unconfirmed = self.unconfirmed.lock();
            let Some(UnconfirmedBinding { pod, reserved, .. }) =
                unconfirmed.pop_front_if(|first| first.due <= now)
            else {
                return unconfirmed.front().map_or(CONFIRMATION_TIMEOUT, |first| first.due - now);
            };
            drop(unconfirmed);
            if let Some(pod) = pod.upgrade().filter(|pod| self.shared.lock().cluster.is_assumed(pod)) {
                let pods = vec![(pod.clone(), Plan::default())];
                recovery::spawn_for(self, "bind", pods, |scheduler| async move {
                    scheduler.send_binding(pod, reserved, None).await
                });
            }
        }
    }

    /// The PreBind stage: stores the volumes and devices chosen for the pod, and waits until they are usable.
    pub(super) async fn pre_bind(
        self: &Arc<Self>,
        pod: &Arc<PodInfo>,
        node: &str,
        volumes: &[Reservation],
        devices: &Plan,
    ) -> Result<(), String> {
        let of_devices = |error| format!("running PreBind plugin \"DynamicResources\": {error}");
        let of_volumes =
            |error| format!("running PreBind plugin \"VolumeBinding\": binding volumes: {error}");
        self.publish_nomination(pod, node).await;
        self.store_claims(pod, devices).await.map_err(of_devices)?;
        self.bind_volumes(pod, node, volumes).await.map_err(of_volumes)?;
        self.await_devices(pod, node, devices).await.map_err(of_devices)
    }

    /// Waits, and returns whether the pod is still assumed and the drain has not begun.
    pub(super) async fn is_assumed_after(&self, delay: Duration, pod: &Arc<PodInfo>) -> bool {
        let is_running = tokio::time::timeout(delay, self.drain.draining()).await.is_err();
        is_running && self.shared.lock().cluster.is_assumed(pod)
    }

    async fn try_bind(&self, pod: &PodInfo, node: &Arc<str>) -> BindOutcome {
        let by_extender = self.extenders_of(pod).bind(&pod.key, &pod.uid, node).await;
        let (error, may_be_stored) = match &by_extender {
            Ok(true) => return BindOutcome::Bound(node.clone()),
            Err(error) => (error_chain(error), error.is_outcome_unknown()),
            Ok(false) => match self.post_binding(pod, node).await {
                Ok(()) => return BindOutcome::Bound(node.clone()),
                Err(error) => (error.to_string(), error.is_outcome_unknown()),
            },
        };
        let retry_delay = if by_extender.is_err() { EXTENDER_RETRY_DELAY } else { RETRY_DELAY };
        // Once the leader stops writing, all waiting bindings fail. Reading their pods would only delay the handover.
        if self.drain.is_draining() {
            return BindOutcome::Rejected(error);
        }
        // Even a conflict may be with an earlier attempt of our own.
        let Ok(live) = self.pods.get(&pod.key).await else { return BindOutcome::Unknown(error, retry_delay) };
        match live.as_ref().filter(|live| *live.uid() == *pod.uid).map(node_of) {
            Some(Some(actual)) => BindOutcome::Bound(actual.into()),
            Some(None) if may_be_stored => {
                if by_extender.is_err() {
                    failure::report_delay(
                        self,
                        pod,
                        node,
                        format!("Binding to {node} is unconfirmed: {error}"),
                    )
                    .await;
                }
                BindOutcome::Unknown(error, retry_delay)
            }
            _ => BindOutcome::Rejected(error),
        }
    }

    async fn post_binding(&self, pod: &PodInfo, node: &str) -> Result<(), client::Error> {
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": {"name": pod.key.name, "namespace": pod.key.namespace, "uid": pod.uid},
            "target": {"kind": "Node", "name": node},
        });
        let target = Target::of::<Pod>().in_namespace(&pod.key.namespace).named(&pod.key.name).sub("binding");
        self.client.create(&target, binding.to_string().into(), &WriteOptions::default()).await.map(drop)
    }

    /// Frees the pod's capacity and devices, reports why, and queues the pod again.
    async fn handle_binding_failure(&self, pod: &Arc<PodInfo>, devices: &Plan, failure: SchedulingFailure) {
        if self.drain.is_draining() || !self.shared.lock().forget_assumed(pod) {
            return;
        }
        warn!(pod = %pod.key, error = failure.message, "cannot bind the pod");
        metrics::ATTEMPTS.with_label_values(&["error", &pod.signature().scheduler]).inc();
        self.unreserve(pod, devices).await;
        failure::handle(self, pod, failure).await;
    }

    /// Stores the reservations and waits until all their claims are bound.
    async fn bind_volumes(
        &self,
        pod: &Arc<PodInfo>,
        node: &str,
        reservations: &[Reservation],
    ) -> Result<(), VolumeError> {
        for reservation in reservations {
            self.store_reservation(reservation).await?;
        }
        let (started_at, timeout) = (Instant::now(), self.frameworks.of(pod).profile.volume_timeout);
        for reservation in reservations {
            while !self.is_fulfilled(reservation, node)? {
                if started_at.elapsed() > timeout || !self.is_assumed_after(VOLUME_POLL_INTERVAL, pod).await {
                    return Err(VolumeError::Claim(
                        reservation.claim.name().to_owned(),
                        "was not bound in time",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Stores one reservation. It conflicts if the object has changed since the attempt.
    async fn store_reservation(
        &self,
        Reservation { claim, volume, node }: &Reservation,
    ) -> Result<(), client::Error> {
        let _permit = self.calls.acquire().await;
        match volume {
            Some(volume) if !is_bound_to(volume, claim) => {
                let live = Live::unchanged_since(&self.client, &**volume).await?;
                let update = live.update(&self.client, |volume| {
                    volume["spec"]["claimRef"] = json!(reference(&**claim));
                    volume["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
                });
                let stored = update.await?;
                self.volumes.volumes.observe_owned(stored.object);
            }
            None if selected_node(claim).is_none() => {
                let live = Live::unchanged_since(&self.client, &**claim).await?;
                let update = live.update(&self.client, |claim| {
                    claim["metadata"]["annotations"][SELECTED_NODE] = json!(node)
                });
                let stored = update.await?;
                self.volumes.claims.observe_owned(stored.object);
            }
            _ => {}
        }
        Ok(())
    }

    fn is_fulfilled(&self, reservation: &Reservation, node: &str) -> Result<bool, VolumeError> {
        let error = |why| VolumeError::Claim(reservation.claim.name().to_owned(), why);
        let claim = self.volumes.claims.get(&reservation.claim.key());
        let claim = claim
            .filter(|claim| claim.uid() == reservation.claim.uid())
            .ok_or_else(|| error("was deleted"))?;
        let node = self.shared.lock().cluster.view().node(node).cloned();
        let node = node.ok_or_else(|| error("waited for a node that was deleted"))?;
        let volume = |name: &str| self.volumes.volumes.get(&Key::new("", name));
        if is_bound(&claim) {
            return match volume_name(&claim).and_then(volume) {
                Some(volume) if !is_reached(&volume, &node) => {
                    Err(error("got a volume that the node cannot reach"))
                }
                found => Ok(found.is_some()),
            };
        }
        match &reservation.volume {
            Some(chosen) if !volume(chosen.name()).is_some_and(|now| is_bound_to(&now, &claim)) => {
                Err(error("lost the volume that was reserved for it"))
            }
            // A provisioner that cannot serve the node removes the annotation.
            None if selected_node(&claim) != Some(node.name()) => {
                Err(VolumeError::Provisioning(claim.name().to_owned()))
            }
            _ => Ok(false),
        }
    }
}
