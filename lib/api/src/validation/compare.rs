//! Semantic equality, and indexes of lists for lookups in linear time overall.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::json::JsonExt;
use crate::schema::{Shape, Type};

/// The strings of a list, for lookups.
pub(super) fn string_set(list: &Value) -> BTreeSet<&str> {
    list.items().iter().map(|item| item.str()).collect()
}

/// The items of a list by a string field; of several with the same key, the first.
pub(super) fn index_by<'v>(list: &'v Value, key: &str) -> BTreeMap<&'v str, &'v Value> {
    let mut index = BTreeMap::new();
    for item in list.items() {
        index.entry(item[key].str()).or_insert(item);
    }
    index
}

/// Semantic equality: an absent list or map equals an empty one.
pub(super) fn semantic_eq(a: &Value, b: &Value, kind: Option<&Type>) -> bool {
    let member = |key: &str| kind.and_then(|kind| kind.member(key));
    match (a, b) {
        (Value::Object(one), Value::Object(other)) => {
            // Compare each pair once: twice per level is exponential.
            let mut added = other.iter().filter(|(key, _)| !one.contains_key(*key));
            one.iter().all(|(key, value)| semantic_eq(value, &b[key], member(key)))
                && added.all(|(key, value)| semantic_eq(&Value::Null, value, member(key)))
        }
        (Value::Array(one), Value::Array(other)) => {
            let item = match kind.map(|kind| &kind.shape) {
                Some(Shape::List(list)) => Some(&list.item),
                _ => None,
            };
            one.len() == other.len()
                && one.iter().zip(other).all(|(one, other)| semantic_eq(one, other, item))
        }
        (Value::Null, Value::Array(items)) | (Value::Array(items), Value::Null) => items.is_empty(),
        (Value::Null, Value::Object(entries)) | (Value::Object(entries), Value::Null) => {
            // An empty struct differs from an absent one.
            entries.is_empty()
                && !kind.is_some_and(|kind| matches!(kind.shape, Shape::Struct(_) | Shape::SchemaOr(_)))
        }
        _ => a == b,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::semantic_eq;

    #[test]
    fn deep_objects_are_compared_in_no_time() {
        let nested = |inside| (0..60).fold(inside, |inside, _| json!({"a": inside, "b": []}));
        assert!(semantic_eq(&nested(json!({"c": null})), &nested(json!({})), None));
        assert!(!semantic_eq(&nested(json!({"c": 1})), &nested(json!({})), None));
        assert!(!semantic_eq(&nested(json!({})), &nested(json!({"c": 1})), None));
    }
}
