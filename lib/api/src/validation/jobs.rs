//! Validation of Jobs and CronJobs.

use jiff::tz::TimeZone;
use serde_json::{Value, json};

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain};
use super::job_policies::{
    MAX_RULES, validate_failure_rule, validate_replacement_policy, validate_success_policy,
};
use super::job_status;
use super::metadata::{self, validate_selector};
use super::pods;
use super::references::validate_domain_path;
use super::workloads::parse_selector;
use crate::schedule::{Schedule, zone};
use crate::selector::Labels;

/// Above this many completions, lower limits apply to parallelism and failed indexes.
const HIGH_COMPLETIONS: i64 = 100_000;
const MAX_FOR_HIGH_COMPLETIONS: i64 = 10_000;
const MAX_MANAGED_BY_LENGTH: usize = 63;
pub(crate) fn validate_job(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let ("status", Some(old)) = (subresource, old) {
        metadata::validate_update(&object, old, errs);
        job_status::validate(&object, old, errs);
        return;
    }
    metadata::validate(&object, dns_subdomain, errs);
    let spec = object.field("spec");
    validate_generated_selector(&object, old, errs);
    validate_job_spec(&spec, errs);
    let count = spec.field("completions").int();
    let last = format!("{}-{}", object.field("metadata.name").str(), count - 1);
    if is_indexed(&spec) && count > 0 && !dns_label(&last).is_empty() {
        let msg = format!("will not able to create pod with invalid DNS label: {last}");
        object.field("metadata.name").invalid(errs, &msg);
    }
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        validate_job_spec(&spec, errs);
        validate_spec_update(&spec, old, errs);
    }
}

pub(super) fn is_indexed(spec: &FieldCursor) -> bool {
    spec.field("completionMode").str() == "Indexed"
}

/// Requires the generated selector and labels, unless `manualSelector` is set.
fn validate_generated_selector(job: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    let spec = job.field("spec");
    if spec.field("manualSelector").is_true() || !spec.field("selector").is_set() {
        return;
    }
    let (uid, name) = (job.field("metadata.uid"), job.field("metadata.name"));
    uid.must_be_set(errs);
    let mut expected = vec![("controller-uid", uid.str()), ("job-name", name.str())];
    let had_prefixed = |old: &Value| {
        let labels = &old["spec"]["template"]["metadata"]["labels"];
        !labels["batch.kubernetes.io/job-name"].is_null()
            && !labels["batch.kubernetes.io/controller-uid"].is_null()
    };
    if old.is_none_or(had_prefixed) {
        expected.push(("batch.kubernetes.io/controller-uid", uid.str()));
        expected.push(("batch.kubernetes.io/job-name", name.str()));
    }
    let template = spec.field("template");
    let metadata = template.field("metadata");
    let labels = metadata.field("labels");
    for (key, value) in &expected {
        let label = labels.key(key);
        if !label.is_set() {
            label.required(errs, &format!("must be '{value}'"));
        } else if label.str() != *value {
            label.with_value(labels.value).invalid(errs, &format!("must be '{value}'"));
        }
    }
    let expected =
        json!({"metadata": {"labels": expected.into_iter().collect::<std::collections::BTreeMap<_, _>>()}});
    if parse_selector(&spec.field("selector")).is_some_and(|labels| !labels.matches_object(&expected)) {
        spec.field("selector").invalid(errs, "`selector` not auto-generated");
    }
}

/// Validates a `JobSpec` with its selector.
fn validate_job_spec(spec: &FieldCursor, errs: &mut ErrorList) {
    validate_common_spec(spec, errs);
    let selector = spec.field("selector");
    if selector.is_set() {
        validate_selector(&selector, errs);
    } else {
        selector.required(errs, "");
    }
    let is_selected = |labels: Labels| labels.matches_object(spec.field("template").value);
    if !selector.is_set() || parse_selector(&selector).is_some_and(|labels| !is_selected(labels)) {
        spec.field("template.metadata.labels").invalid(errs, "`selector` does not match template `labels`");
    }
}

