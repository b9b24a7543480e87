//! Validation of ResourceQuotas and LimitRanges.

use std::collections::BTreeSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor, is_full};
use super::formats::{dns_subdomain, qualified_name};
use super::metadata;
use super::resources::{self, amount};
use crate::json::JsonExt;
use crate::quantity::Quantity;

const POD_SCOPES: &[&str] =
    &["Terminating", "NotTerminating", "NotBestEffort", "PriorityClass", "CrossNamespacePodAffinity"];
const POD_RESOURCES: &[&str] =
    &["pods", "cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
/// The scopes that only support the operator `Exists`.
const EXISTS_ONLY_SCOPES: &[&str] =
    &["BestEffort", "NotBestEffort", "Terminating", "NotTerminating", "CrossNamespacePodAffinity"];
const MISAPPLIED: &str = "unsupported scope applied to resource";
const MUST_BE_EXISTS: &str = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";

pub(crate) fn validate_quota(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    if subresource == "status" {
        validate_resource_list(&object.field("status.hard"), errs);
        validate_resource_list(&object.field("status.used"), errs);
        return;
    }
    let spec = object.field("spec");
    let (hard, scopes, expressions) =
        (spec.field("hard"), spec.field("scopes"), spec.field("scopeSelector.matchExpressions"));
    validate_resource_list(&hard, errs);
    let counted: Vec<_> =
        hard.entries().map(|(name, _)| name).filter(|name| resources::is_quota(name)).collect();
    for scope in scopes.strs() {
        if !is_scope(scope) {
            scopes.invalid(errs, "unsupported scope");
        }
        validate_scope_applies(scope, &counted, errs, |errs| scopes.invalid(errs, MISAPPLIED));
    }
    validate_no_conflicts(&scopes, &scopes.strs().collect::<Vec<_>>(), errs);
    for expression in expressions.items() {
        validate_scope_expression(&expressions, &expression, &spec.field("scopeSelector"), &counted, errs);
    }
    let named: Vec<_> = expressions.items().map(|it| it.value["scopeName"].str()).collect();
    validate_no_conflicts(&expressions.with_value(scopes.value), &named, errs);
    if let Some(old) = old {
        let before: BTreeSet<_> = old["spec"]["scopes"].items().iter().filter_map(Value::as_str).collect();
        if before != scopes.strs().collect() {
            scopes.invalid(errs, "field is immutable");
        }
    }
}

fn validate_resource_list(amounts: &FieldCursor, errs: &mut ErrorList) {
    let name = |name: &FieldCursor, errs: &mut ErrorList| {
        resources::validate_name(name, errs);
        if !name.str().contains('/') && !resources::is_quota(name.str()) {
            name.invalid(errs, "must be a standard resource for quota");
        }
    };
    for (key, cursor) in amounts.entries() {
        name(&cursor.with_value(&key.into()), errs);
        resources::validate_quantity(key, &cursor, errs);
    }
}

fn is_scope(scope: &str) -> bool {
    POD_SCOPES.contains(&scope) || matches!(scope, "BestEffort" | "VolumeAttributesClass")
}

/// Whether a scope can be applied to a resource.
fn applies(scope: &str, resource: &str) -> bool {
    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        scope => !POD_SCOPES.contains(&scope) || POD_RESOURCES.contains(&resource),
    }
}

/// Reports an error for each counted resource that a known scope does not apply to.
fn validate_scope_applies(
    scope: &str,
    counted: &[&str],
    errs: &mut ErrorList,
    report: impl Fn(&mut ErrorList),
) {
    if !is_scope(scope) {
        return;
    }
    for name in counted {
        if is_full(errs) {
            break;
        }
        if !applies(scope, name) {
            report(errs);
        }
    }
}

fn validate_no_conflicts(cursor: &FieldCursor, scopes: &[&str], errs: &mut ErrorList) {
    for pair in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
        if pair.iter().all(|scope| scopes.contains(scope)) {
            cursor.invalid(errs, "conflicting scopes");
        }
    }
}

