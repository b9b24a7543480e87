//! Validation of HorizontalPodAutoscalers and PodDisruptionBudgets.

use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain, path_segment};
use super::metadata::{self, validate_selector};
use super::workloads::{validate_int_or_percent, validate_max_100_percent};
use super::{conditions, resources};

const MAX_WINDOW_SECONDS: i64 = 3600;
const MAX_PERIOD_SECONDS: i64 = 1800;

static SCALE_TO_ZERO: AtomicBool = AtomicBool::new(false);

/// Sets the feature gate `HPAScaleToZero`, which allows `minReplicas: 0`, for this process's validation.
pub fn set_hpa_scale_to_zero(is_enabled: bool) {
    SCALE_TO_ZERO.store(is_enabled, Ordering::Relaxed);
}

/// Validates a `HorizontalPodAutoscaler` of either version.
pub(crate) fn validate_hpa(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    if subresource == "status" {
        object.field("status").field("currentReplicas").not_negative(errs);
        object.field("status").field("desiredReplicas").not_negative(errs);
        return;
    }
    let spec = object.field("spec");
    let (min, max, target) =
        (spec.field("minReplicas"), spec.field("maxReplicas"), spec.field("scaleTargetRef"));
    let before = old.map_or(&Value::Null, |old| &old["spec"]);
    let lowest = if SCALE_TO_ZERO.load(Ordering::Relaxed) || before["minReplicas"] == 0 { 0 } else { 1 };
    if min.is_set() && min.int() < lowest {
        min.invalid(errs, &format!("must be greater than or equal to {lowest}"));
    }
    match max.int() {
        0 => max.required(errs, "must be set and greater than 0"),
        ..0 => max.invalid(errs, "must be greater than or equal to 1"),
        _ => {}
    }
    if min.is_set() && max.int() < min.int() {
        max.or_zero().invalid(errs, "must be greater than or equal to `minReplicas`");
    }
    let same = |field: &str| before["scaleTargetRef"][field] == target.value[field];
    let group = if old.is_some() && same("kind") && same("apiVersion") {
        Group::Unchecked
    } else if target.field("kind").str() == "ReplicationController" {
        Group::Optional
    } else {
        Group::Required
    };
    validate_reference(&target, &group, errs);
    validate_metrics(&spec, &new["metadata"]["annotations"], errs);
    for direction in ["scaleUp", "scaleDown"] {
        let behavior = spec.field("behavior");
        let rules = behavior.field(direction);
        if rules.is_set() {
            validate_scaling_rules(&rules, errs);
        }
    }
}

/// Whether a reference's `apiVersion` must name an API group.
enum Group {
    Required,
    Optional,
    Unchecked,
}

fn validate_reference(to: &FieldCursor, group: &Group, errs: &mut ErrorList) {
    to.field("kind").must_be(path_segment, errs);
    to.field("name").must_be(path_segment, errs);
    let version = to.field("apiVersion");
    let has_group = !matches!(version.str().split_once('/'), None | Some(("", _)));
    let msg = match (group, version.str().matches('/').count()) {
        (Group::Unchecked, _) | (Group::Optional, ..2) => return,
        (Group::Required, ..2) if has_group => return,
        (Group::Required, ..2) => "apiVersion must specify API group".to_owned(),
        _ => format!("unexpected GroupVersion string: {}", version.str()),
    };
    version.or_empty().invalid(errs, &msg);
}

fn validate_metrics(spec: &FieldCursor, annotations: &Value, errs: &mut ErrorList) {
    let all = spec.field("metrics");
    all.items().for_each(|it| validate_metric(&it, errs));
    let outside = |kind: &str| matches!(kind, "Object" | "External");
    let reaches_zero = spec.field("minReplicas").value == &Value::from(0);
    // autoscaling/v1 has such metrics in an annotation, which the API server validates after conversion.
    let is_annotated = !all.is_set() && annotations["autoscaling.alpha.kubernetes.io/metrics"].is_string();
    if reaches_zero && !is_annotated && !all.items().any(|it| outside(it.field("type").str())) {
        let msg = "must specify at least one Object or External metric to support scaling to zero replicas";
        all.forbidden(errs, msg);
    }
    // autoscaling/v1 has this field instead of metrics; upstream reports it under its v2 path.
    let utilization =
        spec.field_as("targetCPUUtilizationPercentage", "metrics[0].resource.target.averageUtilization");
    if utilization.is_set() && utilization.int() < 1 {
        utilization.invalid(errs, "must be greater than 0");
    }
}

type Rule = fn(&FieldCursor, &mut ErrorList);

/// Each metric type with its field and validator, in upstream's order.
const SOURCES: &[(&str, &str, Rule)] = &[
    ("Object", "object", |source, errs| {
        validate_reference(&source.field("describedObject"), &Group::Optional, errs);
        validate_identifier(&source.field("metric"), errs);
        let target = validate_target(source, errs);
        if !target.value && !target.average {
            source
                .field("target.averageValue")
                .required(errs, "must set either a target value or averageValue");
        }
    }),
    ("External", "external", |source, errs| {
        validate_identifier(&source.field("metric"), errs);
        let target = validate_target(source, errs);
        if !target.value && !target.average {
            let msg = "must set either a target value for metric or a per-pod target";
            source.field("target.averageValue").required(errs, msg);
        }
        if target.value && target.average {
            let msg = "may not set both a target value for metric and a per-pod target";
            source.field("target.value").forbidden(errs, msg);
        }
    }),
    ("Pods", "pods", |source, errs| {
        validate_identifier(&source.field("metric"), errs);
        if !validate_target(source, errs).average {
            source.field("target.averageValue").required(errs, "must specify a positive target averageValue");
        }
    }),
    ("Resource", "resource", |source, errs| {
        source.field("name").required_if_empty(errs, "must specify a resource name");
        validate_resource_target(source, errs);
    }),
    ("ContainerResource", "containerResource", |source, errs| {
        let (name, container) = (source.field("name"), source.field("container"));
        if name.is_empty() {
            name.required(errs, "must specify a resource name");
        } else {
            resources::validate_container_resource_name(&name, errs);
        }
        container.required_if_empty(errs, "must specify a container");
        container.may_be_empty_or(dns_label, errs);
        validate_resource_target(source, errs);
    }),
];

