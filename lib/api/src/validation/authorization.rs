//! Validation of SubjectAccessReviews.

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::label_value;
use super::metadata::validate_label_key;
use super::metadata::validate_operands;

/// Validates a `SubjectAccessReview`, or its `Self` or `Local` variant.
pub(crate) fn validate_review(_: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let spec = object.field("spec");
    let (resource, path) = (spec.field("resourceAttributes"), spec.field("nonResourceAttributes"));
    if resource.is_set() && path.is_set() {
        path.invalid(errs, "cannot be specified in combination with resourceAttributes");
    }
    if !resource.is_set() && !path.is_set() {
        let msg = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        resource.invalid_as(errs, "null", msg);
    }
    let user = spec.field("user");
    if new["kind"] != "SelfSubjectAccessReview" && user.is_empty() && spec.field("groups").is_empty() {
        user.invalid(errs, "at least one of user or group must be specified");
    }
    for (name, has_labels) in [("fieldSelector", false), ("labelSelector", true)] {
        validate_selector(&resource.field(name), has_labels, errs);
    }
    let (metadata, is_local) = (object.field("metadata"), new["kind"] == "LocalSubjectAccessReview");
    let is_disallowed = |(name, value): (&str, FieldCursor<'_, '_>)| {
        value.is_set() && name != "managedFields" && !(is_local && name == "namespace")
    };
    if metadata.entries().any(is_disallowed) {
        metadata.invalid(errs, if is_local { "must be empty except for namespace" } else { "must be empty" });
    }
    if !is_local {
        return;
    }
    let namespace = resource.field("namespace");
    if resource.is_set() && namespace.str() != metadata.field("namespace").str() {
        namespace.invalid(errs, "must match metadata.namespace");
    }
    if path.is_set() {
        path.invalid(errs, "disallowed on this kind of request");
    }
}

fn validate_selector(selector: &FieldCursor, has_labels: bool, errs: &mut ErrorList) {
    let (raw, requirements) = (selector.field("rawSelector"), selector.field("requirements"));
    if !selector.is_set() {
        return;
    }
    if !raw.is_empty() && !requirements.is_empty() {
        raw.invalid(errs, "may not specified at the same time as requirements");
    }
    if raw.is_empty() && requirements.is_empty() {
        let msg = format!("when {selector} is specified, requirements or rawSelector is required");
        requirements.required(errs, &msg);
    }
    for requirement in requirements.items() {
        let (key, values) = (requirement.field("key"), requirement.field("values"));
        if !has_labels && key.is_empty() {
            key.required(errs, "must be specified");
        }
        // Newer clients may know more operators.
        validate_operands(&requirement, errs);
        if has_labels {
            validate_label_key(&key, errs);
            values.items().for_each(|value| value.may_be(label_value, errs));
        }
    }
}
