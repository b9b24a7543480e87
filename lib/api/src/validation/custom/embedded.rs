//! Validation of embedded resources (`x-kubernetes-embedded-resource`).

use serde_json::Value;

use super::super::field::{ErrorList, FieldCursor};
use super::super::formats::dns_1035_label;
use super::super::metadata;

const META: [&str; 3] = ["apiVersion", "kind", "metadata"];

pub(super) fn is_embedded(schema: &Value) -> bool {
    schema["x-kubernetes-embedded-resource"] == true
}

/// Validates `apiVersion`, `kind` and `metadata` of every embedded resource in a value.
pub(super) fn validate(cursor: &FieldCursor, schema: &Value, errs: &mut ErrorList) {
    if is_embedded(schema) && cursor.value.is_object() {
        validate_resource(cursor, errs);
    }
    for item in cursor.items() {
        validate(&item, &schema["items"], errs);
    }
    for (name, inner) in cursor.entries() {
        match schema["properties"].get(name) {
            Some(schema) => validate(&cursor.member(name), schema, errs),
            None if schema["additionalProperties"].is_object() => {
                validate(&inner, &schema["additionalProperties"], errs);
            }
            None => {}
        }
    }
}

pub(super) fn validate_resource(cursor: &FieldCursor, errs: &mut ErrorList) {
    for name in ["apiVersion", "kind"] {
        let field = cursor.field(name);
        match field.value {
            Value::Null => field.required(errs, ""),
            Value::String(text) if text.is_empty() => field.invalid(errs, "must not be empty"),
            Value::String(text) if name == "apiVersion" => {
                if text.matches('/').count() > 1 {
                    field.invalid(errs, &format!("unexpected GroupVersion string: {text}"));
                }
            }
            Value::String(text) => {
                let msgs = dns_1035_label(&text.to_lowercase());
                if !msgs.is_empty() {
                    let msg = format!("may have mixed case, but should otherwise match: {}", msgs.join(","));
                    field.invalid(errs, &msg);
                }
            }
            _ => field.invalid(errs, "must be a string"),
        }
    }
    if cursor.field("metadata").is_set() {
        metadata::validate_embedded(&cursor.field("metadata"), errs);
    }
}

/// Whether a value has fields that pruning would drop.
pub(super) fn has_unknown_fields(value: &Value, schema: &Value) -> bool {
    let preserves_unknown = schema["x-kubernetes-preserve-unknown-fields"] == true;
    match value {
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            if is_embedded(schema) && META.contains(&name.as_str()) {
                return false;
            }
            match (schema["properties"].get(name), &schema["additionalProperties"]) {
                (Some(inner), _) | (None, inner @ Value::Object(_)) => has_unknown_fields(value, inner),
                (None, Value::Bool(true)) => value.as_object().is_some_and(|value| !value.is_empty()),
                _ => !preserves_unknown,
            }
        }),
        Value::Array(items) => items.iter().any(|item| has_unknown_fields(item, &schema["items"])),
        _ => false,
    }
}
