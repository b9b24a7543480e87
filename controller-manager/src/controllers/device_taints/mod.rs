//! Deletes pods whose devices have a NoExecute taint that their claim does not tolerate, or no longer (KEP-5055).
//! Upstream: `devicetainteviction.Controller` (`handlePod`).
//!
//! Reads ResourceClaims, the ResourceSlices of their devices, DeviceTaintRules, and the pods that the claims are
//! reserved for.

mod rules;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Error, Key, ListOptions, Next, Object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::resource::v1::{
    Device, DeviceRequestAllocationResult, DeviceTaint, DeviceToleration, ResourceClaim, ResourceSlice,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::rules::{Eviction, Rules};
use super::resource_claims::plan::reserving_pods;
use crate::caches::Caches;
use crate::context::Context;
use crate::pods::Pod;
use crate::setup::Setup;
use crate::steps::Steps;
use crate::taints::NO_EXECUTE;
use crate::{caches, pod_control, pods};

const NAME: &str = "device-taint-eviction-controller";
const WORKERS: usize = 8;
/// The requeue delay when the live state does not confirm an eviction.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// How long one live list of a driver's slices confirms evictions. A list for each claim would make the cost of a
/// tainted pool quadratic.
const MAX_LIST_AGE: Duration = Duration::from_secs(1);

fn results(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    let allocation = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
    allocation.and_then(|allocation| allocation.devices.as_ref()?.results.as_deref()).unwrap_or_default()
}

fn is_in_pool(result: &DeviceRequestAllocationResult, slice: &ResourceSlice) -> bool {
    slice.spec.driver == result.driver && slice.spec.pool.name == result.pool
}

fn evicting(device: &Device) -> impl Iterator<Item = &DeviceTaint> {
    device.taints.iter().flatten().filter(|taint| taint.effect == NO_EXECUTE)
}

fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let matches = |wanted: &Option<String>, actual: &str| {
        wanted.as_deref().is_none_or(|it| it.is_empty() || it == actual)
    };
    let value = |value: &Option<String>| value.clone().unwrap_or_default();
    matches(&toleration.effect, &taint.effect)
        && matches(&toleration.key, &taint.key)
        && (toleration.operator.as_deref() == Some("Exists")
            || value(&toleration.value) == value(&taint.value))
}

/// Until when an allocated device tolerates a taint; `None` for ever. A taint without `timeAdded` counts from
/// `first_seen`.
fn toleration_end(
    result: &DeviceRequestAllocationResult,
    taint: &DeviceTaint,
    first_seen: Timestamp,
) -> Option<Timestamp> {
    let matching = result.tolerations.iter().flatten().filter(|toleration| tolerates(toleration, taint));
    // `None` sorts first: one toleration without a limit outweighs the others.
    let seconds = matching.map(|it| it.toleration_seconds).min().unwrap_or(Some(0))?;
    let since = taint.time_added.as_ref().map_or(first_seen, |time| time.0);
    Some(since.checked_add(SignedDuration::from_secs(seconds.max(0))).unwrap_or(Timestamp::MAX))
}

/// When the claim's pods must be evicted for a taint in a slice.
fn deadline(
    claim: &ResourceClaim,
    slices: &[Arc<ResourceSlice>],
    first_seen: Timestamp,
) -> Option<Timestamp> {
    let mut ends = Vec::new();
    for result in results(claim) {
        let pool = || slices.iter().filter(|slice| is_in_pool(result, slice));
        let newest = pool().map(|slice| slice.spec.pool.generation).max();
        let current = pool().filter(|slice| Some(slice.spec.pool.generation) == newest);
        let devices = current.flat_map(|slice| slice.spec.devices.iter().flatten());
        let taints = devices.filter(|device| device.name == result.device).flat_map(evicting);
        ends.extend(taints.filter_map(|taint| toleration_end(result, taint, first_seen)));
    }
    ends.into_iter().min()
}

/// The pods that run with the claim's devices, or are about to.
fn users(caches: &Caches, claim: &ResourceClaim) -> Vec<Arc<Pod>> {
    let pods =
        reserving_pods(claim).filter_map(|(key, uid)| caches.pods.get(&key).filter(|pod| pod.uid() == uid));
    pods.filter(|pod| pods::is_active(pod) && !pods::node_name(pod).is_empty()).collect()
}