/// Validates the part of a `JobSpec` that Jobs and CronJobs share.
fn validate_common_spec(spec: &FieldCursor, errs: &mut ErrorList) {
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        spec.field(field).not_negative(errs);
    }
    let (per_index, failed) = (spec.field("backoffLimitPerIndex"), spec.field("maxFailedIndexes"));
    if failed.is_set() && !per_index.is_set() {
        per_index.required(errs, "when maxFailedIndexes is specified");
    }
    let manager = spec.field("managedBy");
    if manager.is_set() {
        validate_domain_path(&manager, errs);
        manager.max_length(MAX_MANAGED_BY_LENGTH, errs);
    }
    spec.field("completionMode").may_be_one_of(&["NonIndexed", "Indexed"], errs);
    if is_indexed(spec) {
        validate_indexed(spec, errs);
    } else if !spec.field("completionMode").is_set() || spec.field("completionMode").str() == "NonIndexed" {
        for field in [&per_index, &failed].into_iter().filter(|field| field.is_set()) {
            field.invalid(errs, "requires indexed completion mode");
        }
    }
    if spec.field("podFailurePolicy").is_set() {
        let rules = spec.field("podFailurePolicy.rules");
        rules.max_items(MAX_RULES, errs);
        // Each rule searches the containers.
        rules.items().take(2 * MAX_RULES).for_each(|rule| validate_failure_rule(spec, &rule, errs));
    }
    validate_success_policy(spec, errs);
    validate_replacement_policy(spec, errs);
    pods::validate_template(&spec.field("template"), errs);
    validate_restart_policy(spec, errs);
}

fn validate_indexed(spec: &FieldCursor, errs: &mut ErrorList) {
    let (count, parallelism) = (spec.field("completions"), spec.field("parallelism"));
    let (per_index, failed) = (spec.field("backoffLimitPerIndex"), spec.field("maxFailedIndexes"));
    count.required_if_unset(errs, "when completion mode is Indexed");
    if parallelism.int() > HIGH_COMPLETIONS {
        let msg = format!("must be less than or equal to {HIGH_COMPLETIONS} when completion mode is Indexed");
        parallelism.invalid(errs, &msg);
    }
    if count.is_set() && failed.is_set() && failed.int() > count.int() {
        failed.invalid(errs, "must be less than or equal to completions");
    }
    if failed.int() > HIGH_COMPLETIONS {
        failed.invalid(errs, &format!("must be less than or equal to {HIGH_COMPLETIONS}"));
    }
    if count.int() > HIGH_COMPLETIONS && per_index.is_set() {
        if !failed.is_set() {
            failed.required(errs, &format!("must be specified when completions is above {HIGH_COMPLETIONS}"));
        }
        for field in
            [&parallelism, &failed].into_iter().filter(|field| field.int() > MAX_FOR_HIGH_COMPLETIONS)
        {
            let msg = format!(
                "must be less than or equal to {MAX_FOR_HIGH_COMPLETIONS} when completions are above {HIGH_COMPLETIONS} and used with backoff limit per index"
            );
            field.invalid(errs, &msg);
        }
    }
}

