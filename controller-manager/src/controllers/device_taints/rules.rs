//! DeviceTaintRules: which claims they taint, and their condition `EvictionInProgress`. Upstream:
//! `devicetainteviction.Controller` (`maybeUpdateRuleStatus`).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::Gate;
use client::{Cache, DeviceTaintRule, Error, Key, Next, Object, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use parking_lot::Mutex;

use super::{results, toleration_end, users};
use crate::caches::Caches;
use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::setup::Setup;
use crate::taints::NO_EXECUTE;
use crate::{conditions, live};

const CONDITION: &str = "EvictionInProgress";
/// The effect of a rule that only reports what it would evict.
const DRY_RUN: &str = "None";
/// The interval between a rule's status updates during an eviction. Each reads all claims.
const STATUS_PERIOD: Duration = Duration::from_secs(10);

/// A rule, and when it evicts the pods of some claim.
pub(super) type Eviction = (Arc<DeviceTaintRule>, Timestamp);

pub(super) struct Rules {
    ctx: Arc<Context>,
    /// Empty while the API server does not serve the kind.
    cache: Cache<DeviceTaintRule>,
    /// The rules whose status may have changed.
    queue: WorkQueue<Key>,
    /// By a rule's name, the pods that this process has evicted for it.
    evicted: Mutex<HashMap<String, usize>>,
}

impl Rules {
    /// Watches the rules if their gate is on. `claims` gets the claims that a changed rule selects or selected.
    pub(super) fn register(setup: &mut Setup, ctx: Arc<Context>, claims: &WorkQueue<Key>) -> Arc<Self> {
        let mut informer = DeviceTaintRule::informer(&setup.shared_client);
        let rules = Arc::new(Self {
            ctx,
            cache: informer.cache(),
            queue: WorkQueue::new(),
            evicted: Mutex::default(),
        });
        if !Gate::DRADeviceTaintRules.is_enabled() {
            return rules;
        }

        let (watcher, claims) = (rules.clone(), claims.clone());
        informer.add_event_handler(move |change| {
            let states = [&change.old, &change.new].map(Option::as_deref);
            let [old, new] = states.map(|rule| rule.map(|rule| (rule.metadata.generation, &rule.spec)));
            if old == new {
                return;
            }
            if change.new.is_none() {
                watcher.evicted.lock().remove(change.object().name());
            }

            watcher.queue.add(change.object().key());
            for rule in states.into_iter().flatten().filter(|rule| evicts(rule)) {
                let all = watcher.ctx.caches.resource_claims.list();
                let tainted = all.iter().filter(|claim| selected(rule, claim).next().is_some());
                tainted.for_each(|claim| claims.add(claim.key()));
            }
        });

        let drain = setup.drain.clone();
        setup.when_synced(move || drop(informer.start(&drain)));
        setup.workers("device-taint-rule-status", 1, &rules.queue).sync_keys::<Self, _, _>(
            |_, _| None,
            rules.clone(),
            Self::sync_status,
        );
        rules
    }

    /// The cached rules that evict the claim's pods.
    pub(super) fn evictions(&self, claim: &ResourceClaim, first_seen: Timestamp) -> Vec<Eviction> {
        let evicting = self.cache.list().into_iter().filter(|rule| evicts(rule));
        evicting.filter_map(|rule| deadline(&rule, claim, first_seen).map(|end| (rule, end))).collect()
    }

    /// When the rule, as the API server has it, evicts the claim's pods.
    pub(super) async fn live_deadline(
        &self,
        rule: &Key,
        claim: &ResourceClaim,
        first_seen: Timestamp,
    ) -> Result<Option<Timestamp>, Error> {
        let live = self.ctx.api::<DeviceTaintRule>().get(rule).await?;
        Ok(live.filter(evicts).and_then(|rule| deadline(&rule, claim, first_seen)))
    }

    /// Notes that these rules have evicted some more pods, or none yet, and schedules their status updates.
    pub(super) fn record(&self, evictions: &[Eviction], pods: usize) {
        let mut evicted = self.evicted.lock();
        for (rule, _) in evictions.iter().filter(|(rule, _)| self.cache.get(&rule.key()).is_some()) {
            *evicted.entry(rule.name().to_owned()).or_default() += pods;
            self.queue.add_after(rule.key(), STATUS_PERIOD);
        }
    }

    async fn sync_status(self: Arc<Self>, key: Key) -> Result<Next, Error> {
        let Some(rule) = self.cache.get(&key) else { return Ok(Next::Wait) };
        let is_reported = conditions::find(&rule.status.conditions, CONDITION)
            .is_some_and(|condition| condition.observed_generation == rule.metadata.generation);
        if rule.spec.taint.effect == DRY_RUN && is_reported {
            return Ok(Next::Wait);
        }

        let evicted = self.evicted.lock().get(rule.name()).copied().unwrap_or(0);
        let counts = Counts { evicted, ..count(&rule, &self.ctx.caches) };
        let mut updated = DeviceTaintRule::clone(&rule);
        conditions::set(&mut updated.status.conditions, condition(&rule, &counts, Timestamp::now()));

        if updated.status != rule.status {
            let written = self.ctx.api().update_status(&updated).await;
            live::ignore_not_found(written.map(|written| self.cache.observe_owned(written)))?;
        }
        // Pods that end by themselves bring no event for the rule.
        Ok(if evicts(&rule) && counts.pods > 0 { Next::After(STATUS_PERIOD) } else { Next::Wait })
    }
}

fn evicts(rule: &DeviceTaintRule) -> bool {
    rule.spec.taint.effect == NO_EXECUTE
}

fn selected<'a>(
    rule: &'a DeviceTaintRule,
    claim: &'a ResourceClaim,
) -> impl Iterator<Item = &'a DeviceRequestAllocationResult> {
    results(claim).iter().filter(move |result| rule.selects(&result.driver, &result.pool, &result.device))
}