fn validate_metric(metric: &FieldCursor, errs: &mut ErrorList) {
    const TYPES: &[&str] = &["ContainerResource", "External", "Object", "Pods", "Resource"];
    let kind = metric.field("type");
    kind.required_if_empty(errs, "must specify a metric source type");
    kind.must_be_supported(TYPES, errs);
    let mut present = SOURCES.iter().filter(|(_, field, _)| metric.field(field).is_set());
    if let Some((_, field, rule)) = present.next() {
        rule(&metric.field(field), errs);
    }
    let expected = SOURCES.iter().find(|(name, ..)| *name == kind.str());
    match expected {
        Some((_, field, _)) if !metric.field(field).is_set() => {
            metric.field(field).required(errs, "must populate information for the given metric source");
        }
        Some(_) => {}
        None => kind.not_supported(errs, TYPES),
    }
    let others =
        SOURCES.iter().filter(|(name, field, _)| metric.field(field).is_set() && *name != kind.str());
    if SOURCES.iter().filter(|(_, field, _)| metric.field(field).is_set()).count() > 1 {
        others.for_each(|(_, field, _)| {
            metric.field(field).forbidden(errs, "must populate the given metric source only")
        });
    }
}

/// Which of a `MetricTarget`'s values are set.
struct Target {
    value: bool,
    average: bool,
    utilization: bool,
}

fn validate_target(source: &FieldCursor, errs: &mut ErrorList) -> Target {
    let target = source.field("target");
    let kind = target.field("type");
    kind.required_if_empty(errs, "must specify a metric target type");
    if !matches!(kind.str(), "Utilization" | "Value" | "AverageValue") {
        kind.or_empty().invalid(errs, "must be either Utilization, Value, or AverageValue");
    }
    let (value, average, utilization) =
        (target.field("value"), target.field("averageValue"), target.field("averageUtilization"));
    for amount in [&value, &average].into_iter().filter(|amount| amount.is_set()) {
        if resources::amount(amount) <= Default::default() {
            amount.invalid(errs, "must be positive");
        }
    }
    if utilization.is_set() && utilization.int() < 1 {
        utilization.invalid(errs, "must be greater than 0");
    }
    Target { value: value.is_set(), average: average.is_set(), utilization: utilization.is_set() }
}

fn validate_identifier(metric: &FieldCursor, errs: &mut ErrorList) {
    let name = metric.field("name");
    name.required_if_empty(errs, "must specify a metric name");
    name.may_be_empty_or(path_segment, errs);
}

/// Requires a resource metric to target either an average value or a utilization.
fn validate_resource_target(source: &FieldCursor, errs: &mut ErrorList) {
    let target = validate_target(source, errs);
    if !target.utilization && !target.average {
        let msg = "must set either a target raw value or a target utilization";
        source.field("target.averageUtilization").required(errs, msg);
    }
    if target.utilization && target.average {
        let msg = "may not set both a target raw value and a target utilization";
        source.field("target.averageValue").forbidden(errs, msg);
    }
}

fn validate_scaling_rules(rules: &FieldCursor, errs: &mut ErrorList) {
    let (window, policies) = (rules.field("stabilizationWindowSeconds"), rules.field("policies"));
    if window.int() < 0 {
        window.invalid(errs, "must be greater than or equal to zero");
    }
    if window.int() > MAX_WINDOW_SECONDS {
        window.invalid(errs, &format!("must be less than or equal to {MAX_WINDOW_SECONDS}"));
    }
    rules.field("selectPolicy").may_be_one_of(&["Disabled", "Max", "Min"], errs);
    policies.required_if_empty(errs, "must specify at least one Policy");
    for policy in policies.items() {
        let period = policy.field("periodSeconds");
        policy.field("type").must_be_supported(&["Percent", "Pods"], errs);
        policy.field("value").positive(errs);
        period.positive(errs);
        if period.int() > MAX_PERIOD_SECONDS {
            period.invalid(errs, &format!("must be less than or equal to {MAX_PERIOD_SECONDS}"));
        }
    }
    let tolerance = rules.field("tolerance");
    if tolerance.is_set() {
        resources::validate_quantity("", &tolerance, errs);
    }
}

pub(crate) fn validate_pdb(subresource: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if subresource == "status" {
        let status = object.field("status");
        conditions::validate(&status.field("conditions"), errs);
        for counter in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
            status.field(counter).not_negative(errs);
        }
        return;
    }
    let spec = object.field("spec");
    let (min, max) = (spec.field("minAvailable"), spec.field("maxUnavailable"));
    if min.is_set() && max.is_set() {
        spec.invalid(errs, "minAvailable and maxUnavailable cannot be both set");
    }
    for limit in [&min, &max].into_iter().filter(|limit| limit.is_set()) {
        validate_int_or_percent(limit, errs);
        validate_max_100_percent(limit, errs);
    }
    validate_selector(&spec.field("selector"), errs);
    spec.field("unhealthyPodEvictionPolicy").may_be_one_of(&["AlwaysAllow", "IfHealthyBudget"], errs);
}