fn validate_restart_policy(spec: &FieldCursor, errs: &mut ErrorList) {
    let policy = spec.field("template.spec.restartPolicy");
    match policy.str() {
        "" | "Always" => policy.required(errs, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.field("podFailurePolicy").is_set() => {
            policy.invalid(errs, "only \"Never\" is supported when podFailurePolicy is specified");
        }
        "OnFailure" | "Never" => {}
        _ => policy.not_supported(errs, &["OnFailure", "Never"]),
    }
}

/// Validates an update of a `JobSpec`.
fn validate_spec_update(spec: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let before = &old["spec"];
    let count = spec.field("completions");
    if !is_indexed(spec) {
        count.immutable(&before["completions"], errs);
    } else if count.is_set()
        && !count.is_same_as(&before["completions"])
        && count.int() != spec.field("parallelism").int()
    {
        count.invalid(errs, "can only be modified in tandem with spec.parallelism");
    }
    spec.field("selector").immutable(&before["selector"], errs);
    validate_template_update(spec, old, errs);
    spec.field("completionMode").immutable(&before["completionMode"], errs);
    for field in ["podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"] {
        spec.field(field).immutable(&before[field], errs);
    }
}

/// The template is immutable, except for scheduling directives and resources while the Job is suspended and idle.
fn validate_template_update(spec: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let template = spec.field("template");
    let mut allowed = old["spec"]["template"].clone();
    let (suspended, status) = (old["spec"]["suspend"] == true, &old["status"]);
    let is_idle = status["startTime"].is_null() || job_status::is_true(status, "Suspended");
    if !suspended || !is_idle || status["active"].as_i64().unwrap_or(0) != 0 {
        template.immutable(&allowed, errs);
        return;
    }
    let (new, allowed) = (template.field("spec"), &mut allowed["spec"]);
    for field in ["nodeSelector", "tolerations", "schedulingGates"] {
        allowed[field] = new.value[field].clone();
    }
    let affinity = &mut allowed["affinity"];
    affinity["nodeAffinity"] = new.value["affinity"]["nodeAffinity"].clone();
    if affinity["podAffinity"].is_null()
        && affinity["podAntiAffinity"].is_null()
        && new.value["affinity"].is_null()
    {
        *affinity = Value::Null;
    }
    for list in ["containers", "initContainers"] {
        let containers = allowed[list].as_array_mut().into_iter().flatten();
        for (old, new) in containers.zip(new.field(list).items()) {
            if old["name"] == new.value["name"] {
                old["resources"] = new.value["resources"].clone();
            }
        }
    }
    new.immutable(allowed, errs);
}

pub(crate) fn validate_cron_job(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    if subresource == "status" {
        return;
    }
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    let spec = object.field("spec");
    let before = old.map(|old| &old["spec"]);
    validate_schedule(&spec, before, errs);
    spec.field("startingDeadlineSeconds").not_negative(errs);
    if before.is_none_or(|before| before["timeZone"] != *spec.field("timeZone").value) {
        validate_time_zone(&spec.field("timeZone"), errs);
    }
    spec.field("concurrencyPolicy").must_be_one_of(&["Allow", "Forbid", "Replace"], errs);
    let template = spec.field("jobTemplate");
    let job = template.field("spec");
    validate_common_spec(&job, errs);
    if job.field("selector").is_set() {
        job.field("selector").invalid(errs, "`selector` will be auto-generated");
    }
    if job.field("manualSelector").is_true() {
        job.field("manualSelector").not_supported(errs, &["nil", "false"]);
    }
    spec.field("successfulJobsHistoryLimit").not_negative(errs);
    spec.field("failedJobsHistoryLimit").not_negative(errs);
    // A Job's name adds 11 characters to its CronJob's.
    if old.is_none() && object.field("metadata.name").len() > 52 {
        object.field("metadata.name").invalid(errs, "must be no more than 52 characters");
    }
}

fn validate_schedule(spec: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    let schedule = spec.field("schedule");
    if !schedule.must_be_set(errs) {
        return;
    }
    if let Err(msg) = Schedule::parse(schedule.str(), TimeZone::UTC) {
        schedule.invalid(errs, &msg);
    }
    let names_zone = |text: &str| text.contains("TZ");
    let had_zone = old.and_then(|old| old["schedule"].as_str()).is_some_and(names_zone);
    if names_zone(schedule.str()) {
        if !had_zone {
            schedule.invalid(errs, "cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
        } else if spec.field("timeZone").is_set() {
            schedule.invalid(errs, "cannot use both timeZone field and TZ or CRON_TZ in schedule");
        }
    }
}

fn validate_time_zone(cursor: &FieldCursor, errs: &mut ErrorList) {
    if !cursor.is_set() {
        return;
    }
    if cursor.is_empty() {
        cursor.invalid(errs, "timeZone must be nil or non-empty string");
        return;
    }
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || matches!(ch, '.' | '-' | '_' | '+');
    let is_part = |part: &str| {
        !matches!(part, "" | "." | "..")
            && !part.starts_with('-')
            && part.len() <= 14
            && part.chars().all(is_plain)
    };
    if !cursor.str().split('/').all(is_part) {
        cursor.invalid(errs, &format!("unknown time zone {}", cursor.str()));
        return;
    }
    if cursor.str().eq_ignore_ascii_case("local") {
        cursor.invalid(
            errs,
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones",
        );
    }
    if let Err(msg) = zone(cursor.str()) {
        cursor.invalid(errs, &msg);
    }
}
