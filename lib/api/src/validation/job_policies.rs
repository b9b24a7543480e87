//! Validation of a Job's pod failure, success and pod replacement policies.

use std::collections::HashSet;

use super::field::{ErrorList, FieldCursor};
use super::formats::qualified_name;
use super::job_status;
use super::jobs::is_indexed;

pub(super) const MAX_RULES: usize = 20;

const MAX_EXIT_CODES: usize = 255;

const MAX_INDEXES_BYTES: usize = 64 * 1024;

/// Requires one of `allowed`, and lists them in the `Required` error too, as upstream does.
fn validate_enum(cursor: &FieldCursor, allowed: &[&str], errs: &mut ErrorList) {
    if cursor.is_empty() {
        cursor.required(errs, &format!("valid values: {}", quoted_list(allowed)));
    } else {
        cursor.may_be_one_of(allowed, errs);
    }
}

fn quoted_list(values: &[&str]) -> String {
    format!("[{}]", values.iter().map(|value| format!("{value:?}")).collect::<Vec<_>>().join(" "))
}

pub(super) fn validate_failure_rule(spec: &FieldCursor, rule: &FieldCursor, errs: &mut ErrorList) {
    let (action, codes, conditions) =
        (rule.field("action"), rule.field("onExitCodes"), rule.field("onPodConditions"));
    if action.str() != "FailIndex" {
        validate_enum(&action, &["Count", "FailIndex", "FailJob", "Ignore"], errs);
    } else if !spec.field("backoffLimitPerIndex").is_set() {
        action.invalid(errs, "requires the backoffLimitPerIndex to be set");
    }
    if codes.is_set() {
        validate_exit_codes(spec, &codes, errs);
    }
    conditions.max_items(MAX_RULES, errs);
    for pattern in conditions.items() {
        let kind = pattern.field("type");
        kind.or_empty().may_be(qualified_name, errs);
        validate_enum(&pattern.field("status"), &["False", "True", "Unknown"], errs);
    }
    match (codes.is_set(), !conditions.is_empty()) {
        (true, true) => {
            rule.invalid_as(errs, "", "specifying both OnExitCodes and OnPodConditions is not supported");
        }
        (false, false) => {
            rule.invalid_as(errs, "", "specifying one of OnExitCodes and OnPodConditions is required");
        }
        _ => {}
    }
}

fn validate_exit_codes(spec: &FieldCursor, codes: &FieldCursor, errs: &mut ErrorList) {
    let (operator, container, values) =
        (codes.field("operator"), codes.field("containerName"), codes.field("values"));
    validate_enum(&operator, &["In", "NotIn"], errs);
    let pod = spec.field("template.spec");
    let named = |list: &str| pod.field(list).items().any(|item| item.field("name").value == container.value);
    if container.is_set() && !named("containers") && !named("initContainers") {
        container.invalid(errs, "must be one of the container or initContainer names in the pod template");
    }
    if values.is_empty() {
        values.invalid(errs, "at least one value is required");
    } else if values.len() > MAX_EXIT_CODES {
        values.too_many(errs, MAX_EXIT_CODES);
    }
    let (mut seen, mut last, mut ordered) = (HashSet::new(), i64::MIN, true);
    for value in values.items() {
        if operator.str() == "In" && value.int() == 0 {
            value.invalid(errs, "must not be 0 for the In operator");
        }
        if !seen.insert(value.int()) {
            value.duplicate(errs);
        }
        ordered &= last <= value.int();
        last = value.int();
    }
    if !ordered {
        values.invalid(errs, "must be ordered");
    }
}

pub(super) fn validate_success_policy(spec: &FieldCursor, errs: &mut ErrorList) {
    let policy = spec.field("successPolicy");
    if !policy.is_set() {
        return;
    }
    if !is_indexed(spec) {
        policy.invalid(errs, "requires indexed completion mode");
        return;
    }
    let rules = policy.field("rules");
    rules.required_if_empty(errs, "at least one rules must be specified when the successPolicy is specified");
    rules.max_items(MAX_RULES, errs);
    let completions = spec.field("completions").int();
    for rule in rules.items() {
        let (indexes, count) = (rule.field("succeededIndexes"), rule.field("succeededCount"));
        if !indexes.is_set() && !count.is_set() {
            rule.required(errs, "at least one of succeededCount or succeededIndexes must be specified");
        }
        indexes.max_length(MAX_INDEXES_BYTES, errs);
        let total = job_status::count_indexes(indexes.str(), completions).unwrap_or_else(|msg| {
            indexes.invalid(errs, &format!("error parsing succeededIndexes: {msg}"));
            0
        });
        count.not_negative(errs);
        if count.int() > completions {
            let msg =
                format!("must be less than or equal to {completions} (the number of specified completions)");
            count.invalid(errs, &msg);
        }
        if indexes.is_set() && count.int() > total {
            let msg = format!(
                "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
            );
            count.invalid(errs, &msg);
        }
    }
}

pub(super) fn validate_replacement_policy(spec: &FieldCursor, errs: &mut ErrorList) {
    let policy = spec.field("podReplacementPolicy");
    let all: &[&str] = &["Failed", "TerminatingOrFailed"];
    policy.may_be_one_of(if spec.field("podFailurePolicy").is_set() { &all[..1] } else { all }, errs);
}