pub(super) fn register(setup: &mut Setup) {
    let queue = super::queue_of(&mut setup.informers.resource_claims);
    setup.watch(&queue, move |change: &Change<Pod>, queue, _| {
        let [old, new] = [&change.old, &change.new].map(|pod| pod.as_deref().map_or("", pods::node_name));
        if old != new {
            pods::resource_claims(change.object()).for_each(|key| queue.add(key));
        }
    });
    let by_pool = setup
        .caches
        .resource_claims
        .index_many(|claim| results(claim).iter().map(|it| it.pool.clone()).collect());
    setup.watch(&queue, move |change: &Change<ResourceSlice>, queue, _| {
        let slices = [&change.old, &change.new].into_iter().flatten();
        if slices.flat_map(|slice| slice.spec.devices.iter().flatten()).flat_map(evicting).next().is_some() {
            let uses = |claim: &ResourceClaim| {
                results(claim).iter().any(|result| is_in_pool(result, change.object()))
            };
            by_pool
                .get(&change.object().spec.pool.name)
                .iter()
                .filter(|claim| uses(claim))
                .for_each(|claim| queue.add(claim.key()));
        }
    });
    let ctx = Arc::new(setup.context(NAME));
    let controller = Controller {
        rules: Rules::register(setup, ctx.clone(), &queue),
        ctx,
        first_seen: Mutex::default(),
        recent_lists: Default::default(),
    };
    setup.workers(NAME, WORKERS, &queue).sync_keys(
        caches::subject::<ResourceClaim>,
        controller,
        Controller::sync,
    );
}

struct Controller {
    ctx: Arc<Context>,
    rules: Arc<Rules>,
    /// Since when a claim has had a deadline.
    first_seen: Mutex<HashMap<Key, Timestamp>>,
    /// By driver.
    recent_lists: tokio::sync::Mutex<HashMap<String, SliceList>>,
}

struct SliceList {
    received: Instant,
    slices: Vec<Arc<ResourceSlice>>,
}

impl Controller {
    async fn sync(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(claim) = self.ctx.caches.resource_claims.get(&key) else {
            self.first_seen.lock().remove(&key);
            return Ok(Next::Wait);
        };
        let pools: BTreeSet<_> = results(&claim).iter().map(|result| result.pool.as_str()).collect();
        let slices: Vec<_> =
            pools.iter().flat_map(|pool| self.ctx.caches.resource_slices_by_pool.get(pool)).collect();
        let now = Timestamp::now();
        let first_seen = self.first_seen.lock().get(&key).copied().unwrap_or(now);
        let by_slices = deadline(&claim, &slices, first_seen);
        let by_rules = self.rules.evictions(&claim, first_seen);
        let Some(end) = by_rules.iter().map(|(_, end)| *end).chain(by_slices).min() else {
            if self.first_seen.lock().remove(&key).is_some() {
                users(&self.ctx.caches, &claim).iter().for_each(|pod| self.event(pod, "Cancelling deletion"));
            }
            return Ok(Next::Wait);
        };
        self.first_seen.lock().insert(key.clone(), first_seen);
        self.rules.record(&by_rules, 0);
        if end > now {
            return Ok(Next::After(end.duration_since(now).unsigned_abs()));
        }
        if users(&self.ctx.caches, &claim).is_empty() {
            return Ok(Next::Wait);
        }
        let Some(claim) = self.ctx.api::<ResourceClaim>().get(&key).await? else { return Ok(Next::Wait) };
        if !self.is_due(&claim, by_slices, &by_rules, first_seen, now).await? {
            return Ok(Next::After(RECHECK_DELAY));
        }

        let mut steps = Steps::default();
        for pod in users(&self.ctx.caches, &claim) {
            let (reason, message) =
                ("DeletionByDeviceTaintManager", "Device Taint manager: deleting due to NoExecute taint");
            if steps.record(pod_control::evict(&self.ctx, &pod, reason, message).await)?.is_some() {
                self.event(&pod, "Marking for deletion");
                self.rules.record(&by_rules, 1);
            }
        }
        steps.finish().map(|()| Next::Wait)
    }

