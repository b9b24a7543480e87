//! Evicts pods within their PodDisruptionBudgets and grace periods. Upstream: kubectl's `drain`.

pub mod budgets;

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use api::selector::Labels;
use client::{Client, ListOptions, Object, Target};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::json;

use self::budgets::Pace;
use crate::progress::{Progress, Timeout};

const DEFAULT_GRACE_SECONDS: i64 = 30;
/// Admission webhooks see a dry run only in the query, and would act on one in the Eviction's `deleteOptions`.
const DRY_RUN: &str = "?dryRun=All";

/// How long an evicted pod gets to stop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GracePeriod {
    OfPod,
    /// At least one, since zero would delete the pod's object while its containers still run.
    Seconds(i64),
}

impl GracePeriod {
    /// Reads kubectl's `--grace-period`, where a negative value stands for the pod's own.
    pub fn of_flag(seconds: Option<i64>) -> Self {
        seconds.filter(|seconds| *seconds >= 0).map_or(Self::OfPod, |seconds| Self::Seconds(seconds.max(1)))
    }

    fn of(self, pod: &Pod) -> i64 {
        let begun = pod.metadata.deletion_grace_period_seconds;
        let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
        match self {
            Self::OfPod => grace_seconds(begun.or(own)),
            // A deletion that has begun can only be shortened.
            Self::Seconds(seconds) => begun.map_or(seconds, |begun| begun.min(seconds)),
        }
    }

    fn needs_request(self, pod: &Pod) -> bool {
        !pod.is_terminating() || self.of(pod) < Self::OfPod.of(pod)
    }
}

/// Waits until the budgets and the API server would accept the evictions. Stops nothing.
pub async fn check(
    client: &Client,
    list: impl AsyncFn() -> Result<Vec<Pod>>,
    pace: Pace,
    timeout: Timeout,
) -> Result<()> {
    budgets::wait(client, &list, pace, timeout).await?;

    // This finds a webhook's denial, and a pod with two budgets.
    for pod in list().await?.iter().filter(|pod| !pod.is_terminating()) {
        request(client, pod, GracePeriod::OfPod, DRY_RUN).await?;
    }
    Ok(())
}

/// Evicts the listed pods until there is none. Each may take its grace period in addition to `timeout`.
pub async fn stop(
    client: &Client,
    text: &str,
    list: impl AsyncFn() -> Result<Vec<Pod>>,
    grace: GracePeriod,
    timeout: Timeout,
) -> Result<()> {
    let stopped =
        until_gone(text, &list, async |pods| evict(client, pods, grace).await, grace, timeout).await;
    let Err(error) = stopped else { return Ok(()) };

    // The API server's message does not name the budget.
    match async { budgets::obstacle(client, &list().await?, Pace::InTurn).await }.await {
        Ok(Some(obstacle)) => bail!("{error:#}\nThe cause: {obstacle}"),
        _ => Err(error),
    }
}

/// Asks for the eviction of each pod, and fails unless there is none.
pub async fn evict(client: &Client, pods: &[Pod], grace: GracePeriod) -> Result<()> {
    let mut rejection = None;
    for pod in pods.iter().filter(|pod| grace.needs_request(pod)) {
        rejection = rejection.or(request(client, pod, grace, "").await.err());
    }

    match (rejection, pods.first()) {
        (Some(error), _) => Err(error),
        (None, Some(pod)) => bail!("{} is still terminating", pod.key()),
        (None, None) => Ok(()),
    }
}

pub async fn pods_of(client: &Client, node: &str) -> Result<Vec<Pod>> {
    let options = ListOptions { fields: format!("spec.nodeName={node}"), ..ListOptions::default() };
    Ok(client.api::<Pod>().list("", &options).await?)
}

pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

