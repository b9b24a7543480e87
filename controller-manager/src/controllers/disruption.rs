//! PodDisruptionBudgets: computes how many of their pods may be evicted now. Upstream: `DisruptionController`
//! (`trySync`).
//!
//! Reads the budget, the pods it selects, and the size of their owners.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api::selector::Labels;
use client::{Change, Error, Key, Next, Object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, OwnerReference, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tokio::time::Instant;

use crate::context::Context;
use crate::int_or_percent::{Round, scaled_value, total};
use crate::pods::Pod;
use crate::setup::Setup;
use crate::{batch, pods, selection};

const NAME: &str = "disruption-controller";
/// How long an entry stays in `disruptedPods` if its pod is never deleted.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

pub(super) fn register(setup: &mut Setup) {
    super::stale_disruptions::register(setup);
    let queue = super::queue_of(&mut setup.informers.disruption_budgets);
    setup.watch(&queue, move |change: &Change<Pod>, queue, caches| {
        if change.old.as_deref().map(status_inputs) == change.new.as_deref().map(status_inputs) {
            return;
        }
        for pod in [&change.old, &change.new].into_iter().flatten() {
            for budget in selection::candidates(&caches.budgets_by_selector, pod.namespace(), &pod.labels) {
                let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
                if let Some(selector) =
                    selector.filter(|selector| selection::may_select(selector, &pod.labels))
                {
                    let required = selector.match_labels.as_ref();
                    // Until the next sync, evictions would count on a pod that is no longer healthy.
                    let is_urgent = is_healthy(&change.old) && !is_healthy(&change.new);
                    let size = selection::estimate(&caches.pods_by_label, pod.namespace(), required);
                    batch::add(queue, budget.key(), if is_urgent { 0 } else { size });
                }
            }
        }
    });
    let ctx = setup.context("controllermanager");
    let workers = setup.flags.concurrent_disruption_syncs.into();
    setup.workers(NAME, workers, &queue).skip_templates().sync_objects(ctx, sync);
}

fn selector(budget: &PodDisruptionBudget) -> Option<Labels> {
    Labels::from_object(budget.spec.as_ref()?.selector.as_ref()?).ok()
}

/// Everything about a pod that a budget's status depends on.
fn status_inputs(pod: &Pod) -> impl PartialEq + '_ {
    (pod.uid(), &pod.labels, &pod.owners, pod.is_terminating(), pods::is_ready(pod))
}

fn is_healthy(pod: &Option<Arc<Pod>>) -> bool {
    pod.as_ref().is_some_and(|pod| pods::is_ready(pod) && !pod.is_terminating())
}

/// The budget's status, and the time until the next entry of `disruptedPods` expires. `wanted` is the sum of the
/// replicas of the pods' owners.
fn plan(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    wanted: i32,
    now: Timestamp,
) -> (PodDisruptionBudgetStatus, Option<Duration>) {
    let before = budget.status.clone().unwrap_or_default();
    let spec = budget.spec.clone().unwrap_or_default();
    let present = i32::try_from(pods.len()).unwrap_or(i32::MAX);
    let (expected, desired) = match (&spec.max_unavailable, &spec.min_available) {
        (Some(max), _) => (wanted, wanted.saturating_sub(scaled_value(Some(max), wanted, Round::Up)).max(0)),
        (None, Some(IntOrString::Int(min))) => (present, *min),
        (None, Some(min)) => (wanted, scaled_value(Some(min), wanted, Round::Up)),
        (None, None) => (0, 0),
    };
    let expiry = |time: &Time| time.0.checked_add(DELETION_TIMEOUT).unwrap_or(Timestamp::MAX);
    let mut disrupted = before.disrupted_pods.unwrap_or_default();
    let staying = pods.iter().filter(|pod| !pod.is_terminating() && disrupted.contains_key(pod.name()));
    let staying: HashSet<_> = staying.map(|pod| pod.name()).collect();
    disrupted.retain(|name, time| expiry(time) > now && staying.contains(name.as_str()));
    let recheck = disrupted.values().map(expiry).min();
    let is_healthy =
        |pod: &&Arc<Pod>| !pod.is_terminating() && !disrupted.contains_key(pod.name()) && pods::is_ready(pod);
    let healthy = i32::try_from(pods.iter().filter(is_healthy).count()).unwrap_or(i32::MAX);
    let allowed = if expected > 0 { (healthy - desired).max(0) } else { 0 };
    let status = PodDisruptionBudgetStatus {
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        expected_pods: Some(expected),
        disruptions_allowed: Some(allowed),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        observed_generation: budget.metadata.generation,
        conditions: Some(conditions(before.conditions, allowed, budget.metadata.generation, now)),
    };
    (status, recheck.map(|time| Duration::try_from(time.duration_since(now)).unwrap_or_default()))
}

