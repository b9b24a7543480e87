//! Validation of a CRD version's subresources, printer columns, selectable fields and deprecation warning.

use std::collections::BTreeSet;

use serde_json::Value;

use super::super::field::{ErrorList, FieldCursor};
use super::{paths, structural};

const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const COLUMN_FORMATS: [&str; 8] =
    ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
const MAX_SELECTABLE_FIELDS: usize = 8;

pub(super) fn validate_subresources(cursor: &FieldCursor, errs: &mut ErrorList) {
    if !cursor.field("scale").is_set() {
        return;
    }
    for (name, parts) in [("specReplicasPath", &["spec"][..]), ("statusReplicasPath", &["status"])] {
        let path = cursor.field("scale");
        let path = path.field(name);
        if path.must_be_set(errs) {
            validate_json_path(&path, parts, errs);
        }
    }
    let scale = cursor.field("scale");
    let selector = scale.field("labelSelectorPath");
    if !selector.is_empty() {
        validate_json_path(&selector, &["spec", "status"], errs);
    }
}

fn validate_json_path(path: &FieldCursor, parts: &[&str], errs: &mut ErrorList) {
    if !path.str().starts_with('.') {
        path.invalid(errs, "must be a simple json path starting with .");
    } else if !parts.is_empty() && !parts.iter().any(|part| path.str().starts_with(&format!(".{part}."))) {
        let where_to = match parts {
            [part] => format!(".{part}"),
            _ => "either .spec or .status".to_owned(),
        };
        path.invalid(errs, &format!("should be a json path under {where_to}"));
    }
}

pub(super) fn validate_columns(columns: &FieldCursor, errs: &mut ErrorList) {
    for column in columns.items() {
        column.field("name").must_be_set(errs);
        let (kind, format) = (column.field("type"), column.field("format"));
        let allowed = format!("must be one of {}", COLUMN_TYPES.join(","));
        if kind.is_empty() {
            kind.required(errs, &allowed);
        } else if !COLUMN_TYPES.contains(&kind.str()) {
            kind.invalid(errs, &allowed);
        }
        if !format.is_empty() && !COLUMN_FORMATS.contains(&format.str()) {
            format.invalid(errs, &format!("must be one of {}", COLUMN_FORMATS.join(",")));
        }
        let path = column.field_as("jsonPath", "JSONPath");
        if path.must_be_set(errs) {
            validate_json_path(&path, &[], errs);
        }
    }
}

/// Validates `selectableFields` against `schema`, whose errors are reported at `schema_path`.
pub(super) fn validate_selectable_fields(
    fields: &FieldCursor,
    schema: &Value,
    schema_path: &FieldCursor,
    errs: &mut ErrorList,
) {
    let mut seen = BTreeSet::new();
    if !fields.is_empty()
        && let Some(msg) = structural::find_unsupported(schema)
    {
        schema_path.invalid_as(errs, "\"\"", &msg);
    }
    for field in fields.items() {
        let path = field.field("jsonPath");
        if !path.must_be_set(errs) {
            continue;
        }
        let (name, found) = match paths::resolve(path.str(), schema, false) {
            Ok(found) => found,
            Err(msg) => {
                path.invalid(errs, &format!("is an invalid path: {msg}"));
                continue;
            }
        };
        if name.split('.').next() == Some("metadata") {
            path.invalid(errs, "must not point to fields in metadata");
        }
        if !matches!(found["type"].as_str(), Some("string" | "boolean" | "integer")) {
            let msg = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
            path.invalid(errs, msg);
        }
        if seen.contains(&name) {
            path.duplicate(errs);
        } else {
            seen.insert(name);
        }
    }
    if seen.len() > MAX_SELECTABLE_FIELDS {
        fields.with_value(&Value::from_iter(seen)).too_many(errs, MAX_SELECTABLE_FIELDS);
    }
}

pub(super) fn validate_deprecation(version: &FieldCursor, errs: &mut ErrorList) {
    let warning = version.field("deprecationWarning");
    if !warning.is_set() {
        return;
    }
    if !version.field("deprecated").is_true() {
        warning.invalid(errs, "can only be set for deprecated versions");
        return;
    }
    if warning.len() > 256 {
        warning.invalid(errs, "must be <= 256 characters long");
    }
    if warning.is_empty() {
        warning.invalid(errs, "must not be an empty string");
    }
    if let Some((index, _)) = warning.str().char_indices().find(|(_, ch)| ch.is_control()) {
        let msg = "must only contain printable UTF-8 characters; non-printable character found at index";
        warning.invalid(errs, &format!("{msg} {index}"));
    }
}