pub fn is_finished(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the pod is Ready, and not terminating.
pub fn is_healthy(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    !pod.is_terminating()
        && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// An absent selector matches nothing, and an empty one everything.
pub fn selects(selector: Option<&LabelSelector>, object: &impl Object) -> bool {
    let selector = selector.and_then(|selector| Labels::from_object(selector).ok());
    selector.is_some_and(|selector| selector.matches(labels(object)))
}

pub fn labels(object: &impl Object) -> &BTreeMap<String, String> {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    object.metadata().labels.as_ref().unwrap_or(&NONE)
}

/// Adds the longest of some grace periods, of which `None` is the default one.
pub(crate) fn with_grace(timeout: Timeout, periods: impl Iterator<Item = Option<i64>>) -> Timeout {
    let longest = periods.map(grace_seconds).max().unwrap_or(0);
    Timeout { timeout: timeout.timeout.saturating_add_signed(longest) }
}

pub(crate) fn grace_seconds(period: Option<i64>) -> i64 {
    period.unwrap_or(DEFAULT_GRACE_SECONDS).max(0)
}

/// The time starts anew whenever one of the first pods is gone, since a budget may let them go only one by one.
async fn until_gone(
    text: &str,
    list: impl AsyncFn() -> Result<Vec<Pod>>,
    evict: impl AsyncFn(&[Pod]) -> Result<()>,
    grace: GracePeriod,
    timeout: Timeout,
) -> Result<()> {
    let mut awaited = list().await?;
    let mut progress = Progress::new(with_grace(timeout, awaited.iter().map(|pod| Some(grace.of(pod)))));

    while let Some(slowest) = awaited.iter().max_by_key(|pod| grace.of(pod)) {
        let next = slowest.key();
        let text =
            format!("{text}: waiting for the pod {next}, whose grace period is {} s", grace.of(slowest));
        let attempt = async || {
            let pods = list().await?;
            let count = awaited.len();
            awaited.retain(|old| pods.iter().any(|pod| pod.uid() == old.uid()));
            if awaited.len() == count {
                evict(&pods).await?;
            }
            ensure!(awaited.len() < count, "{next} is still terminating");
            Ok(())
        };
        progress.until(&text, attempt).await?;
    }
    progress.until(text, async || evict(&list().await?).await).await
}

async fn request(client: &Client, pod: &Pod, grace: GracePeriod, query: &str) -> Result<()> {
    let mut eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": { "namespace": pod.namespace(), "name": pod.name() },
        "deleteOptions": { "preconditions": { "uid": pod.uid() } },
    });
    if let GracePeriod::Seconds(seconds) = grace {
        eviction["deleteOptions"]["gracePeriodSeconds"] = seconds.into();
    }
    let target = Target::of::<Pod>().in_namespace(pod.namespace()).named(pod.name()).sub("eviction");

    // Not through the client, which would wait out each 429 of a disruption budget.
    let request =
        http::Request::post(format!("{}{query}", target.path())).header("content-type", "application/json");
    match client.rest().call(request.body(eviction.to_string().into())?).await {
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        response => response.map(drop).with_context(|| format!("cannot evict {}", pod.key())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_given_grace_period_bounds_the_wait_and_shortens_a_deletion() {
        let metadata = json!({
            "namespace": "shop", "name": "slow",
            "deletionTimestamp": "2057-01-01T00:00:00Z", "deletionGracePeriodSeconds": 946_080_000,
        });
        let pod: Pod = api::decode::from_value(&json!({ "metadata": metadata })).unwrap();
        let grace = GracePeriod::of_flag(Some(10));
        assert!(grace.needs_request(&pod) && !GracePeriod::of_flag(Some(-1)).needs_request(&pod));
        assert_eq!(GracePeriod::of_flag(Some(0)), GracePeriod::Seconds(1));

        let started = tokio::time::Instant::now();
        let list = async || Ok(vec![pod.clone()]);
        let stopped = until_gone("Draining", list, async |_| Ok(()), grace, Timeout { timeout: 20 }).await;

        assert!(stopped.unwrap_err().to_string().contains("waiting for the pod shop/slow"));
        assert_eq!(started.elapsed().as_secs(), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn each_pod_gets_its_grace_period_and_the_timeout() {
        for (grace, exits, succeeds) in
            [(600, [1, 700], true), (600, [1, 800], false), (30, [200, 400], true)]
        {
            let started = tokio::time::Instant::now();
            let pod = |exit: &u64| {
                let spec = json!({"containers": [], "terminationGracePeriodSeconds": grace});
                api::decode::from_value(&json!({"metadata": {"uid": exit.to_string()}, "spec": spec}))
                    .unwrap()
            };
            let list = async || {
                Ok(exits.iter().filter(|exit| started.elapsed().as_secs() < **exit).map(pod).collect())
            };

            let stopped =
                until_gone("Stopping", list, async |_| Ok(()), GracePeriod::OfPod, Timeout { timeout: 180 })
                    .await;
            assert_eq!(stopped.is_ok(), succeeds, "{grace} {exits:?}");
        }
    }
}
