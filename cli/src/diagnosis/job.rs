//! Jobs and CronJobs.

use serde_json::Value;

use super::facts::Facts;
use super::finding::{
    Cause, Finding, Reference, Severity, any_lasting, only_suspected, quote_condition, quote_event,
};
use super::{pod, rejection};
use crate::lookup::Lookup;

pub(super) fn examine(facts: &Facts, job: &Value) -> Finding {
    if job.is("Complete") {
        return Finding::new("it has completed", Vec::new());
    }
    let [active, succeeded, failed] =
        ["active", "succeeded", "failed"].map(|field| job["status"].number(field));
    let summary = format!("{active} pods are active, {succeeded} succeeded, {failed} failed");
    let pods = facts.children("Pod", job).unwrap_or_default();
    let last_failed =
        pods.iter().filter(|pod| pod.text("status.phase") == "Failed").min_by_key(|pod| facts.age(pod));
    let last_failure =
        || last_failed.map(|pod| pod::examine(facts, pod).attributed_to(job)).unwrap_or_default();
    if job.is("Failed") {
        let condition = job.condition("Failed");
        let (message, remedy) = match condition.text("reason") {
            "DeadlineExceeded" => (
                "the Job ran longer than activeDeadlineSeconds",
                "Raise the deadline and create the Job again.",
            ),
            _ => ("the Job has failed and is not retried", ""),
        };
        let own = Cause::new(job, "JobFailed", message).evidence(&quote_condition(condition)).remedy(remedy);
        // Pods that the deadline killed are not the cause.
        let mut causes = if condition["reason"] == "DeadlineExceeded" { Vec::new() } else { last_failure() };
        causes.push(own.severity(Severity::Final));
        return Finding { summary, causes };
    }
    if job["spec"]["suspend"] == true {
        return Finding { summary, causes: vec![suspended(job)] };
    }
    let running: Vec<_> = pods.iter().copied().filter(|pod| pod::is_active(pod)).collect();
    let mut causes = pod::examine_all(facts, job, &running);
    let remaining = job["spec"]["completions"].as_i64().map_or(i64::MAX, |all| all - succeeded);
    if active < job["spec"]["parallelism"].as_i64().unwrap_or(1).min(remaining) {
        causes.extend(rejection::owner_cause(facts, job));
    }
    if only_suspected(&causes) {
        // Failed pods are transient until the Job reaches its backoffLimit.
        causes.extend(last_failure());
        causes.iter_mut().for_each(|cause| cause.cap(Severity::Transient));
        causes.insert(0, Cause::waiting(job, "the Job has not finished yet"));
    }
    for cause in causes.iter_mut().filter(|cause| matches!(cause.reason, "CrashLoop" | "InitContainerFailed"))
    {
        cause.cap(Severity::Lasting);
    }
    Finding { summary, causes }
}

pub(super) fn cron_job(facts: &Facts, cron: &Value) -> Finding {
    if cron["spec"]["suspend"] == true {
        return Finding::new("it starts no Jobs", vec![suspended(cron)]);
    }
    let Some(jobs) = facts.children("Job.batch", cron) else {
        return Finding::new(
            "its Jobs cannot be read",
            vec![Cause::waiting(cron, "the outcome of its last Job is not known")],
        );
    };
    let last = jobs.into_iter().min_by_key(|job| facts.age(job));
    let mut causes = last.map(|job| examine(facts, job).attributed_to(cron)).unwrap_or_default();
    let has_failed = any_lasting(&causes);
    causes.retain(|cause| has_failed && cause.severity != Severity::Transient);
    if let Some(job) = last.filter(|job| has_failed && is_outdated(job, cron)) {
        let template = |cause: Cause| Cause { remedy: String::new(), command: None, ..cause };
        causes = [outdated(cron, job)].into_iter().chain(causes.into_iter().map(template)).collect();
    }

    let reasons = ["FailedCreate", "SuccessfulCreate", "MissSchedule"];
    let event = facts.event(cron, &|event| reasons.contains(&event.text("reason")));
    match event.text("reason") {
        "FailedCreate" => causes.push(rejection::explain(facts, cron, event.text("message"))),
        "MissSchedule" => causes.push(
            Cause::new(cron, "MissedSchedule", "its last start was missed")
                .evidence(&quote_event(event))
                .remedy("Raise startingDeadlineSeconds, or shorten the Jobs that block the next one."),
        ),
        _ => {}
    }
    let summary = match last {
        None => "it has no Job at present",
        Some(job) if job.is("Complete") => "its last Job completed",
        Some(job) if job.is("Failed") => "its last Job failed",
        Some(_) => "its last Job has not finished",
    };
    Finding::new(summary, causes)
}

/// Whether the CronJob's containers or volumes have changed since it created the Job.
fn is_outdated(job: &Value, cron: &Value) -> bool {
    let [own, current] = [job.at("spec.template.spec"), cron.at("spec.jobTemplate.spec.template.spec")];
    ["containers", "initContainers", "volumes"].iter().any(|field| own[field] != current[field])
}

fn outdated(cron: &Value, job: &Value) -> Cause {
    let is_blocking = cron["spec"]["concurrencyPolicy"] == "Forbid" && !job.is("Failed");
    let remedy = match is_blocking {
        true => "Delete that Job. Until it ends, concurrencyPolicy Forbid skips every run.",
        false => "Wait for the next run, which uses the present template. Delete that Job if it still runs.",
    };

    let mut cause = Cause::new(cron, "OutdatedJob", "its last Job has an earlier template, and keeps it");
    cause.chain.push(Reference::to(job));
    cause.remedy(remedy).command(&command!("delete job {}", job.name()))
}

fn suspended(object: &Value) -> Cause {
    Cause::new(object, "Suspended", "it is suspended")
        .remedy("Resume it, unless a queueing controller is to do so.")
        .command(&command!("patch {} -p {}", Reference::to(object), r#"{"spec":{"suspend":false}}"#))
}