/// Validates a scope selector's requirement. Errors name the list, not the item, as upstream's do.
fn validate_scope_expression(
    list: &FieldCursor,
    expression: &FieldCursor,
    selector: &FieldCursor,
    counted: &[&str],
    errs: &mut ErrorList,
) {
    let value = |field: &str| &expression.value[field];
    let text = |field: &str| value(field).str();
    let (scope, operator) = (text("scopeName"), text("operator"));
    if !is_scope(scope) {
        list.field("scopeName").with_value(value("scopeName")).invalid(errs, "unsupported scope");
    }
    validate_scope_applies(scope, counted, errs, |errs| {
        list.invalid_as(errs, &selector.formatted(), MISAPPLIED)
    });
    let operator_at = list.field("operator");
    let operator_at = operator_at.with_value(value("operator"));
    if EXISTS_ONLY_SCOPES.contains(&scope) && operator != "Exists" {
        operator_at.invalid(errs, MUST_BE_EXISTS);
    }
    let values = list.field("values");
    let values = values.with_value(value("values"));
    match operator {
        "In" | "NotIn" if values.is_empty() => {
            values.required(
                errs,
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            );
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let msg = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
            values.invalid(errs, msg);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        _ => operator_at.invalid(errs, "not a valid selector operator"),
    }
}

pub(crate) fn validate_limit_range(_: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate(&object, dns_subdomain, errs);
    let mut types = BTreeSet::new();
    for limit in object.field("spec.limits").items() {
        let kind = limit.field("type");
        validate_limit_type(&kind, errs);
        kind.must_be_unique(&mut types, errs);
        validate_limit_item(&limit, errs);
    }
}

fn validate_limit_type(kind: &FieldCursor, errs: &mut ErrorList) {
    let before = errs.len();
    kind.or_empty().may_be(qualified_name, errs);
    let is_known = matches!(kind.str(), "Pod" | "Container" | "PersistentVolumeClaim");
    if errs.len() == before && !kind.str().contains('/') && !is_known {
        kind.invalid(errs, "must be a standard limit type or fully qualified");
    }
}

fn validate_limit_item(limit: &FieldCursor, errs: &mut ErrorList) {
    let kind = limit.field("type").str();
    let name = if matches!(kind, "Pod" | "Container") {
        resources::validate_container_resource_name
    } else {
        resources::validate_name
    };
    let mut names = BTreeSet::new();
    let mut check = |field: &str, errs: &mut ErrorList| {
        for (key, cursor) in limit.field(field).entries() {
            name(&cursor.with_value(&key.into()), errs);
            names.insert(key);
        }
    };
    check("max", errs);
    check("min", errs);
    for field in ["default", "defaultRequest"] {
        if kind != "Pod" {
            check(field, errs);
        } else if !limit.field(field).is_empty() {
            limit.field(field).forbidden(errs, "may not be specified when `type` is 'Pod'");
        }
    }
    let bounds = ["min", "max"].map(|field| limit.value[field]["storage"].is_null());
    if kind == "PersistentVolumeClaim" && bounds == [true, true] {
        let msg = "either minimum or maximum storage value is required, but neither was provided";
        limit.field("limits").required(errs, msg);
    }
    check("maxLimitRequestRatio", errs);
    for name in names {
        validate_limit_order(limit, name, kind == "Pod", errs);
    }
}

/// Requires min <= default request <= default <= max for one resource.
fn validate_limit_order(limit: &FieldCursor, name: &str, is_pod: bool, errs: &mut ErrorList) {
    let fields =
        ["min", "max", "default", "defaultRequest", "maxLimitRequestRatio"].map(|field| limit.field(field));
    let [min, max, default, request, ratio] = fields.each_ref().map(|field| field.key(name));
    let set = |cursor: &FieldCursor| cursor.is_set();
    let above = |a: &FieldCursor, b: &FieldCursor| set(a) && set(b) && amount(a) > amount(b);
    let (default_set, request_set) = (set(&default) && !is_pod, set(&request) && !is_pod);
    let text = |cursor: &FieldCursor| cursor.str().to_owned();
    if above(&min, &max) {
        min.invalid(errs, &format!("min value {} is greater than max value {}", text(&min), text(&max)));
    }
    if request_set && above(&min, &request) {
        let msg =
            format!("min value {} is greater than default request value {}", text(&min), text(&request));
        request.invalid(errs, &msg);
    }
    if request_set && above(&request, &max) {
        let msg =
            format!("default request value {} is greater than max value {}", text(&request), text(&max));
        request.invalid(errs, &msg);
    }
    if request_set && default_set && above(&request, &default) {
        let (request_text, default_text) = (text(&request), text(&default));
        let msg = format!(
            "default request value {request_text} is greater than default limit value {default_text}"
        );
        request.invalid(errs, &msg);
    }
    // Upstream shows the other value here.
    if default_set && above(&min, &default) {
        let msg = format!("min value {} is greater than default value {}", text(&min), text(&default));
        default.with_value(min.value).invalid(errs, &msg);
    }
    if default_set && above(&default, &max) {
        let msg = format!("default value {} is greater than max value {}", text(&default), text(&max));
        default.with_value(max.value).invalid(errs, &msg);
    }
    if set(&ratio) {
        if amount(&ratio) < Quantity::from_value(1) {
            ratio.invalid(errs, &format!("ratio {} is less than 1", text(&ratio)));
        }
        let max_ratio = amount(&max).milli() as f64 / amount(&min).milli() as f64;
        if set(&min) && set(&max) && amount(&ratio).milli() as f64 / 1000.0 > max_ratio {
            ratio.invalid(errs, &format!("ratio {} is greater than max/min = {max_ratio:.6}", text(&ratio)));
        }
    }
    if !resources::allows_overcommit(name)
        && default_set
        && request_set
        && amount(&default) != amount(&request)
    {
        let (default, formatted) = (text(&default), text(&request));
        let msg = format!("default value {default} must equal to defaultRequest value {formatted} in {name}");
        request.invalid(errs, &msg);
    }
}
