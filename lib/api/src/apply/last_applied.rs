//! The `last-applied-configuration` annotation, for migrating from client-side apply (upstream's `lastAppliedManager`).

use serde_json::Value;

use super::compare::difference;
use super::field_set::FieldSet;
use crate::Schema;

const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The maximum total size of an object's annotations.
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;

fn annotation(object: &Value) -> Option<&str> {
    object.get("metadata")?.get("annotations")?.get(ANNOTATION)?.as_str().filter(|text| !text.is_empty())
}

/// The fields that client-side apply set and that still have the applied value.
pub(super) fn unchanged_fields(schema: &Schema, live: &Value) -> FieldSet {
    let Some(applied) = annotation(live).and_then(|text| serde_json::from_str::<Value>(text).ok()) else {
        return FieldSet::default();
    };
    if applied.get("apiVersion") != live.get("apiVersion") {
        return FieldSet::default();
    }
    let mut fields = FieldSet::of(&applied, &schema.root);
    let difference = difference(&applied, live, &schema.root);
    fields.subtract(&difference.changed);
    fields.subtract(&difference.removed);
    fields
}

/// Updates the annotation, if the object has it, so that client-side apply keeps working.
pub(super) fn update(object: &mut Value, config: &Value) {
    if annotation(object).is_none() {
        return;
    }
    let mut config = config.clone();
    if let Some(annotations) = config.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(ANNOTATION);
    }
    let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) else {
        return;
    };
    annotations.insert(ANNOTATION.to_owned(), format!("{config}\n").into());
    let length: usize =
        annotations.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum();
    if length > MAX_ANNOTATION_BYTES {
        annotations.remove(ANNOTATION);
    }
}
