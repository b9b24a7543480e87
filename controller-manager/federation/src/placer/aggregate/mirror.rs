//! The status of a kind whose fields the hub does not know: that of the least healthy member, by the API conventions.

use api::json::JsonExt;
use serde_json::Value;

use super::{Members, Report};
use crate::placer::warnings::rejection;

/// Condition types and phases that mean failure.
const FAILING: [&str; 5] = ["Stalled", "Failed", "Degraded", "Error", "Conflict"];
/// Condition types and phases that mean health.
const HEALTHY: [&str; 9] = [
    "Ready",
    "Available",
    "Healthy",
    "Running",
    "Succeeded",
    "Complete",
    "Accepted",
    "Programmed",
    "ResolvedRefs",
];
/// Condition types that mean ill health if they are False.
const REQUIRED: [&str; 4] = ["Ready", "Accepted", "Programmed", "ResolvedRefs"];

pub(super) fn patch(members: &Members<'_>) -> Option<Value> {
    if members.decision.slots.is_empty() {
        return None;
    }
    let mut status = Value::Null;
    if let Some(report) = members.reports.iter().min_by_key(|report| health(report)) {
        status = report.status.clone();
        let mut current = report.copy.and_then(|copy| copy.generation);
        if members.reports.iter().any(|report| report.copy.is_some() && !report.is_sent) {
            // Unless a member rejects the change, the status stays as it is until that has reached all copies.
            mark_unhealthy(&mut status, &rejection(members.decision)?);
            // The template's generation does not count as observed.
            current = Some(i64::MAX);
        }
        translate_generations(&mut status, current, members.decision.template.generation.unwrap_or(1));
    }
    (status != *members.old()).then(|| replacing(members.old(), status))
}

/// Orders members from the least healthy.
fn health(report: &Report<'_>) -> (bool, bool, bool, usize) {
    let conditions = conditions(&report.status);
    let count = |names: &[&str], status: &str| {
        conditions.iter().filter(|one| one["status"] == status && names.contains(&one["type"].str())).count()
    };
    let holding =
        |names: &[&str]| count(names, "True") + usize::from(names.contains(&report.status["phase"].str()));
    let current = report.copy.and_then(|copy| copy.generation);
    let mut parts = conditions.iter().copied().chain([&report.status]);
    let is_stale =
        parts.any(|part| part["observedGeneration"].as_i64().is_some_and(|seen| Some(seen) < current));
    let is_settled = !report.status.is_null() && !is_stale && !report.holds("Reconciling");
    (holding(&FAILING) == 0, count(&REQUIRED, "False") == 0, is_settled, holding(&HEALTHY))
}

/// The conditions at any depth, such as an HTTPRoute's `parents[].conditions`.
fn conditions(value: &Value) -> Vec<&Value> {
    let inner = value.members().map(|(_, inner)| inner).chain(value.items());
    value["conditions"].items().iter().chain(inner.flat_map(conditions)).collect()
}

/// Sets the healthy conditions to False, at any depth. Adds no field, which the kind's schema might not allow.
fn mark_unhealthy(value: &mut Value, why: &str) {
    if value["status"] == "True" && HEALTHY.contains(&value["type"].str()) {
        for (field, text) in [("status", "False"), ("reason", "FailedPlacement"), ("message", why)] {
            if let Some(field) = value.get_mut(field) {
                *field = text.into();
            }
        }
    }
    for_each_child(value, |inner| mark_unhealthy(inner, why));
}

/// A copy counts its own generations. Its current one becomes the template's, and any other the one before that.
fn translate_generations(value: &mut Value, copy: Option<i64>, template: i64) {
    if let Some(seen) = value.get_mut("observedGeneration").filter(|seen| seen.is_i64()) {
        *seen = template.saturating_sub((seen.as_i64() < copy).into()).into();
    }
    for_each_child(value, |inner| translate_generations(inner, copy, template));
}

fn for_each_child(value: &mut Value, visit: impl FnMut(&mut Value)) {
    match value {
        Value::Object(fields) => fields.values_mut().for_each(visit),
        Value::Array(items) => items.iter_mut().for_each(visit),
        _ => {}
    }
}

/// The merge patch that turns `old` into `new`.
fn replacing(old: &Value, mut new: Value) -> Value {
    if new.is_object() {
        for (key, old) in old.members() {
            new[key] = replacing(old, new[key].take());
        }
    }
    new
}
