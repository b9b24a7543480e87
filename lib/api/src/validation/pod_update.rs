//! Validation of pod updates (upstream's `ValidatePodUpdate`).

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::compare::index_by;
use super::containers::validate_image_whitespace;
use super::field::{ErrorList, FieldCursor};
use super::{pods, scheduling};
use crate::app_armor::PREFIX as APP_ARMOR;
use crate::json::JsonExt;
use crate::pod::MIRROR_ANNOTATION;

const IMMUTABLE_SPEC: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Allows changes only to images, the deadline and tolerations, and to scheduling directives while the pod is gated.
pub(super) fn validate_spec(pod: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    validate_annotations(pod, old, errs);
    let (spec, old) = (pod.field("spec"), &old["spec"]);
    for list in ["containers", "initContainers"] {
        let containers = spec.field(list);
        if containers.len() != old[list].items().len() {
            containers.forbidden(errs, "pod updates may not add or remove containers");
            return;
        }
        for container in containers.items() {
            container.field("image").must_be_set(errs);
            validate_image_whitespace(&container, errs);
        }
    }
    let before = errs.len();
    let deadline = spec.field("activeDeadlineSeconds");
    validate_deadline(&deadline, &old["activeDeadlineSeconds"], errs);
    if deadline.is_set() && errs.len() > before {
        return;
    }
    validate_added_tolerations(&spec.field("tolerations"), &old["tolerations"], errs);
    let was_gated = old["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty());
    validate_removed_gates(&spec.field("schedulingGates"), &old["schedulingGates"], errs);

    let mut rest = spec.value.clone();
    for list in ["containers", "initContainers"] {
        let before = old[list].items().iter();
        for (container, before) in
            rest.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().zip(before)
        {
            container["image"] = before["image"].clone();
        }
    }
    for field in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        restore(&mut rest, old, field);
    }
    if old["terminationGracePeriodSeconds"].as_i64().is_some_and(|old| old < 0)
        && rest["terminationGracePeriodSeconds"] == 1
    {
        restore(&mut rest, old, "terminationGracePeriodSeconds");
    }
    if was_gated {
        validate_added_selectors(&spec, old, errs);
        restore(&mut rest, old, "nodeSelector");
        let affinity = old["affinity"]["nodeAffinity"].clone();
        if !affinity.is_null() || !rest["affinity"].is_null() {
            rest["affinity"]["nodeAffinity"] = affinity;
        }
        if rest["affinity"].as_object().is_some_and(|all| all.values().all(Value::is_null))
            && old["affinity"].is_null()
        {
            restore(&mut rest, old, "affinity");
        }
    }
    let rest = spec.with_value(&rest);
    if !rest.is_same_as(old) {
        spec.forbidden(errs, &format!("{IMMUTABLE_SPEC}\n{}", rest.diff(old)));
    }
}

fn restore(new: &mut Value, old: &Value, field: &str) {
    let Some(map) = new.as_object_mut() else { return };
    match old.get(field) {
        Some(value) => map.insert(field.to_owned(), value.clone()),
        None => map.remove(field),
    };
}

pub(super) fn validate_annotations(pod: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let (new, old) = (pod.field("metadata.annotations"), &old["metadata"]["annotations"]);
    for (key, _) in old.as_object().into_iter().flatten().filter(|(key, value)| new.key(key).value != *value)
    {
        if key.starts_with(APP_ARMOR) {
            new.key(key).forbidden(errs, "may not remove or update AppArmor annotations");
        }
        if key == MIRROR_ANNOTATION {
            new.key(key).forbidden(errs, "may not remove or update mirror pod annotation");
        }
    }
    for (key, cursor) in new.entries().filter(|(key, _)| old.get(key).is_none()) {
        if key.starts_with(APP_ARMOR) {
            cursor.forbidden(errs, "may not add AppArmor annotations");
        }
        if key == MIRROR_ANNOTATION {
            cursor.forbidden(errs, "may not add mirror pod annotation");
        }
    }
    pods::validate_annotations(&new, &pod.field("spec"), errs);
}

fn validate_deadline(new: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    new.within(0, i64::from(i32::MAX), errs);
    match old.as_i64() {
        Some(_) if !new.is_set() => new.invalid(errs, "must not update from a positive integer to nil value"),
        Some(old) if old < new.int() && new.int() <= i64::from(i32::MAX) => {
            new.invalid(errs, "must be less than or equal to previous value")
        }
        _ => {}
    }
}

fn validate_added_tolerations(new: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let without_seconds = |toleration: &Value| {
        let mut toleration = toleration.clone();
        toleration["tolerationSeconds"] = Value::Null;
        toleration
    };
    let new_ones: HashSet<_> = new.value.items().iter().map(without_seconds).collect();
    if old.items().iter().any(|old| !new_ones.contains(&without_seconds(old))) {
        new.forbidden(errs, "existing toleration can not be modified except its tolerationSeconds");
        return;
    }
    scheduling::validate_tolerations(new, errs);
}

fn validate_removed_gates(new: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let old = index_by(old, "name");
    for gate in new.items() {
        let name = gate.field("name");
        if !old.contains_key(name.str()) {
            let msg = format!("only deletion is allowed, but found new scheduling gate '{}'", name.str());
            name.forbidden(errs, &msg);
        }
    }
}

/// A gated pod's node selector and affinity may only become more restrictive.
fn validate_added_selectors(spec: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let selector = spec.field("nodeSelector");
    for (key, value) in old["nodeSelector"].as_object().into_iter().flatten() {
        if selector.value.get(key) != Some(value) {
            selector
                .invalid(errs, "only additions to spec.nodeSelector are allowed (no mutations or deletions)");
        }
    }
    const TERMS: &str =
        "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let old = FieldCursor::root(old);
    let (terms, old) = (spec.field(TERMS), old.field(TERMS));
    if old.is_empty() {
        return;
    }
    if old.len() != terms.len() {
        terms.invalid(errs, "no additions/deletions to non-empty NodeSelectorTerms list are allowed");
        return;
    }
    for (term, old) in terms.items().zip(old.items()) {
        let keeps = |field: &str| {
            let (new, old) = (term.field(field), old.field(field));
            let items = |cursor: &FieldCursor| cursor.value.as_array().cloned().unwrap_or_default();
            items(&new).starts_with(&items(&old))
        };
        let was_empty = old.field("matchExpressions").is_empty() && old.field("matchFields").is_empty();
        let is_empty = term.field("matchExpressions").is_empty() && term.field("matchFields").is_empty();
        if (was_empty && !is_empty) || !keeps("matchExpressions") || !keeps("matchFields") {
            term.invalid(errs, "only additions are allowed (no mutations or deletions)");
        }
    }
}

/// Ephemeral containers may be added, but not changed or removed.
pub(super) fn validate_ephemeral_containers(pod: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let containers = pod.field("spec.ephemeralContainers");
    let by_name: HashMap<_, _> = containers.items().map(|new| (&new.value["name"], new)).collect();
    for old in old["spec"]["ephemeralContainers"].items() {
        let name = &old["name"];
        match by_name.get(name) {
            None => containers
                .forbidden(errs, &format!("existing ephemeral containers {name} may not be removed\n")),
            Some(new) if !new.is_same_as(old) => {
                let difference = new.diff(old);
                let msg = format!("existing ephemeral containers {name} may not be changed\n{difference}");
                containers.forbidden(errs, &msg);
            }
            Some(_) => {}
        }
    }
}