    /// Whether the API server confirms one of the cached deadlines that have passed.
    async fn is_due(
        &self,
        claim: &ResourceClaim,
        by_slices: Option<Timestamp>,
        by_rules: &[Eviction],
        first_seen: Timestamp,
        now: Timestamp,
    ) -> Result<bool, Error> {
        let has_passed = |end: Option<Timestamp>| end.is_some_and(|end| end <= now);
        if has_passed(by_slices) && has_passed(deadline(claim, &self.live_slices(claim).await?, first_seen)) {
            return Ok(true);
        }

        for (rule, end) in by_rules {
            if *end <= now && has_passed(self.rules.live_deadline(&rule.key(), claim, first_seen).await?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn live_slices(&self, claim: &ResourceClaim) -> Result<Vec<Arc<ResourceSlice>>, Error> {
        let drivers: BTreeSet<_> = results(claim).iter().map(|result| result.driver.as_str()).collect();
        let mut slices = Vec::new();
        for driver in drivers {
            let mut lists = self.recent_lists.lock().await;
            lists.retain(|_, list| list.received.elapsed() < MAX_LIST_AGE);
            if let Some(list) = lists.get(driver) {
                slices.extend_from_slice(&list.slices);
                continue;
            }

            let options = ListOptions { fields: format!("spec.driver={driver}"), ..ListOptions::default() };
            let listed: Vec<_> =
                self.ctx.api::<ResourceSlice>().list("", &options).await?.into_iter().map(Arc::new).collect();
            slices.extend_from_slice(&listed);
            lists.insert(driver.to_owned(), SliceList { received: Instant::now(), slices: listed });
        }
        Ok(slices)
    }

    fn event(&self, pod: &Pod, message: &str) {
        self.ctx.normal(pod, "DeviceTaintManagerEviction", message);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn slice(generation: i64, device: &str, taint: Value) -> Arc<ResourceSlice> {
        let pool = json!({"name": "p", "generation": generation});
        let devices = json!([{"name": device, "taints": [taint]}]);
        serde_json::from_value(json!({"spec": {"driver": "d", "pool": pool, "devices": devices}})).unwrap()
    }

    fn end(tolerations: Value, slices: &[Arc<ResourceSlice>]) -> Option<i64> {
        let result = json!({"driver": "d", "pool": "p", "device": "gpu", "tolerations": tolerations});
        let claim = json!({"status": {"allocation": {"devices": {"results": [result]}}}});
        let first_seen = Timestamp::from_second(500).unwrap();
        deadline(&serde_json::from_value(claim).unwrap(), slices, first_seen).map(Timestamp::as_second)
    }

    #[test]
    fn tolerations_delay_or_prevent_the_eviction() {
        let taint =
            json!({"key": "k", "value": "v", "effect": "NoExecute", "timeAdded": "1970-01-01T00:01:40Z"});
        let any = |seconds: Option<i64>| json!({"operator": "Exists", "tolerationSeconds": seconds});
        for (tolerations, expected) in [
            (json!([]), Some(100)),
            (json!([{"key": "k", "value": "v"}]), None),
            (json!([{"key": "k", "value": "other"}]), Some(100)),
            (json!([{"key": "other", "operator": "Exists"}]), Some(100)),
            (json!([{"operator": "Exists", "effect": "NoSchedule"}]), Some(100)),
            (json!([any(Some(60)), any(Some(30))]), Some(130)),
            (json!([any(Some(60)), any(None)]), None),
            (json!([any(Some(-5))]), Some(100)),
        ] {
            assert_eq!(
                end(tolerations.clone(), &[slice(1, "gpu", taint.clone())]),
                expected,
                "{tolerations}"
            );
        }
    }

    #[test]
    fn only_current_evicting_taints_of_the_allocated_device_count() {
        let taint = |effect: &str| json!({"key": "k", "effect": effect});
        let tainted = || slice(1, "gpu", taint("NoExecute"));
        assert_eq!(end(json!([]), &[tainted()]), Some(500));
        assert_eq!(end(json!([]), &[slice(1, "gpu", taint("NoSchedule"))]), None);
        assert_eq!(end(json!([]), &[slice(1, "other", taint("NoExecute"))]), None);
        assert_eq!(end(json!([]), &[tainted(), slice(2, "gpu", taint("None"))]), None);
    }
}
