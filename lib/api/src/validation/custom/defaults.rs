//! Validation of the `default` values in a CRD's schema.

use serde_json::json;

use super::super::field::{ErrorList, FieldCursor, is_full};
use super::{embedded, rules, value};
use crate::cel::BUDGET;

pub(super) fn validate(schema: &FieldCursor, errs: &mut ErrorList) {
    let mut root = schema.value.clone();
    root["x-kubernetes-embedded-resource"] = json!(true);
    validate_subschema(
        &schema.with_value(&root),
        false,
        &mut Budget { steps: value::MAX_STEPS, cost: BUDGET },
        errs,
    );
}

/// The remaining budget for all defaults of one schema.
struct Budget {
    steps: u64,
    cost: u64,
}

/// Validates the defaults of a subschema. `in_metadata` is set below `apiVersion`, `kind` and `metadata`.
fn validate_subschema(cursor: &FieldCursor, in_metadata: bool, budget: &mut Budget, errs: &mut ErrorList) {
    // An exhausted budget has been reported already.
    if budget.steps == 0 || budget.cost == 0 && !errs.is_empty() || is_full(errs) {
        return;
    }
    let (schema, default) = (cursor.value, cursor.member("default"));
    if default.is_set() {
        let before = errs.len();
        if !in_metadata && embedded::has_unknown_fields(default.value, schema) {
            default.with_value(default.value).invalid(errs, "must not have unknown fields");
        }
        let known = errs.len();
        if !in_metadata {
            embedded::validate(&default, schema, errs);
        }
        if errs.len() == known {
            value::validate(schema, default.value, None, &default, &mut budget.steps, errs);
        }
        if errs.len() == before {
            rules::check_default(&default, schema, &mut budget.cost, errs);
        }
    }
    if cursor.member("items").value.is_object() {
        validate_subschema(&cursor.member("items"), in_metadata, budget, errs);
    }
    for (name, field) in cursor.member("properties").entries() {
        let is_meta = embedded::is_embedded(schema) && matches!(name, "apiVersion" | "kind" | "metadata");
        validate_subschema(&field, in_metadata && !embedded::is_embedded(schema) || is_meta, budget, errs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_fit_their_schema() {
        let text = json!({"type": "string"});
        for (schema, msgs) in [
            (json!({"type": "object", "default": {"a": "b"}, "properties": {"a": text}}), None),
            (
                json!({"type": "object", "default": {"b": 1}, "properties": {"a": text}}),
                Some("default: Invalid value: {\"b\":1}: must not have unknown fields"),
            ),
            (
                json!({"type": "integer", "default": "x"}),
                Some("default: Invalid value: \"string\":  in body must be of type integer: \"string\""),
            ),
            (
                json!({"type": "integer", "default": 1, "x-kubernetes-validations": [{"rule": "self > 1"}]}),
                Some("default: Invalid value: 1: failed rule: self > 1"),
            ),
        ] {
            let root = json!({"type": "object", "properties": {"x": schema}});
            let mut errs = ErrorList::new();
            validate(&FieldCursor::root(&root), &mut errs);
            let msgs = msgs.map(|msgs| format!("properties[x].{msgs}"));
            assert_eq!(errs.iter().map(ToString::to_string).collect::<Vec<_>>(), Vec::from_iter(msgs));
        }
    }
}
