//! Validation of a Job's status, which external controllers may write (KEP-4368).
//!
//! Most rules apply only to what an update changes, so that one stored violation does not block all later updates.

use std::collections::HashSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use crate::json::JsonExt;

/// Whether a status has the condition `kind` with status True.
pub(super) fn is_true(status: &Value, kind: &str) -> bool {
    let mut conditions = status["conditions"].items().iter();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
}

/// Which terminal and pre-terminal conditions are true.
struct JobConditions {
    complete: bool,
    failed: bool,
    failing: bool,
    succeeding: bool,
}

impl JobConditions {
    fn of(status: &Value) -> Self {
        Self {
            complete: is_true(status, "Complete"),
            failed: is_true(status, "Failed"),
            failing: is_true(status, "FailureTarget"),
            succeeding: is_true(status, "SuccessCriteriaMet"),
        }
    }

    fn is_finished(&self) -> bool {
        self.complete || self.failed
    }
}

pub(super) fn validate(job: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let (status, before) = (job.field("status"), &old["status"]);
    for counter in ["active", "succeeded", "failed", "ready", "terminating"] {
        status.field(counter).not_negative(errs);
    }
    validate_uncounted(&status, errs);
    let (now, was) = (JobConditions::of(status.value), JobConditions::of(before));
    let changed = |field: &str| status.value[field] != before[field];
    let completed = now.complete != was.complete;
    let finished = now.is_finished() != was.is_finished();
    let conditions = status.field("conditions");
    let reject = |errs: &mut ErrorList, violated: bool, msg: &str| {
        if violated {
            conditions.invalid_as(errs, "", msg);
        }
    };
    reject(
        errs,
        (completed || now.failed != was.failed) && now.complete && now.failed,
        "cannot set Complete=True and Failed=true conditions",
    );
    reject(
        errs,
        (completed || now.failing != was.failing) && now.complete && now.failing,
        "cannot set Complete=True and FailureTarget=true conditions",
    );
    validate_times(&status, &now, (completed, changed("startTime"), changed("completionTime")), errs);
    reject(
        errs,
        (now.failed != was.failed || changed("failedIndexes")) && now.failed && !now.failing,
        "cannot set Failed=True condition without the FailureTarget=true condition",
    );
    reject(
        errs,
        (completed || now.succeeding != was.succeeding) && now.complete && !now.succeeding,
        "cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
    );
    validate_finished(job, &now, finished, before, errs);
    validate_indexes(job, before, errs);
    let (terminating, ready, active) =
        (status.field("terminating"), status.field("ready"), status.field("active"));
    if (finished || changed("terminating")) && terminating.int() > 0 && now.is_finished() {
        terminating.invalid(errs, "terminating>0 is invalid for finished job");
    }
    if (changed("ready") || changed("active")) && ready.is_set() && ready.int() > active.int() {
        ready.invalid(errs, "cannot set more ready pods than active");
    }
    reject(
        errs,
        now.succeeding && now.failed,
        "cannot set SuccessCriteriaMet=True and Failed=true conditions",
    );
    reject(
        errs,
        now.succeeding && now.failing,
        "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions",
    );
    reject(
        errs,
        job.field("spec.successPolicy").is_set() && !now.succeeding && now.complete,
        "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True",
    );
    validate_transitions(job, old, (&now, &was), errs);
}

fn validate_uncounted(status: &FieldCursor, errs: &mut ErrorList) {
    let mut seen = HashSet::new();
    for list in ["uncountedTerminatedPods.succeeded", "uncountedTerminatedPods.failed"] {
        for pod in status.field(list).items() {
            if pod.is_empty() {
                pod.invalid(errs, "must not be empty");
            } else if !seen.insert(pod.str()) {
                pod.duplicate(errs);
            }
        }
    }
}

fn validate_times(
    status: &FieldCursor,
    now: &JobConditions,
    changed: (bool, bool, bool),
    errs: &mut ErrorList,
) {
    let (completed, starts, ends) = changed;
    let (start, end) = (status.field("startTime"), status.field("completionTime"));
    if completed || ends {
        if end.is_set() && !now.complete {
            end.invalid(errs, "cannot set completionTime when there is no Complete=True condition");
        }
        if !end.is_set() && now.complete {
            end.required(errs, "completionTime is required for Complete jobs");
        }
    }
    if (starts || ends) && start.is_set() && end.is_set() && end.str() < start.str() {
        end.invalid(errs, "must be equal to or after `startTime`");
    }
}

/// Requires a finished Job to have a start time and no active or uncounted pods.
fn validate_finished(
    job: &FieldCursor,
    now: &JobConditions,
    finished: bool,
    before: &Value,
    errs: &mut ErrorList,
) {
    if !now.is_finished() {
        return;
    }
    let (spec, status) = (job.field("spec"), job.field("status"));
    let changed = |field: &str| finished || status.value[field] != before[field];
    let (active, start) = (status.field("active"), status.field("startTime"));
    if changed("active") && active.int() > 0 {
        active.invalid(errs, "active>0 is invalid for finished job");
    }
    let never_ran = spec.field("suspend").is_true() && spec.field("completions").value == &Value::from(0);
    if changed("startTime") && !never_ran && !start.is_set() {
        start.required(errs, "startTime is required for finished job");
    }
    let uncounted = status.field("uncountedTerminatedPods");
    if changed("uncountedTerminatedPods") && uncounted.entries().any(|(_, list)| !list.is_empty()) {
        uncounted.invalid(errs, "must be empty for finished job");
    }
}

