//! Whether PodDisruptionBudgets allow a stop, asked before its first pod is touched.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, anyhow};
use client::{Client, Key, ListOptions, Object};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use tokio::time::Instant;

use super::{is_healthy, phase, selects};
use crate::progress::{Progress, Timeout};

/// A budget also looks too strict for a moment between the deletion of a pod and the creation of its replacement.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// How a set of pods stops.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// No replacement can start until all have stopped.
    Together,
    /// Each may wait for the replacement of the one before it.
    InTurn,
}

/// A budget that does not allow `count` disruptions.
pub struct Obstacle {
    budget: Key,
    count: i32,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Some of its pods are unhealthy, or its status is outdated.
    Exhausted,
    /// It would reject the stop even if all its pods were healthy.
    TooStrict,
}

/// Waits until the budgets allow the listed pods to stop.
pub async fn wait(
    client: &Client,
    list: impl AsyncFn() -> Result<Vec<Pod>>,
    pace: Pace,
    timeout: Timeout,
) -> Result<()> {
    let Some(first) = obstacle(client, &list().await?, pace).await? else { return Ok(()) };

    let mut last_possible = Instant::now();
    let attempt = async || {
        let Some(obstacle) = obstacle(client, &list().await?, pace).await? else { return Ok(Ok(())) };
        // An operator may respond to a cordon by taking its primary, and so its strict budget, to another node.
        if obstacle.kind == Kind::Exhausted || pace == Pace::InTurn {
            last_possible = Instant::now();
        }
        let error = anyhow!("{obstacle}");
        if last_possible.elapsed() > SETTLE_TIME { Ok(Err(error)) } else { Err(error) }
    };
    Progress::new(timeout)
        .until(&format!("Waiting for the disruption budget {}", first.budget), attempt)
        .await?
}

/// The budget that is furthest from allowing the pods to stop, if any is.
pub async fn obstacle(client: &Client, pods: &[Pod], pace: Pace) -> Result<Option<Obstacle>> {
    let budgets = client.api::<PodDisruptionBudget>().list("", &ListOptions::default()).await?;
    Ok(budgets.iter().filter_map(|budget| judge(budget, pods, pace)).max_by_key(|obstacle| obstacle.kind))
}

impl fmt::Display for Obstacle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { budget, count, kind } = self;
        let stop =
            if *count == 1 { "a pod to stop".to_owned() } else { format!("{count} pods to stop together") };
        let why = match kind {
            Kind::Exhausted => format!("has too few healthy pods for {stop}"),
            Kind::TooStrict => format!("never allows {stop}, so relax it or add replicas"),
        };

        let Key { namespace, name } = budget;
        write!(
            formatter,
            "the disruption budget {budget} {why}: see `{get}`",
            get = command!("wlctl -n {} get pdb {}", namespace, name)
        )
    }
}

fn judge(budget: &PodDisruptionBudget, pods: &[Pod], pace: Pace) -> Option<Obstacle> {
    let spec = budget.spec.as_ref()?;
    let status = budget.status.clone().unwrap_or_default();
    let [expected, desired, current, allowed] =
        [status.expected_pods, status.desired_healthy, status.current_healthy, status.disruptions_allowed]
            .map(Option::unwrap_or_default);

    let is_unhealthy_free = spec.unhealthy_pod_eviction_policy.as_deref() == Some("AlwaysAllow")
        || current >= desired && desired > 0;
    let charged = pods.iter().filter(|pod| {
        pod.namespace() == budget.namespace()
            && selects(spec.selector.as_ref(), *pod)
            && phase(pod) == "Running"
            && !pod.is_terminating()
            && (is_healthy(pod) || !is_unhealthy_free)
    });
    let count = i32::try_from(charged.count()).unwrap_or(i32::MAX);
    let count = if pace == Pace::InTurn { count.min(1) } else { count };

    let is_current = status.observed_generation >= budget.metadata.generation;
    if count == 0 || is_current && count <= allowed {
        return None;
    }
    let kind = if is_current && count > expected - desired { Kind::TooStrict } else { Kind::Exhausted };
    Some(Obstacle { budget: budget.key(), count, kind })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Kind::{Exhausted, TooStrict};
    use super::Pace::{InTurn, Together};
    use super::*;

    #[test]
    fn a_budget_allows_a_stop_now_later_or_never() {
        let pod = |ready: &&str| {
            let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]});
            api::decode::from_value::<Pod>(&json!({"metadata": {}, "status": status})).unwrap()
        };
        let always = json!({"spec": {"unhealthyPodEvictionPolicy": "AlwaysAllow"}});

        for ([expected, desired, current], patch, readiness, pace, verdict) in [
            ([1, 1, 1], json!({}), &["True"][..], Together, Some(TooStrict)),
            ([2, 1, 2], json!({}), &["True"], Together, None),
            ([2, 1, 1], json!({}), &["True"], Together, Some(Exhausted)),
            ([2, 1, 2], json!({}), &["True", "True"], Together, Some(TooStrict)),
            ([2, 1, 2], json!({}), &["True", "True"], InTurn, None),
            ([3, 1, 2], json!({}), &["True", "True"], Together, Some(Exhausted)),
            ([2, 1, 1], json!({}), &["False"], Together, None),
            ([2, 1, 0], json!({}), &["False"], Together, Some(Exhausted)),
            ([1, 0, 0], json!({}), &["False"], Together, Some(Exhausted)),
            ([1, 1, 0], always, &["False"], Together, None),
            ([2, 1, 2], json!({"metadata": {"generation": 2}}), &["True"], InTurn, Some(Exhausted)),
            ([1, 1, 1], json!({"metadata": {"namespace": "other"}}), &["True"], InTurn, None),
            ([1, 1, 1], json!({"spec": {"selector": null}}), &["True"], InTurn, None),
        ] {
            let budget = json!({"metadata": {"generation": 1}, "spec": {"selector": {}}, "status": {
                "observedGeneration": 1, "expectedPods": expected, "desiredHealthy": desired,
                "currentHealthy": current, "disruptionsAllowed": i32::max(current - desired, 0)}});
            let budget = api::patch::merge(&budget, &patch);
            let pods = Vec::from_iter(readiness.iter().map(pod));

            let found = judge(&api::decode::from_value(&budget).unwrap(), &pods, pace);
            assert_eq!(found.map(|obstacle| obstacle.kind), verdict, "{budget} {readiness:?} {pace:?}");
        }
    }
}
