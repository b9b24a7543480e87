//! Empty lists, which upstream's protobuf storage turns into null.

use serde_json::Value;

use crate::schema::{Shape, Type};

/// Replaces empty lists with null in fields without `omitempty`, as a round trip through upstream's storage does.
pub fn blank_lists(object: &mut Value, kind: &Type) {
    if has_empty_list(object) {
        nullify(object, kind);
    }
}

fn has_empty_list(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty() || items.iter().any(has_empty_list),
        Value::Object(fields) => fields.values().any(has_empty_list),
        _ => false,
    }
}

fn nullify(value: &mut Value, kind: &Type) {
    match (&kind.shape, value) {
        (Shape::Struct(fields), Value::Object(entries)) => {
            for (name, value) in entries {
                let Some(field) = fields.get().field(name) else { continue };
                if field.always && !field.optional && value.as_array().is_some_and(Vec::is_empty) {
                    *value = Value::Null;
                } else {
                    nullify(value, &field.kind);
                }
            }
        }
        (Shape::List(list), Value::Array(items)) => items.iter_mut().for_each(|it| nullify(it, &list.item)),
        (Shape::Map(inner), Value::Object(entries)) => entries.values_mut().for_each(|it| nullify(it, inner)),
        _ => {}
    }
}