fn validate_indexes(job: &FieldCursor, before: &Value, errs: &mut ErrorList) {
    let (spec, status) = (job.field("spec"), job.field("status"));
    let completions = spec.field("completions");
    let (done, failed) = (status.field("completedIndexes"), status.field("failedIndexes"));
    let changed = |cursor: &FieldCursor, field: &str| *cursor.value != before[field];
    let (done_changed, failed_changed) =
        (changed(&done, "completedIndexes"), changed(&failed, "failedIndexes"));
    let per_index = spec.field("backoffLimitPerIndex").is_set();
    let format = |cursor: &FieldCursor, name: &str, errs: &mut ErrorList| {
        if let Err(msg) = count_indexes(cursor.str(), completions.int()) {
            cursor.invalid(errs, &format!("error parsing {name}: {msg}"));
        }
    };
    if done_changed && completions.is_set() {
        format(&done, "completedIndexes", errs);
    }
    if failed_changed && completions.is_set() && per_index && failed.is_set() {
        format(&failed, "failedIndexes", errs);
    }
    if done_changed && !done.is_empty() && spec.field("completionMode").str() != "Indexed" {
        done.invalid(errs, "cannot set non-empty completedIndexes when non-indexed completion mode");
    }
    if failed_changed && !per_index && failed.is_set() {
        failed.invalid(errs, "cannot set non-null failedIndexes when backoffLimitPerIndex is null");
    }
    if (done_changed || failed_changed)
        && completions.is_set()
        && let Some(index) = first_overlap(done.str(), failed.str(), completions.int())
    {
        let msg = format!("failedIndexes and completedIndexes overlap at index: {index}");
        failed.invalid(errs, &msg);
    }
}

/// Forbids reverting terminal conditions, counters and times.
fn validate_transitions(
    job: &FieldCursor,
    old: &Value,
    (now, was): (&JobConditions, &JobConditions),
    errs: &mut ErrorList,
) {
    let (spec, status, before) = (job.field("spec"), job.field("status"), &old["status"]);
    let conditions = status.field("conditions");
    let terminal = [
        (was.failed && !now.failed, "Failed"),
        (was.complete && !now.complete, "Complete"),
        (was.failing && !now.failing, "FailureTarget"),
    ];
    for (_, kind) in terminal.iter().filter(|(lost, _)| *lost) {
        conditions.invalid_as(errs, "", &format!("cannot disable the terminal {kind}=True condition"));
    }
    // An elastic Indexed Job may shrink, and `succeeded` with it.
    let may_shrink = spec.field("completionMode").str() == "Indexed"
        && spec.value["completions"] == spec.value["parallelism"];
    for (counter, fixed) in [("failed", true), ("succeeded", !may_shrink)] {
        let cursor = status.field(counter);
        if fixed && cursor.int() < before[counter].as_i64().unwrap_or(0) {
            cursor.or_zero().invalid(errs, &format!("cannot decrease the {counter} counter"));
        }
    }
    let moved = |field: &str| !before[field].is_null() && status.value[field] != before[field];
    if moved("completionTime") && status.field("completionTime").is_set() {
        status.field("completionTime").invalid(errs, "field is immutable");
    }
    let conditions_of = |status: &Value| status["conditions"].as_array().cloned().unwrap_or_default();
    let resumes = is_true(before, "Suspended")
        && conditions_of(status.value)
            .iter()
            .any(|found| found["type"] == "Suspended" && found["status"] == "False");
    if moved("startTime") && !resumes && !spec.field("suspend").is_true() {
        status.field("startTime").invalid(errs, "field is immutable for unsuspended job once set");
    }
    if was.succeeding && !now.succeeding {
        conditions.invalid_as(errs, "", "cannot disable the SuccessCriteriaMet=True condition");
    }
    if was.complete && !was.succeeding && now.succeeding {
        let msg = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
        conditions.invalid_as(errs, "", msg);
    }
}

/// Parses indexes as `1,3-5`, which must be below `completions`, and counts them.
pub(super) fn count_indexes(text: &str, completions: i64) -> Result<i64, String> {
    let (mut total, mut last) = (0, None);
    for part in text.split(',').filter(|_| !text.is_empty()) {
        let (first, end) = parse_interval(part, completions)?;
        if let Some(last) = last.filter(|last| *last >= first) {
            return Err(format!("non-increasing order, previous: {last}, current: {first}"));
        }
        total += end - first + 1;
        last = Some(end);
    }
    Ok(total)
}

fn parse_interval(text: &str, completions: i64) -> Result<(i64, i64), String> {
    let limits: Vec<_> = text.split('-').collect();
    let index = |text: &str| {
        let index = text
            .parse::<i64>()
            .map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;
        if index >= completions { Err(format!("too large index: {text:?}")) } else { Ok(index) }
    };
    match limits[..] {
        [only] => index(only).map(|index| (index, index)),
        [first, last] => match (index(first)?, index(last)?) {
            (first, last) if first >= last => {
                Err(format!("non-increasing order, previous: {first}, current: {last}"))
            }
            both => Ok(both),
        },
        _ => Err(format!(
            "the fragment {text:?} violates the requirement that an index interval can have at most two parts separated by '-'"
        )),
    }
}

/// The first index that is in both lists.
fn first_overlap(done: &str, failed: &str, completions: i64) -> Option<i64> {
    let intervals = |text: &str| {
        let mut all: Vec<_> =
            text.split(',').filter_map(|part| parse_interval(part, completions).ok()).collect();
        all.sort_unstable();
        all.into_iter().peekable()
    };
    let (mut done, mut failed) = (intervals(done), intervals(failed));
    loop {
        let (&(first, last), &(start, end)) = (done.peek()?, failed.peek()?);
        if last < start {
            done.next();
        } else if end < first {
            failed.next();
        } else {
            return Some(first.max(start));
        }
    }
}
