//! The uniqueness rules of `x-kubernetes-list-type`: `set` and `map`.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::super::field::{ErrorList, FieldCursor};
use crate::json::JsonExt;

/// Returns an error for each duplicate item in an object's sets and map lists.
pub(super) fn validate(schema: &Value, object: &Value) -> ErrorList {
    let mut errs = ErrorList::new();
    walk(&FieldCursor::root(object), schema, &mut errs);
    errs
}

fn walk(cursor: &FieldCursor, schema: &Value, errs: &mut ErrorList) {
    match cursor.value {
        Value::Array(items) => {
            let identities: Vec<_> = match schema["x-kubernetes-list-type"].as_str() {
                Some("set") => items.to_vec(),
                Some("map") => items.iter().map(|item| identity(schema, item)).collect(),
                _ => Vec::new(),
            };
            let mut seen = HashMap::new();
            for (index, identity) in identities.iter().enumerate() {
                if schema["x-kubernetes-list-type"] == "map" && !items[index].is_object() {
                    cursor.item(index).invalid(errs, "must be an object for an array of list-type map");
                    continue;
                }
                let times = seen.entry(identity.to_string()).or_insert(0);
                *times += 1;
                if *times == 2 {
                    cursor.item(index).with_value(identity).duplicate(errs);
                }
            }
            (0..items.len()).for_each(|index| walk(&cursor.item(index), &schema["items"], errs));
        }
        Value::Object(fields) => {
            for name in fields.keys() {
                match schema["properties"].get(name) {
                    Some(inner) => walk(&cursor.member(name), inner, errs),
                    None if schema["additionalProperties"].is_object() => {
                        walk(&cursor.key(name), &schema["additionalProperties"], errs);
                    }
                    None => {}
                }
            }
        }
        _ => {}
    }
}

/// The key fields of an item.
fn identity(schema: &Value, item: &Value) -> Value {
    let keys = schema["x-kubernetes-list-map-keys"].items().iter().filter_map(Value::as_str);
    let fields: Map<_, _> =
        keys.filter_map(|key| item.get(key).map(|value| (key.to_owned(), value.clone()))).collect();
    fields.into()
}

/// Whether a value is unchanged for ratcheting, to which the order of a map list means nothing.
pub(super) fn is_unchanged(schema: &Value, new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Array(items), Value::Array(before))
            if schema["x-kubernetes-list-type"] == "map" && items.len() == before.len() =>
        {
            let by_key = OldItems::new(schema, Some(old));
            let is_kept =
                |item| by_key.get(schema, item).is_some_and(|old| is_unchanged(&schema["items"], item, old));
            // Items with duplicate keys cannot be correlated.
            if by_key.0.len() < before.len() { new == old } else { items.iter().all(is_kept) }
        }
        (Value::Object(fields), Value::Object(before)) if fields.len() == before.len() => {
            fields.iter().all(|(name, value)| {
                let inner = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                before.get(name).is_some_and(|old| is_unchanged(inner, value, old))
            })
        }
        _ => new == old,
    }
}

/// The items of an old map list by their keys, to correlate them with new items.
pub(super) struct OldItems<'o>(HashMap<String, &'o Value>);

impl<'o> OldItems<'o> {
    pub(super) fn new(schema: &Value, old: Option<&'o Value>) -> Self {
        let has_keys = schema["x-kubernetes-list-type"] == "map";
        let items = old.filter(|_| has_keys).and_then(Value::as_array).into_iter().flatten();
        Self(items.map(|item| (identity(schema, item).to_string(), item)).collect())
    }

    pub(super) fn get(&self, schema: &Value, item: &Value) -> Option<&'o Value> {
        if self.0.is_empty() { None } else { self.0.get(&identity(schema, item).to_string()).copied() }
    }
}
