//! The pod failure policy (upstream's `matchPodFailurePolicy`), and the back-off before a failed pod is replaced.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement};
use k8s_openapi::api::core::v1::ContainerStatus;
use process::Backoff;

use crate::pods::{self, Pod};

/// Delay after the first failure; it doubles with each further one without a success between.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// How far a node's clock may be ahead for its times to count.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

/// The action of the first matching rule of a pod failure policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    /// The failure counts towards the back-off limits, as it does without a rule.
    Count,
    /// The failure is not counted.
    Ignore,
    /// The pod's index has failed.
    FailIndex,
    /// The Job has failed, with this message.
    FailJob(String),
}

pub(super) fn match_policy(policy: Option<&PodFailurePolicy>, pod: &Pod) -> FailureAction {
    let rules = policy.map(|policy| policy.rules.as_slice()).unwrap_or_default();
    for (at, rule) in rules.iter().enumerate() {
        let end = format!("matching {} rule at index {at}", rule.action);
        let reason = if let Some(codes) = &rule.on_exit_codes {
            exited(pod, codes).map(|(container, code)| {
                format!("Container {container} for pod {} failed with exit code {code} {end}", pod.key())
            })
        } else {
            let patterns = rule.on_pod_conditions.as_deref().unwrap_or_default();
            let conditions = pod.status.conditions.as_deref().unwrap_or_default();
            let matching = conditions.iter().find(|condition| {
                let is_true =
                    |status: &Option<String>| status.as_deref().unwrap_or("True") == condition.status;
                patterns.iter().any(|pattern| pattern.type_ == condition.type_ && is_true(&pattern.status))
            });
            matching.map(|condition| format!("Pod {} has condition {} {end}", pod.key(), condition.type_))
        };
        let Some(reason) = reason else { continue };
        return match rule.action.as_str() {
            "Ignore" => FailureAction::Ignore,
            "FailIndex" => FailureAction::FailIndex,
            "FailJob" => FailureAction::FailJob(reason),
            _ => FailureAction::Count,
        };
    }
    FailureAction::Count
}

/// The first container that ended with an exit code that the rule is about.
fn exited<'a>(pod: &'a Pod, rule: &PodFailurePolicyOnExitCodesRequirement) -> Option<(&'a str, i32)> {
    let status = &pod.status;
    let containers =
        status.container_statuses.iter().flatten().chain(status.init_container_statuses.iter().flatten());
    let ended = containers.filter(|one| rule.container_name.as_ref().is_none_or(|name| *name == one.name));
    let codes = ended.filter_map(|one| Some((one.name.as_str(), exit_code(one)?)));
    codes.filter(|(_, code)| *code != 0).find(|(_, code)| match rule.operator.as_str() {
        "In" => rule.values.contains(code),
        "NotIn" => !rule.values.contains(code),
        _ => false,
    })
}

fn exit_code(status: &ContainerStatus) -> Option<i32> {
    Some(status.state.as_ref()?.terminated.as_ref()?.exit_code)
}

/// When a pod finished: by its containers, else by when it became unready or was deleted. Upstream: `getFinishedTime`.
pub(super) fn finished_at(pod: &Pod) -> Timestamp {
    let unready =
        || pods::condition(pod, "Ready").filter(|ready| ready.status == "False").and(pod.times.ready);
    let deleted = || {
        let deletion = pod.deletion.as_ref()?;
        let grace = SignedDuration::from_secs(deletion.grace_seconds.unwrap_or(0));
        deletion.deadline.checked_sub(grace).ok()
    };
    pod.times.finished.or_else(unready).or_else(deleted).unwrap_or(pod.created)
}

/// How long the next pod must wait, given those that have succeeded and failed so far.
pub(super) fn backoff(succeeded: &[Arc<Pod>], failed: &[Arc<Pod>], now: Timestamp) -> Duration {
    let last_success =
        succeeded.iter().map(|pod| finished_at(pod)).filter(|end| !is_far_ahead(*end, now)).max();
    let since = failed
        .iter()
        .map(|pod| finished_at(pod))
        .filter(|end| last_success.is_none_or(|success| *end > success));
    let since: Vec<_> = since.collect();
    since.iter().map(|end| remaining_backoff(since.len(), *end, now)).max().unwrap_or_default()
}

/// The remaining back-off after that many failures, the latest of which was at `last`.
pub(super) fn remaining_backoff(failures: usize, last: Timestamp, now: Timestamp) -> Duration {
    if is_far_ahead(last, now) {
        return Duration::ZERO;
    }

    let whole = BACKOFF.delay(u32::try_from(failures).unwrap_or(u32::MAX));
    let passed = Duration::try_from(now.duration_since(last)).unwrap_or_default();
    whole.saturating_sub(passed)
}

/// Whether a time is from a wrong clock. Waiting for it would stop the Job for as long as that clock was ahead.
fn is_far_ahead(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now) > MAX_CLOCK_SKEW
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(name: &str, code: i32, end: i64) -> Arc<Pod> {
        let end = Timestamp::from_second(end).unwrap().to_string();
        let state = json!({"terminated": {"exitCode": code, "finishedAt": end}});
        let status = json!({
            "phase": if code == 0 { "Succeeded" } else { "Failed" },
            "containerStatuses": [{"name": "main", "state": state, "image": "", "imageID": "", "ready": false, "restartCount": 0}],
            "conditions": [{"type": "DisruptionTarget", "status": "True"}],
        });
        Arc::new(
            serde_json::from_value(json!({"metadata": {"name": name, "namespace": "a"}, "status": status}))
                .unwrap(),
        )
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let policy = json!({"rules": [
            {"action": "FailJob", "onExitCodes": {"containerName": "main", "operator": "In", "values": [42]}},
            {"action": "FailIndex", "onExitCodes": {"operator": "NotIn", "values": [1, 42]}},
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
        ]});
        let policy = serde_json::from_value(policy).unwrap();
        let match_policy = |code| match_policy(Some(&policy), &pod("p", code, 0));
        // The text is that of upstream's matchPodFailurePolicy.
        let message = "Container main for pod a/p failed with exit code 42 matching FailJob rule at index 0";
        assert_eq!(match_policy(42), FailureAction::FailJob(message.to_owned()));
        assert_eq!(match_policy(3), FailureAction::FailIndex);
        assert_eq!(match_policy(1), FailureAction::Ignore);
        assert_eq!(super::match_policy(None, &pod("p", 1, 0)), FailureAction::Count);
    }

    #[test]
    fn the_backoff_grows_until_a_pod_succeeds() {
        let now = Timestamp::from_second(100).unwrap();
        let failed = [pod("a", 1, 40), pod("b", 1, 90), pod("c", 1, 95)];
        assert_eq!(backoff(&[], &failed, now), Duration::from_secs(35));
        assert_eq!(backoff(&[pod("d", 0, 92)], &failed, now), Duration::from_secs(5));
        assert_eq!(backoff(&[pod("d", 0, 99)], &failed, now), Duration::ZERO);
    }

    #[test]
    fn a_time_from_a_fast_clock_neither_prolongs_nor_ends_the_backoff() {
        let now = Timestamp::from_second(100).unwrap();
        assert_eq!(backoff(&[], &[pod("a", 1, 36_000)], now), Duration::ZERO);
        assert_eq!(backoff(&[], &[pod("a", 1, 36_000), pod("b", 1, 95)], now), Duration::from_secs(15));
        assert_eq!(backoff(&[pod("a", 0, 36_000)], &[pod("b", 1, 95)], now), Duration::from_secs(5));
    }
}
