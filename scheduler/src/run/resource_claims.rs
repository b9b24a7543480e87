//! PreBind and Unreserve of the DynamicResources plugin: writes a pod's allocations and reservations to its claims,
//! waits for binding conditions, and undoes both.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use client::{DeviceTaintRule, Error, EventType, Key, ListOptions, Object, PatchKind};
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;
use tracing::warn;

use super::Scheduler;
use super::failure::whole_seconds;
use crate::cache::node_of;
use crate::devices::{
    ClaimVersion, FINALIZER, Reservation, allocation_of, conditions, consumers, extended, forbids,
    is_owned_by, is_same, results,
};
use crate::framework::ClusterEvent;
use crate::live::{Live, items};
use crate::node::PodInfo;
use crate::plugins::dynamic_resources::Plan;
use crate::unserved;

/// Attempts to write a claim that others keep changing, or with no response.
const MAX_ATTEMPTS: usize = 5;
/// Longer than an API server works on a request: a write that is not stored by then never will be.
const MAX_REQUEST_DURATION: Duration = Duration::from_secs(90);
/// How long past their timeout binding conditions are awaited if the allocation does not say when it was made.
const BINDING_CONDITIONS_GRACE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Locks over which claims are spread.
const LOCK_SHARDS: usize = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum ClaimError {
    #[error(transparent)]
    Api(#[from] client::Error),
    #[error("claim {0} got {1} in the meantime")]
    Changed(Key, &'static str),
    #[error("{0}")]
    Conditions(String),
    #[error("cannot list DeviceTaintRules: {0}")]
    UnknownTaints(client::Error),
    #[error("device {device} is tainted by DeviceTaintRule {rule}")]
    Tainted { device: String, rule: String },
}

impl ClaimError {
    fn is_transient(&self) -> bool {
        matches!(self, Self::Api(error) if error.is_conflict() || error.is_outcome_unknown())
    }
}

/// Pods that share a claim write it in turn, or all but one would conflict each time.
pub(super) struct ClaimLocks([Mutex<()>; LOCK_SHARDS], RandomState);

impl ClaimLocks {
    pub(super) fn new() -> Self {
        Self(std::array::from_fn(|_| Mutex::new(())), RandomState::new())
    }

    pub(super) async fn lock(&self, claim: &Key) -> MutexGuard<'_, ()> {
        self.0[self.1.hash_one(claim) as usize % LOCK_SHARDS].lock().await
    }
}

impl Scheduler {
    /// Writes the claims. Whatever happens, each allocation of the plan is in flight no longer than needed.
    pub(super) async fn store_claims(self: &Arc<Self>, pod: &PodInfo, plan: &Plan) -> Result<(), ClaimError> {
        let mut result = self.check_taint_rules(plan).await;
        for reservation in &plan.claims {
            let (key, mut written) = (reservation.claim.key(), None);
            if result.is_ok() {
                let _lock = self.claim_locks.lock(&key).await;
                for _ in 0..MAX_ATTEMPTS {
                    result = self.store_claim(pod, reservation, &mut written).await;
                    if !result.as_ref().is_err_and(ClaimError::is_transient) {
                        break;
                    }
                }
            }
            if let Some(allocation) = &reservation.allocation {
                self.finish_allocation(key, allocation.clone(), written);
            }
        }
        result?;
        if !plan.mappings.is_empty() {
            let claim = json!({"resourceClaimName": extended::claim_key(pod.object()).name, "requestMappings": plan.mappings});
            let patch =
                json!({"metadata": {"uid": pod.uid}, "status": {"extendedResourceClaimStatus": claim}});
            let _permit = self.calls.acquire().await;
            self.pods.patch_status(&pod.key, PatchKind::Strategic, &patch).await?;
        }
        Ok(())
    }

    /// Fails if a rule that the attempt did not know forbids one of its new allocations.
    async fn check_taint_rules(&self, plan: &Plan) -> Result<(), ClaimError> {
        let allocations = plan.claims.iter().filter_map(|reservation| reservation.allocation.as_deref());
        let devices: Vec<_> = allocations.flat_map(results).collect();
        let Some(cache) = self.taint_rules.as_ref().filter(|_| !devices.is_empty()) else { return Ok(()) };

        let rules =
            if unserved::require(cache).is_ok() { cache.list() } else { self.list_taint_rules().await? };
        for result in devices {
            if let Some(rule) = rules.iter().find(|rule| forbids(rule, result)) {
                let device = format!("{}/{}/{}", result.driver, result.pool, result.device);
                return Err(ClaimError::Tainted { device, rule: rule.name().to_owned() });
            }
        }
        Ok(())
    }

    async fn list_taint_rules(&self) -> Result<Vec<Arc<DeviceTaintRule>>, ClaimError> {
        let _permit = self.calls.acquire().await;
        match self.client.api::<DeviceTaintRule>().list("", &ListOptions::default()).await {
            Ok(rules) => Ok(rules.into_iter().map(Arc::new).collect()),
            // An API server of 1.36 has neither the kind nor the role that may read it.
            Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(Vec::new()),
            Err(error) => Err(ClaimError::UnknownTaints(error)),
        }
    }

    /// One attempt, from the live claim. `written` becomes the precondition of a write that may be applied.
    async fn store_claim(
        &self,
        pod: &PodInfo,
        reservation: &Reservation,
        written: &mut Option<ClaimVersion>,
    ) -> Result<(), ClaimError> {
        let _permit = self.calls.acquire().await;
        let key = reservation.claim.key();
        let mut claim = match Live::<ResourceClaim>::get(&self.client, &key).await? {
            None if reservation.claim.uid().is_empty() => {
                Live::create(&self.client, &*reservation.claim).await?
            }
            Some(live) if is_the_claim(&live.object, reservation, pod) && !live.object.is_terminating() => {
                live
            }
            _ => return Err(ClaimError::Changed(key, "deleted")),
        };

        let expected = reservation.allocation.as_deref().or(allocation_of(&reservation.claim));
        let new = match (allocation_of(&claim.object), &reservation.allocation) {
            (Some(stored), _) if expected.is_some_and(|expected| is_same(stored, expected)) => None,
            (Some(_), _) => return Err(ClaimError::Changed(key, "allocated elsewhere")),
            (None, None) => return Err(ClaimError::Changed(key, "deallocated elsewhere")),
            (None, Some(allocation)) => Some(AllocationResult::clone(allocation)),
        };
        if new.is_none() {
            // An earlier attempt stored it, which the watch may not have shown yet.
            *written = Some(ClaimVersion::within(&claim.object));
        }
        if new.is_none() && consumers(&claim.object).iter().any(|user| user.uid == *pod.uid) {
            return Ok(());
        }

        let mut finalizers = claim.object.metadata.finalizers.iter().flatten();
        if new.is_some() && !finalizers.any(|finalizer| finalizer == FINALIZER) {
            claim = claim
                .update(&self.client, |claim| {
                    items(&mut claim["metadata"]["finalizers"]).push(FINALIZER.into())
                })
                .await?;
        }

        let precondition = ClaimVersion::over(&claim.object);
        let update = claim.update_status(&self.client, |status| {
            if let Some(allocation) = new {
                let allocation_timestamp = Some(Time(whole_seconds(Timestamp::now())));
                status["allocation"] = json!(AllocationResult { allocation_timestamp, ..allocation });
            }
            items(&mut status["reservedFor"])
                .push(json!({"resource": "pods", "name": pod.key.name, "uid": pod.uid}));
        });
        let result = update.await;
        if result.as_ref().err().is_none_or(client::Error::is_outcome_unknown) {
            *written = Some(precondition);
        }
        Ok(result.map(drop)?)
    }

    /// Releases the devices once the watch has shown the outcome of the write, or the write is certainly lost.
    pub(super) fn finish_allocation(
        self: &Arc<Self>,
        key: Key,
        allocation: Arc<AllocationResult>,
        written: Option<ClaimVersion>,
    ) {
        if self.devices.inventory.write().finish(&key, &allocation, written) {
            return self.shared.requeue(ClusterEvent::Device);
        }
        let scheduler = self.clone();
        self.drain.spawn_until_drain("allocation", async move {
            loop {
                tokio::time::sleep(MAX_REQUEST_DURATION).await;
                if !scheduler.devices.inventory.read().holds(&key, &allocation) {
                    return;
                }
                let live = scheduler.client.api::<ResourceClaim>().get(&key).await;
                if live.is_ok_and(|live| live.as_ref().and_then(allocation_of).is_none()) {
                    scheduler.devices.inventory.write().finish(&key, &allocation, None);
                    return scheduler.shared.requeue(ClusterEvent::Device);
                }
            }
        });
    }

    /// Waits until the drivers have set the binding conditions of all devices.
    pub(super) async fn await_devices(
        &self,
        pod: &Arc<PodInfo>,
        node: &str,
        plan: &Plan,
    ) -> Result<(), ClaimError> {
        let (started_at, mut is_announced) = (Instant::now(), false);
        let timeout = self.frameworks.of(pod).profile.device_timeout + BINDING_CONDITIONS_GRACE;
        for reservation in &plan.claims {
            let allocation = reservation.allocation.as_deref().or(allocation_of(&reservation.claim));
            if !allocation.is_some_and(conditions::has_any) {
                continue;
            }
            while !self.is_ready(pod, reservation)? {
                if !std::mem::replace(&mut is_announced, true) {
                    let message = format!("waiting for binding conditions for device on node {node}");
                    self.recorder(pod).event(
                        pod.reference(),
                        EventType::Normal,
                        "BindingConditionsPending",
                        message,
                    );
                }
                if started_at.elapsed() > timeout || !self.is_assumed_after(POLL_INTERVAL, pod).await {
                    let name = reservation.claim.name();
                    return Err(ClaimError::Conditions(format!("device binding timeout: claim={name}")));
                }
            }
        }
        Ok(())
    }

    fn is_ready(&self, pod: &PodInfo, reservation: &Reservation) -> Result<bool, ClaimError> {
        let (inventory, key) = (self.devices.inventory.read(), reservation.claim.key());
        if inventory.is_in_flight(&key) {
            return Ok(false);
        }
        match inventory.claim(&key).filter(|claim| is_the_claim(claim, reservation, pod)) {
            Some(claim) => {
                conditions::are_met(claim, Timestamp::now(), self.frameworks.of(pod).profile.device_timeout)
                    .map_err(ClaimError::Conditions)
            }
            None => Err(ClaimError::Changed(key, "deleted")),
        }
    }

    /// Undoes the reservations of a pod whose binding failed. What stays is reused or freed by its next attempt.
    pub(super) async fn unreserve(&self, pod: &PodInfo, plan: &Plan) {
        for reservation in &plan.claims {
            let key = reservation.claim.key();
            let _lock = self.claim_locks.lock(&key).await;
            for attempt in 1..=MAX_ATTEMPTS {
                match self.unreserve_claim(pod, reservation).await {
                    Ok(()) => break,
                    Err(error) if error.is_transient() && attempt < MAX_ATTEMPTS => {}
                    Err(error) => {
                        warn!(pod = %pod.key, claim = %key, %error, "cannot undo a reservation");
                        break;
                    }
                }
            }
        }
    }

    async fn unreserve_claim(&self, pod: &PodInfo, reservation: &Reservation) -> Result<(), ClaimError> {
        let _permit = self.calls.acquire().await;
        let live = Live::<ResourceClaim>::get(&self.client, &reservation.claim.key()).await?;
        let Some(claim) = live.filter(|live| is_the_claim(&live.object, reservation, pod)) else {
            return Ok(());
        };
        // An earlier leader may have bound it.
        let live = self.pods.get(&pod.key).await?;
        if live.is_some_and(|live| *live.uid() == *pod.uid && node_of(&live).is_some()) {
            return Ok(());
        }
        let users = consumers(&claim.object);
        let own = users.iter().filter(|user| user.uid == *pod.uid).count();
        let timeout = self.frameworks.of(pod).profile.device_timeout;
        // Devices that the claim came with stay, unless they will never be ready.
        let is_spent = reservation.allocation.is_some()
            || conditions::are_met(&claim.object, Timestamp::now(), timeout).is_err();
        if own == users.len() && is_spent && (own > 0 || extended::is_generated(&claim.object)) {
            return Ok(self.deallocate(claim, pod).await?);
        }
        if own > 0 {
            claim
                .update_status(&self.client, |status| {
                    items(&mut status["reservedFor"]).retain(|user| user["uid"] != *pod.uid);
                })
                .await?;
        }
        Ok(())
    }

    /// Frees the devices of a claim that only this pod uses, and deletes one that we generated for it.
    /// It conflicts if the claim has changed.
    pub(super) async fn deallocate(&self, claim: Live<ResourceClaim>, pod: &PodInfo) -> Result<(), Error> {
        if extended::is_generated(&claim.object) && is_owned_by(&claim.object, &**pod.object()) {
            // Or a node that advertises the resource would wait for this claim.
            let patch =
                json!({"metadata": {"uid": pod.uid}, "status": {"extendedResourceClaimStatus": null}});
            self.pods.patch_status(&pod.key, PatchKind::Strategic, &patch).await?;

            let (key, uid) = (claim.object.key(), claim.object.uid().to_owned());
            claim
                .update(&self.client, |claim| {
                    items(&mut claim["metadata"]["finalizers"]).retain(|finalizer| finalizer != FINALIZER);
                })
                .await?;
            return self.client.api::<ResourceClaim>().delete(&key, &uid).await;
        }

        let update = claim.update_status(&self.client, |status| {
            if let Some(fields) = status.as_object_mut() {
                fields.retain(|name, _| !matches!(name.as_str(), "allocation" | "reservedFor" | "devices"));
            }
        });
        update.await.map(drop)
    }
}

/// Whether it is the claim of the decision, and not a recreated one.
fn is_the_claim(claim: &ResourceClaim, reservation: &Reservation, pod: &PodInfo) -> bool {
    match reservation.claim.uid() {
        "" => crate::devices::is_owned_by(claim, &**pod.object()),
        uid => claim.uid() == uid,
    }
}
