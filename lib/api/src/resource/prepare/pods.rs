//! `PrepareForCreate` and `PrepareForUpdate` of Pods.

use std::collections::BTreeMap;

use release::{Gate, Release};
use serde_json::{Value, json};

use super::{Old, restore_field};
use crate::formats::MAX_SUBDOMAIN_LENGTH;
use crate::json::JsonExt;
use crate::json::items_mut;
use crate::validation::limits::{MAX_LABEL_KEYS, count_label_keys};
use crate::{defaults, qos};

/// Initializes a new pod's status; on a status update, keeps the fields that older kubelets omit.
pub(in crate::resource) fn pod(subresource: &str, new: &mut Value, old: Old<'_>) {
    if new["spec"]["terminationGracePeriodSeconds"].as_i64().is_some_and(|seconds| seconds < 0) {
        new["spec"]["terminationGracePeriodSeconds"] = 1.into();
    }
    if Gate::PodLevelResourcesFixDefaulting.is_enabled() {
        match (subresource, old) {
            ("", None) | ("resize", _) => defaults::default_pod_resources(&mut new["spec"]),
            ("", Some(old)) if new["spec"]["resources"].is_null() => {
                restore_field(new, old, "spec", "resources")
            }
            _ => {}
        }
    }

    match (subresource, old) {
        ("", None) => {
            new["status"] = json!({"phase": "Pending", "qosClass": qos::class(&new["spec"])});
            if new["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
                new["status"]["conditions"] = json!([{
                    "type": "PodScheduled",
                    "status": "False",
                    "lastProbeTime": null,
                    "lastTransitionTime": new["metadata"]["creationTimestamp"],
                    "reason": "SchedulingGated",
                    "message": "Scheduling is blocked due to non-empty scheduling gates",
                }]);
            }
            merge_label_keys(new);
        }
        ("status", Some(old)) => {
            restore_field(new, old, "metadata", "ownerReferences");
            restore_field(new, old, "metadata", "deletionTimestamp");
            let claims: &[&str] = match Release::V1_37.is_reached() {
                true => &["resourceClaimStatuses", "extendedResourceClaimStatus"],
                false => &[],
            };
            for field in ["qosClass", "observedGeneration"].iter().chain(claims) {
                if new["status"][field].is_null() {
                    restore_field(new, old, "status", field);
                }
            }
            keep_generations(&mut new["status"], &old["status"]);
        }
        _ => {}
    }
}

/// Keeps each condition's `observedGeneration` if the client sent none.
fn keep_generations(new: &mut Value, old: &Value) {
    const FIELD: &str = "observedGeneration";
    // Reversed, so that `pop` returns each type's conditions in order.
    let mut before: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for condition in old["conditions"].items().iter().rev() {
        before.entry(condition["type"].str()).or_default().push(condition);
    }
    for condition in items_mut(new, "conditions") {
        let kind = condition["type"].str();
        let Some(old) = before.get_mut(kind).and_then(Vec::pop) else { continue };
        if condition[FIELD].as_i64().unwrap_or_default() == 0 && !old[FIELD].is_null() {
            condition[FIELD] = old[FIELD].clone();
        }
    }
}

/// Merges `matchLabelKeys` and `mismatchLabelKeys` into the selectors, with the pod's label values (KEP-3633,
/// KEP-3243).
fn merge_label_keys(pod: &mut Value) {
    if count_label_keys(&pod["spec"]) > MAX_LABEL_KEYS {
        // Validation rejects the pod.
        return;
    }
    let labels = pod["metadata"]["labels"].clone();
    let spec = &mut pod["spec"];
    for constraint in items_mut(spec, "topologySpreadConstraints") {
        select_own_labels(constraint, &labels);
    }
    for affinity in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = spec.get_mut("affinity").and_then(|all| all.get_mut(affinity)) else { continue };
        for term in items_mut(affinity, "preferredDuringSchedulingIgnoredDuringExecution") {
            select_own_labels(&mut term["podAffinityTerm"], &labels);
        }
        for term in items_mut(affinity, "requiredDuringSchedulingIgnoredDuringExecution") {
            select_own_labels(term, &labels);
        }
    }
}

fn select_own_labels(term: &mut Value, labels: &Value) {
    if !term["labelSelector"].is_object() {
        return;
    }
    for (field, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in term[field].as_array().cloned().unwrap_or_default() {
            let value = labels.get(key.str());
            // An oversized value is an error already, and is not copied.
            if let Some(value) = value.filter(|value| value.str().len() <= MAX_SUBDOMAIN_LENGTH) {
                let expression = json!({"key": key, "operator": operator, "values": [value]});
                match term["labelSelector"]["matchExpressions"].as_array_mut() {
                    Some(expressions) => expressions.push(expression),
                    None => term["labelSelector"]["matchExpressions"] = json!([expression]),
                }
            }
        }
    }
}