fn conditions(
    before: Option<Vec<Condition>>,
    allowed: i32,
    generation: Option<i64>,
    now: Timestamp,
) -> Vec<Condition> {
    let (status, reason) =
        if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    let mut conditions = before.unwrap_or_default();
    let mut new = Condition {
        type_: "DisruptionAllowed".to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: String::new(),
        observed_generation: generation,
        last_transition_time: now.into(),
    };
    match conditions.iter_mut().find(|condition| condition.type_ == new.type_) {
        Some(known) => {
            if known.status == new.status {
                new.last_transition_time = known.last_transition_time.clone();
            }
            *known = new;
        }
        None => conditions.push(new),
    }
    conditions
}

fn needs_scale(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

async fn sync(ctx: Arc<Context>, budget: Arc<PodDisruptionBudget>) -> Result<Next, Error> {
    let select =
        |selector: Labels| selection::select(&ctx.caches.pods_by_label, budget.namespace(), &selector);
    let pods = selector(&budget).map(select).unwrap_or_default();
    if pods.is_empty() {
        ctx.normal(&*budget, "NoPods", "No matching pods found");
    }
    let wanted = if budget.spec.as_ref().is_some_and(needs_scale) {
        expected_scale(&ctx, &budget, &pods).await
    } else {
        Ok(0)
    };
    let (status, recheck) = match &wanted {
        Ok(wanted) => plan(&budget, &pods, *wanted, Timestamp::now()),
        Err(error) => {
            let message = format!("Failed to calculate the number of expected pods: {error}");
            ctx.warn(&*budget, "CalculateExpectedPodCountFailed", message);
            (fail_safe_status(&budget, error, Timestamp::now()), None)
        }
    };
    if budget.status.as_ref() != Some(&status) {
        let updated = PodDisruptionBudget { status: Some(status), ..PodDisruptionBudget::clone(&budget) };
        ctx.update_status(&updated).await?;
    }
    // An error leaves `disruptionsAllowed` at 0, so it has to be retried.
    wanted.map(|_| recheck.map_or(Next::Wait, Next::After))
}

/// The sum of the desired replicas of these pods' owners. Upstream: `getExpectedScale`.
async fn expected_scale(
    ctx: &Context,
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
) -> Result<i32, Error> {
    let mut owners = BTreeMap::new();
    for (owner, pod) in pods.iter().filter_map(|pod| Some((pod.controller()?, pod.name()))) {
        owners.entry(&owner.uid).or_insert((owner, pod));
    }
    if pods.iter().any(|pod| pod.controller().is_none()) {
        ctx.warn(budget, "UnmanagedPods", unmanaged_message(budget));
    }
    let mut wanted = BTreeMap::new();
    for (owner, pod) in owners.into_values() {
        let (uid, replicas) = scale(ctx, budget.namespace(), owner, pod).await?;
        wanted.insert(uid, replicas);
    }
    Ok(total(wanted.into_values()))
}

/// The UID and desired replicas of the workload behind a pod's owner: for a ReplicaSet, its Deployment if it has
/// one.
async fn scale(
    ctx: &Context,
    namespace: &str,
    owner: &OwnerReference,
    pod: &str,
) -> Result<(String, i32), Error> {
    let key = Key::new(namespace, &owner.name);
    // A guessed size would allow evictions that the budget forbids.
    let unknown = || Error::Config(format!("found no controllers for pod {pod:?}"));
    let replicas = match owner.kind.as_str() {
        _ if !matches!(owner.api_version.as_str(), "v1" | "apps/v1") => {
            custom_scale(ctx, namespace, owner).await?
        }
        ReplicaSet::KIND => {
            let set = ctx.caches.replica_sets.get(&key);
            let parent = set
                .as_ref()
                .and_then(|set| set.controller())
                .filter(|parent| parent.kind == Deployment::KIND);
            if let Some(parent) = parent {
                let deployment = ctx.caches.deployments.get(&Key::new(namespace, &parent.name));
                let replicas = deployment.and_then(|deployment| deployment.spec.as_ref()?.replicas);
                return Ok((parent.uid.clone(), replicas.ok_or_else(unknown)?));
            }
            set.and_then(|set| set.spec.as_ref()?.replicas)
        }
        StatefulSet::KIND => ctx.caches.stateful_sets.get(&key).and_then(|set| set.spec.as_ref()?.replicas),
        ReplicationController::KIND => {
            ctx.caches.replication_controllers.get(&key).and_then(|owner| owner.spec.as_ref()?.replicas)
        }
        _ => custom_scale(ctx, namespace, owner).await?,
    };
    Ok((owner.uid.clone(), replicas.ok_or_else(unknown)?))
}

async fn custom_scale(ctx: &Context, namespace: &str, owner: &OwnerReference) -> Result<Option<i32>, Error> {
    let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
    let resource = ctx
        .mapper
        .find(Instant::now(), |found| found.target.group == group && found.kind == owner.kind)
        .await?;
    let Some(resource) = resource else { return Ok(None) };
    let target = resource.target.in_namespace(namespace).named(&owner.name).sub("scale");
    let scale: serde_json::Value = match ctx.client.get(&target).await {
        Err(error) if error.is_not_found() => return Ok(None),
        json => client::decode(&json?)?,
    };
    Ok(Some(i32::try_from(scale["spec"]["replicas"].as_i64().unwrap_or(0)).unwrap_or(i32::MAX)))
}

fn unmanaged_message(budget: &PodDisruptionBudget) -> String {
    let selector =
        budget.spec.as_ref().and_then(|spec| serde_json::to_string(&spec.selector).ok()).unwrap_or_default();
    format!(
        "Pods selected by this PodDisruptionBudget (selector: {selector}) were found to be unmanaged. As a result, the status \
         of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods \
         please set \".spec.minAvailable\" field of the PDB to an integer value."
    )
}

/// The status after a failed sync, which allows no disruption. Upstream: `failSafe`.
fn fail_safe_status(
    budget: &PodDisruptionBudget,
    error: &Error,
    now: Timestamp,
) -> PodDisruptionBudgetStatus {
    let mut status = budget.status.clone().unwrap_or_default();
    status.disruptions_allowed = Some(0);
    let mut conditions = conditions(status.conditions.take(), 0, status.observed_generation, now);
    if let Some(allowed) = conditions.iter_mut().find(|condition| condition.type_ == "DisruptionAllowed") {
        allowed.reason = "SyncFailed".to_owned();
        allowed.message = error.to_string();
    }
    status.conditions = Some(conditions);
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn disrupted_pods_are_unhealthy_until_their_entry_expires() {
        let pod = |name: &str| {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            Arc::new(
                serde_json::from_value::<Pod>(json!({"metadata": {"name": name}, "status": status})).unwrap(),
            )
        };
        let pods = ["a", "b", "c"].map(pod);
        let status = json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0, "disruptedPods": {"a": "2026-01-01T00:00:00Z", "gone": "2026-01-01T00:00:00Z"}});
        let budget = json!({"spec": {"maxUnavailable": "34%", "selector": {}}, "status": status});
        let budget = serde_json::from_value(budget).unwrap();
        let allowed = |now: &str| {
            let (status, recheck) = plan(&budget, &pods, 3, now.parse().unwrap());
            let numbers = [status.desired_healthy, status.current_healthy, status.disruptions_allowed];
            (numbers.map(Option::unwrap), recheck)
        };
        assert_eq!(allowed("2026-01-01T00:01:00Z"), ([1, 2, 1], Some(Duration::from_secs(60))));
        assert_eq!(allowed("2026-01-01T00:03:00Z"), ([1, 3, 2], None));
    }

    #[test]
    fn only_ready_pods_beyond_the_minimum_may_be_disrupted() {
        let budget = serde_json::from_value(json!({"spec": {"minAvailable": 1}})).unwrap();
        for (second, allowed, reason) in [("True", 1, "SufficientPods"), ("False", 0, "InsufficientPods")] {
            let pods = ["True", second]
                .map(|ready| json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}}));
            let pods = pods.map(|pod| serde_json::from_value(pod).unwrap());
            let (status, _) = plan(&budget, &pods, 0, Timestamp::UNIX_EPOCH);
            assert_eq!((status.expected_pods, status.disruptions_allowed), (Some(2), Some(allowed)));
            assert_eq!(status.conditions.unwrap()[0].reason, reason);
        }
    }

    mod recorded {
        use super::*;
        use crate::tests::recording::Recording;

        #[test]
        #[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
        fn statuses_are_those_of_the_recording() {
            let recording = Recording::read("pdb-and-hpa");
            let versions = recording.versions::<PodDisruptionBudget>();
            let timeless = |mut status: PodDisruptionBudgetStatus| {
                for condition in status.conditions.iter_mut().flatten() {
                    condition.last_transition_time = Timestamp::UNIX_EPOCH.into();
                }
                status
            };
            assert!(versions.len() > 5);
            for pair in versions.windows(2) {
                let ((_, before), (at, after)) = (&pair[0], &pair[1]);
                let recorded = timeless(after.status.clone().unwrap());
                let fits = recording
                    .states::<Pod>(*at, 4)
                    .iter()
                    .any(|pods| timeless(plan(before, pods, 0, Timestamp::now()).0) == recorded);
                assert!(fits, "no state of the pods explains {recorded:?}");
            }
        }
    }
}