/// When the rule would evict the claim's pods if its effect were NoExecute.
fn deadline(rule: &DeviceTaintRule, claim: &ResourceClaim, first_seen: Timestamp) -> Option<Timestamp> {
    let taint = || DeviceTaint { effect: NO_EXECUTE.to_owned(), ..rule.spec.taint.clone() };
    selected(rule, claim).filter_map(|result| toleration_end(result, &taint(), first_seen)).min()
}

/// What a rule affects.
#[derive(Default)]
struct Counts {
    published_devices: usize,
    allocated_devices: usize,
    /// The pods that are still to be evicted, or would be.
    pods: usize,
    namespaces: usize,
    evicted: usize,
}

fn count(rule: &DeviceTaintRule, caches: &Caches) -> Counts {
    let claims = caches.resource_claims.list();
    let tainted = claims.iter().filter(|claim| deadline(rule, claim, Timestamp::UNIX_EPOCH).is_some());
    let pods: HashSet<_> = tainted.flat_map(|claim| users(caches, claim)).map(|pod| pod.key()).collect();
    let namespaces: HashSet<_> = pods.iter().map(|pod| &pod.namespace).collect();

    Counts {
        published_devices: count_published(rule, &caches.resource_slices.list()),
        allocated_devices: claims.iter().map(|claim| selected(rule, claim).count()).sum(),
        pods: pods.len(),
        namespaces: namespaces.len(),
        evicted: 0,
    }
}

/// The selected devices in the newest generation of each pool.
fn count_published(rule: &DeviceTaintRule, slices: &[Arc<ResourceSlice>]) -> usize {
    let mut newest = HashMap::new();
    for spec in slices.iter().map(|slice| &slice.spec) {
        let devices = spec.devices.iter().flatten();
        let found =
            devices.filter(|device| rule.selects(&spec.driver, &spec.pool.name, &device.name)).count();

        let (generation, total) = newest.entry((&spec.driver, &spec.pool.name)).or_insert((i64::MIN, 0));
        if spec.pool.generation > *generation {
            (*generation, *total) = (spec.pool.generation, found);
        } else if spec.pool.generation == *generation {
            *total += found;
        }
    }
    newest.values().map(|(_, total)| total).sum()
}

/// The condition, with upstream's reasons and messages.
fn condition(rule: &DeviceTaintRule, counts: &Counts, now: Timestamp) -> Condition {
    let counted =
        |count: usize, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
    let namespaces = counted(counts.namespaces, "namespace", "different namespaces");
    let is_evicting = evicts(rule) && counts.pods > 0;

    let (reason, mut message) = match rule.spec.taint.effect.as_str() {
        NO_EXECUTE if is_evicting => {
            let pods = counted(counts.pods, "pod needs", "pods need");
            ("PodsPendingEviction", format!("{pods} to be evicted in {namespaces}."))
        }
        NO_EXECUTE if counts.evicted > 0 => ("Completed", String::new()),
        NO_EXECUTE => ("NotStarted", String::new()),
        DRY_RUN => {
            let published = counted(counts.published_devices, "published device", "published devices");
            let allocated = counted(counts.allocated_devices, "allocated device", "allocated devices");
            let pods = counted(counts.pods, "pod", "pods");
            let message = format!(
                "{published} selected. {allocated} selected. {pods} would be evicted in {namespaces} if the effect \
                 was NoExecute. This information will not be updated again. Recreate the DeviceTaintRule to trigger \
                 an update."
            );
            ("NoEffect", message)
        }
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    };
    if counts.evicted > 0 {
        let pods = counted(counts.evicted, "pod", "pods");
        message = format!("{message} {pods} evicted since starting the controller.");
    }

    let condition = conditions::new(CONDITION, is_evicting, reason, message.trim_start(), now);
    Condition { observed_generation: rule.metadata.generation, ..condition }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::fixtures::parse;

    #[test]
    fn a_rule_without_a_selector_selects_no_device() {
        for (selector, expected) in [
            (json!(null), false),
            (json!({}), true),
            (json!({"driver": "d", "pool": "p", "device": "gpu"}), true),
            (json!({"driver": "d", "pool": "other"}), false),
        ] {
            let rule: DeviceTaintRule = parse(&json!({"spec": {"deviceSelector": selector}}));
            assert_eq!(rule.selects("d", "p", "gpu"), expected, "{selector}");
        }
    }

    #[test]
    fn the_condition_counts_pending_and_evicted_pods() {
        let rule = parse(&json!({"spec": {"taint": {"effect": "NoExecute"}}}));
        let pending = "3 pods need to be evicted in 3 different namespaces. 1 pod evicted since starting the controller.";
        for (pods, evicted, expected) in [
            (0, 0, ["False", "NotStarted", ""]),
            (1, 0, ["True", "PodsPendingEviction", "1 pod needs to be evicted in 1 namespace."]),
            (3, 1, ["True", "PodsPendingEviction", pending]),
            (0, 2, ["False", "Completed", "2 pods evicted since starting the controller."]),
        ] {
            let counts = Counts { pods, namespaces: pods, evicted, ..Counts::default() };
            let condition = condition(&rule, &counts, Timestamp::UNIX_EPOCH);
            assert_eq!([condition.status, condition.reason, condition.message], expected);
        }
    }
}
