//! The status of a kind whose fields the hub does not know: that of the least healthy member, by the API conventions.

use api::json::JsonExt;
use serde_json::Value;

use super::{Members, Report};

/// Condition types and phases that mean failure.
const FAILING: [&str; 5] = ["Stalled", "Failed", "Degraded", "Error", "Conflict"];
/// Condition types and phases that mean health.
const HEALTHY: [&str; 8] =
    ["Ready", "Available", "Healthy", "Running", "Succeeded", "Complete", "Accepted", "Programmed"];

pub(super) fn patch(members: &Members<'_>) -> Option<Value> {
    if members.decision.slots.is_empty() {
        return None;
    }
    let mut status = Value::Null;
    if let Some(report) = members.reports.iter().min_by_key(|report| health(report)) {
        // The status stays as it is, with its old generation, until the change has reached all copies.
        if members.reports.iter().any(|report| report.copy.is_some() && !report.is_sent) {
            return None;
        }
        status = report.status.clone();
        let current = report.copy.and_then(|copy| copy.generation);
        translate_generations(&mut status, current, members.decision.template.generation.unwrap_or(1));
    }
    (status != *members.old()).then(|| replacing(members.old(), status))
}

/// Orders members from the least healthy.
fn health(report: &Report<'_>) -> (bool, bool, bool, usize) {
    let is = |name: &&str| report.holds(name) || report.status["phase"] == *name;
    let current = report.copy.and_then(|copy| copy.generation);
    let mut parts = report.status["conditions"].items().iter().chain([&report.status]);
    let is_stale =
        parts.any(|part| part["observedGeneration"].as_i64().is_some_and(|seen| Some(seen) < current));
    let is_settled = !report.status.is_null() && !is_stale && !report.holds("Reconciling");
    let is_ready = report.condition("Ready")["status"] != "False";
    (!FAILING.iter().any(is), is_ready, is_settled, HEALTHY.into_iter().filter(is).count())
}

/// A copy counts its own generations. Its current one becomes the template's, and any other the one before that.
fn translate_generations(value: &mut Value, copy: Option<i64>, template: i64) {
    if let Some(seen) = value.get_mut("observedGeneration").filter(|seen| seen.is_i64()) {
        *seen = template.saturating_sub((seen.as_i64() < copy).into()).into();
    }
    let translate = |inner| translate_generations(inner, copy, template);
    match value {
        Value::Object(fields) => fields.values_mut().for_each(translate),
        Value::Array(items) => items.iter_mut().for_each(translate),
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
