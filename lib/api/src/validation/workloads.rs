//! Validation of Deployments, ReplicaSets, ReplicationControllers, DaemonSets, ControllerRevisions and PodTemplates.

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_subdomain, percent};
use super::metadata::{self, validate_selector};
use super::pods;
use crate::selector::Labels;

const NOT_SELECTED: &str = "`selector` does not match template `labels`";

/// Requires the counters in `all` to be non-negative, and those in `parts` to be at most `replicas`.
pub(super) fn validate_counters(status: &FieldCursor, all: &[&str], parts: &[&str], errs: &mut ErrorList) {
    all.iter().for_each(|field| status.field(field).not_negative(errs));
    let replicas = status.field("replicas").int();
    for field in parts.iter().map(|field| status.field(field)).filter(|field| field.int() > replicas) {
        field.or_zero().invalid(errs, "cannot be greater than status.replicas");
    }
}

/// Requires `availableReplicas` to be at most `readyReplicas`, which upstream's message calls `ready`.
pub(super) fn validate_available(status: &FieldCursor, ready: &str, errs: &mut ErrorList) {
    let available = status.field("availableReplicas");
    if available.int() > status.field("readyReplicas").int() {
        available.invalid(errs, &format!("cannot be greater than {ready}"));
    }
}

pub(super) fn validate_collision_count(status: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    let count = status.field("collisionCount");
    let old = old.and_then(|old| old["status"]["collisionCount"].as_i64());
    if old.is_some_and(|old| !count.is_set() || old > count.int()) {
        count.or_zero().invalid(errs, "cannot be decremented");
    }
}

/// Validates a controller's selector against its template's labels. Returns whether the selector can be parsed.
pub(super) fn validate_pod_selector(spec: &FieldCursor, owner: &str, errs: &mut ErrorList) -> bool {
    let selector = spec.field("selector");
    if selector.is_set() {
        validate_selector(&selector, errs);
        if selector.field("matchLabels").is_empty() && selector.field("matchExpressions").is_empty() {
            selector.invalid(errs, &format!("empty selector is invalid for {owner}"));
        }
    } else {
        selector.required(errs, "");
    }
    match parse_selector(&selector) {
        Some(labels) => {
            let selected = selector.is_set() && labels.matches_object(spec.field("template").value);
            if !selected && !labels.is_empty() || !selector.is_set() {
                report_selector_mismatch(spec, errs);
            }
            true
        }
        None => false,
    }
}

pub(super) fn parse_selector(selector: &FieldCursor) -> Option<Labels> {
    if !selector.is_set() {
        return Some(Labels::default());
    }
    Labels::from_object(&serde_json::from_value(selector.value.clone()).ok()?).ok()
}

fn report_selector_mismatch(spec: &FieldCursor, errs: &mut ErrorList) {
    spec.field("template.metadata.labels").invalid(errs, NOT_SELECTED);
}

pub(crate) fn validate_deployment(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    if subresource == "status" {
        let all = [
            "observedGeneration",
            "replicas",
            "updatedReplicas",
            "readyReplicas",
            "availableReplicas",
            "unavailableReplicas",
            "terminatingReplicas",
            "collisionCount",
        ];
        validate_counters(
            &object.field("status"),
            &all,
            &["updatedReplicas", "readyReplicas", "availableReplicas"],
            errs,
        );
        validate_available(&object.field("status"), "readyReplicas", errs);
        validate_collision_count(&object.field("status"), old, errs);
        return;
    }
    let spec = object.field("spec");
    spec.field("replicas").not_negative(errs);
    if validate_pod_selector(&spec, "deployment", errs) {
        pods::validate_running_template(&spec.field("template"), "ReplicaSet", errs);
    } else {
        spec.field("selector").invalid(errs, "invalid label selector");
    }
    validate_deployment_strategy(&spec.field("strategy"), errs);
    spec.field("minReadySeconds").not_negative(errs);
    spec.field("revisionHistoryLimit").not_negative(errs);
    let deadline = spec.field("progressDeadlineSeconds");
    deadline.not_negative(errs);
    if deadline.is_set() && deadline.int() <= spec.field("minReadySeconds").int() {
        deadline.invalid(errs, "must be greater than minReadySeconds");
    }
    if let Some(old) = old {
        spec.field("selector").immutable(&old["spec"]["selector"], errs);
    }
}

fn validate_deployment_strategy(strategy: &FieldCursor, errs: &mut ErrorList) {
    let rolling = strategy.field("rollingUpdate");
    match strategy.field("type").str() {
        "Recreate" => {
            rolling.forbidden_if_set(errs, "may not be specified when strategy `type` is 'Recreate'");
        }
        "RollingUpdate" => {
            let (unavailable, surge) = (rolling.field("maxUnavailable"), rolling.field("maxSurge"));
            validate_int_or_percent(&unavailable, errs);
            validate_int_or_percent(&surge, errs);
            if int_value(&unavailable) == 0 && int_value(&surge) == 0 {
                unavailable.invalid(errs, "may not be 0 when `maxSurge` is 0");
            }
            validate_max_100_percent(&unavailable, errs);
        }
        _ => strategy.not_supported(errs, &["Recreate", "RollingUpdate"]),
    }
}

/// Requires a non-negative integer or a percentage.
pub(super) fn validate_int_or_percent(cursor: &FieldCursor, errs: &mut ErrorList) {
    if cursor.value.is_string() {
        cursor.may_be(percent, errs);
    } else {
        cursor.not_negative(errs);
    }
}

