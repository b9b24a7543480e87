//! Pods: AppArmor fields from annotations, and graceful deletion.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use serde_json::Value;

use super::deletion::Grace;
use super::strategy::prepare;
use crate::request::Request;

pub(super) fn prepare_create(request: &Request, pod: &mut Value) {
    prepare(request, pod);
    api::resource::app_armor::fill_in(pod).into_iter().for_each(|warning| request.warnings.add(warning));
}

/// The grace period of a pod; `None` once it is over.
pub(super) fn grace(old: &Value, options: &DeleteOptions, now: Timestamp) -> Option<Grace> {
    let bounded = |seconds: i64| seconds.min(i32::MAX.into());
    let asked = options.grace_period_seconds.map(|seconds| if seconds < 0 { 1 } else { bounded(seconds) });
    let metadata = &old["metadata"];
    let Some(deleted) = metadata["deletionTimestamp"].as_str().and_then(|at| at.parse::<Timestamp>().ok())
    else {
        let own = || bounded(old["spec"]["terminationGracePeriodSeconds"].as_i64().unwrap_or_default());
        let seconds = if is_running(old) { asked.unwrap_or_else(own) } else { 0 };
        return Some(Grace::Seconds(seconds, now + SignedDuration::from_secs(seconds)));
    };
    let known = metadata["deletionGracePeriodSeconds"].as_i64().filter(|known| *known != 0)?;
    let Some(seconds) = asked.filter(|seconds| *seconds < known) else { return Some(Grace::Pending) };
    let until = deleted - SignedDuration::from_secs(known) + SignedDuration::from_secs(seconds);
    Some(if until < now { Grace::Seconds(seconds.min(1), now) } else { Grace::Seconds(seconds, until) })
}

fn is_running(pod: &Value) -> bool {
    let is_bound = pod["spec"]["nodeName"].as_str().is_some_and(|node| !node.is_empty());
    is_bound && !matches!(pod["status"]["phase"].as_str(), Some("Failed" | "Succeeded"))
}
