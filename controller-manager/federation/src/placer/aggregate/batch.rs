//! The status of Jobs, CronJobs and Pods, which run once in each member.

use api::json::JsonExt;
use serde_json::{Value, json};

use super::{Members, Report, count};

/// The counts are those of the member that is furthest behind, since `completions` and `backoffLimit` are per member.
pub(super) fn job(members: &Members<'_>) -> Value {
    let least = |field| members.counts(field).min().filter(|_| !members.any_lost()).unwrap_or(0);
    let most = |field| members.counts(field).max().unwrap_or(0);
    let (old, has_ended) = (members.old(), has_ended(members));
    let running = |count: u64| if has_ended { 0 } else { count };
    let mut status = json!({
        "active": running(most("active")),
        "ready": running(most("ready").min(most("active"))),
        "terminating": running(most("terminating")),
        // The API server lets these only grow.
        "succeeded": least("succeeded").max(count(old, "succeeded")),
        "failed": most("failed").max(count(old, "failed")),
    });
    if has_ended || members.all(|report| report.status["startTime"].is_string()) {
        // A member's clock may be ahead of the one that gives the completion time.
        status["startTime"] = members.decision.template.created.clone();
    }
    status["conditions"] = match members.reports.iter().find(|report| report.holds("Failed")) {
        Some(report) if has_ended => {
            let failed = members.quote(report, "Failed");
            json!([
                members.condition("FailureTarget", "True", failed["reason"].str(), failed["message"].str()),
                failed
            ])
        }
        None if has_ended => {
            status["completionTime"] = members.now.as_str().into();
            let complete =
                |name| members.condition(name, "True", "FinishedInMembers", "Job is complete in all members");
            json!(["SuccessCriteriaMet", "Complete"].map(complete))
        }
        _ => {
            let suspended = members.reports.iter().find(|report| report.holds("Suspended"));
            suspended.map(|report| members.quote(report, "Suspended")).into_iter().collect()
        }
    };
    status
}

/// `lastSuccessfulTime` is the oldest, so that one member's success does not hide another's failure.
pub(super) fn cron_job(members: &Members<'_>) -> Value {
    let times = |field: &'static str| members.reports.iter().map(move |report| report.status[field].as_str());
    let active: Vec<_> = members.reports.iter().flat_map(|report| report.status["active"].items()).collect();
    json!({
        "active": active,
        "lastScheduleTime": times("lastScheduleTime").max(),
        "lastSuccessfulTime": times("lastSuccessfulTime").min(),
    })
}

/// The status in the member that is furthest behind, without the addresses, which mean nothing on the hub.
pub(super) fn pod(members: &Members<'_>) -> Option<Value> {
    let progress = |report: &&Report<'_>| {
        (
            ["Running", "Failed", "Succeeded"].iter().position(|phase| report.status["phase"] == *phase),
            report.holds("Ready"),
        )
    };
    let Some(report) = members.reports.iter().min_by_key(progress).filter(|report| report.copy.is_some())
    else {
        let unready = members.condition("Ready", "False", "NotPlaced", "a member is lost or has no copy");
        return (members.old()["phase"] == "Running").then(|| json!({"conditions": [unready]}));
    };
    let fields = [
        "phase",
        "reason",
        "message",
        "startTime",
        "conditions",
        "initContainerStatuses",
        "containerStatuses",
    ];
    let mut status: Value = fields.into_iter().map(|field| (field, report.status[field].clone())).collect();
    if report.copy?.succeeded.is_some() && !has_ended(members) {
        status["phase"] = "Running".into();
    }
    if let Some(failed) = members.reports.iter().find(|other| other.status["phase"] == "Failed")
        && report.holds("Ready")
    {
        let message = format!("the pod has failed in {}", failed.member);
        status["conditions"] = json!([members.condition("Ready", "False", "PodFailed", &message)]);
    }
    Some(status)
}

/// Whether the template has run to its end in every member. A lost member is waited for.
fn has_ended(members: &Members<'_>) -> bool {
    !members.any_lost() && members.all(|report| report.copy.is_some_and(|copy| copy.succeeded.is_some()))
}