pub(super) fn validate_max_100_percent(cursor: &FieldCursor, errs: &mut ErrorList) {
    if cursor.value.is_string() && percent(cursor.str()).is_empty() && int_value(cursor) > 100 {
        cursor.invalid(errs, "must not be greater than 100%");
    }
}

/// The number of an `IntOrString`, ignoring a percent sign.
pub(super) fn int_value(cursor: &FieldCursor) -> i64 {
    cursor.value.as_i64().unwrap_or_else(|| cursor.str().trim_end_matches('%').parse().unwrap_or_default())
}

pub(crate) fn validate_replica_set(
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
    errs: &mut ErrorList,
) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    if subresource == "status" {
        validate_replica_status(&object.field("status"), errs);
        return;
    }
    let spec = object.field("spec");
    spec.field("replicas").not_negative(errs);
    spec.field("minReadySeconds").not_negative(errs);
    if validate_pod_selector(&spec, "deployment", errs) {
        pods::validate_running_template(&spec.field("template"), "ReplicaSet", errs);
    } else {
        spec.field("selector").invalid(errs, "invalid label selector");
    }
    if let Some(old) = old {
        spec.field("selector").immutable(&old["spec"]["selector"], errs);
    }
}

fn validate_replica_status(status: &FieldCursor, errs: &mut ErrorList) {
    let all = [
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "observedGeneration",
        "terminatingReplicas",
    ];
    validate_counters(status, &all, &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"], errs);
    validate_available(status, "readyReplicas", errs);
}

pub(crate) fn validate_replication_controller(
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
    errs: &mut ErrorList,
) {
    let object = FieldCursor::root(new);
    match old {
        None => metadata::validate_declarative(&object, errs),
        Some(old) => metadata::validate_update(&object, old, errs),
    }
    if subresource == "status" {
        validate_replica_status(&object.field("status"), errs);
        return;
    }
    let spec = object.field("spec");
    let (selected, template) = (spec.field("selector"), spec.field("template"));
    spec.field("minReadySeconds").not_negative(errs);
    selected.must_be_set(errs);
    spec.field("replicas").not_negative(errs);
    if !template.is_set() {
        template.required(errs, "");
        return;
    }
    let labels = template.field("metadata.labels");
    if selected.entries().any(|(key, value)| labels.key(key).value != value.value) {
        report_selector_mismatch(&spec, errs);
    }
    pods::validate_running_template(&template, "ReplicationController", errs);
}

pub(crate) fn validate_daemon_set(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    if subresource == "status" {
        let all = [
            "currentNumberScheduled",
            "numberMisscheduled",
            "desiredNumberScheduled",
            "numberReady",
            "observedGeneration",
            "updatedNumberScheduled",
            "numberAvailable",
            "numberUnavailable",
            "collisionCount",
        ];
        validate_counters(&object.field("status"), &all, &[], errs);
        validate_collision_count(&object.field("status"), old, errs);
        return;
    }
    let spec = object.field("spec");
    let selector = spec.field("selector");
    if let Some(old) = old {
        selector.immutable(&old["spec"]["selector"], errs);
    }
    validate_selector(&selector, errs);
    if parse_selector(&selector)
        .is_some_and(|labels| !selector.is_set() || !labels.matches_object(spec.field("template").value))
    {
        report_selector_mismatch(&spec, errs);
    }
    if selector.is_set()
        && selector.field("matchLabels").is_empty()
        && selector.field("matchExpressions").is_empty()
    {
        selector.invalid(errs, "empty selector is invalid for daemonset");
    }
    pods::validate_running_template(&spec.field("template"), "DaemonSet", errs);
    spec.field("minReadySeconds").not_negative(errs);
    validate_daemon_strategy(&spec.field("updateStrategy"), errs);
    spec.field("revisionHistoryLimit").not_negative(errs);
}

fn validate_daemon_strategy(strategy: &FieldCursor, errs: &mut ErrorList) {
    match strategy.field("type").str() {
        "OnDelete" => {}
        "RollingUpdate" => {
            let (unavailable, surge) =
                (strategy.field("rollingUpdate.maxUnavailable"), strategy.field("rollingUpdate.maxSurge"));
            for cursor in [&unavailable, &surge] {
                validate_int_or_percent(cursor, errs);
            }
            for cursor in [&unavailable, &surge] {
                validate_max_100_percent(cursor, errs);
            }
            match (int_value(&unavailable), int_value(&surge)) {
                (0, 0) => unavailable.required(errs, "cannot be 0 when maxSurge is 0"),
                (0, _) | (_, 0) => {}
                _ => surge.invalid(errs, "may not be set when maxUnavailable is non-zero"),
            }
        }
        _ => strategy.not_supported(errs, &["RollingUpdate", "OnDelete"]),
    }
}

pub(crate) fn validate_revision(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
    }
    metadata::validate(&object, dns_subdomain, errs);
    object.field("revision").not_negative(errs);
    let data = object.field("data");
    match old {
        Some(old) => data.immutable(&old["data"], errs),
        None if !data.is_set() => data.required(errs, "data is mandatory"),
        None if !data.value.is_object() => data.required(errs, "data must be a valid JSON object"),
        None => {}
    }
}

pub(crate) fn validate_pod_template(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    pods::validate_template(&object.field("template"), errs);
}
