//! Computes three-way patches as client-side `kubectl apply` does (upstream's `CreateThreeWayMergePatch`).

use serde_json::{Map, Value, json};

use super::positions::Positions;
use super::strategic::{DELETE_FROM, DIRECTIVE, Merger, ORDER, RETAIN_KEYS};
use crate::Schema;
use crate::schema::{List, Shape, Type};

type Object = Map<String, Value>;

/// Which differences a patch holds.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    /// Additions and modifications.
    Changes,
    /// Removals.
    Deletions,
}

/// A strategic merge patch with the changes against the live object and the deletions against the last applied one.
pub(super) fn strategic(original: &Value, modified: &Value, current: &Value, schema: &Schema) -> Value {
    let empty = Object::new();
    let object = |value: &Value| value.as_object().cloned().unwrap_or_default();
    let modified = modified.as_object().unwrap_or(&empty);
    let changes = diff_maps(&object(current), modified, &schema.root, Part::Changes, false);
    let mut patch = diff_maps(&object(original), modified, &schema.root, Part::Deletions, false);
    // Both halves are generated here, so their directives agree and merging cannot fail.
    let _ = Merger::combining().merge(&mut patch, changes, &schema.root);
    patch.into()
}

/// A three-way JSON merge patch, which replaces lists as a whole.
pub(super) fn merge(original: &Value, modified: &Value, current: &Value) -> Value {
    let mut patch = diff_json(original, modified, Part::Deletions).unwrap_or_else(|| json!({}));
    if let Some(changes) = diff_json(current, modified, Part::Changes) {
        overlay(&mut patch, changes);
    }
    patch
}

fn diff_json(old: &Value, new: &Value, part: Part) -> Option<Value> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let mut patch = Object::new();
            for (key, value) in new {
                let change = match old.get(key) {
                    Some(old) => diff_json(old, value, part),
                    None => (part == Part::Changes).then(|| value.clone()),
                };
                patch.extend(change.map(|change| (key.clone(), change)));
            }
            if part == Part::Deletions {
                patch.extend(
                    old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null)),
                );
            }
            (!patch.is_empty()).then(|| patch.into())
        }
        _ => (part == Part::Changes && old != new).then(|| new.clone()),
    }
}

fn overlay(patch: &mut Value, more: Value) {
    match (patch, more) {
        (Value::Object(patch), Value::Object(more)) => {
            for (key, value) in more {
                overlay(patch.entry(key).or_insert_with(|| json!({})), value);
            }
        }
        (patch, more) => *patch = more,
    }
}

fn diff_maps(old: &Object, new: &Object, kind: &Type, part: Part, retains: bool) -> Object {
    let mut patch = Object::new();
    for (key, value) in new {
        match (old.get(key), value) {
            (Some(Value::Object(old)), Value::Object(new)) => {
                let inner = kind.member(key).unwrap_or(&Type::RAW);
                let change = diff_maps(old, new, inner, part, retains_keys(kind, key));
                if !change.is_empty() {
                    patch.insert(key.clone(), change.into());
                }
            }
            (Some(Value::Array(old)), Value::Array(new)) => match kind.member(key).map(|kind| &kind.shape) {
                Some(Shape::List(list)) if list.merge && has_keys(list, old, new) => {
                    diff_lists(key, old, new, list, part, retains_keys(kind, key), &mut patch);
                }
                _ if part == Part::Changes && old != new => drop(patch.insert(key.clone(), value.clone())),
                _ => {}
            },
            (old, new) if part == Part::Changes && old != Some(new) => {
                drop(patch.insert(key.clone(), new.clone()))
            }
            _ => {}
        }
    }
    if part == Part::Deletions {
        patch.extend(old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null)));
    }
    let shrinks = old.iter().any(|(key, value)| !value.is_null() && !new.contains_key(key));
    if retains && (!patch.is_empty() || shrinks) {
        let kept: Vec<_> =
            new.iter().filter(|(_, value)| !value.is_null()).map(|(key, _)| key.clone()).collect();
        patch.insert(RETAIN_KEYS.to_owned(), kept.into());
    }
    patch
}

fn retains_keys(kind: &Type, key: &str) -> bool {
    match &kind.shape {
        Shape::Struct(fields) => fields.get().field(key).is_some_and(|field| field.retain_keys),
        _ => false,
    }
}

/// Whether every item has the merge key.
fn has_keys(list: &List, old: &[Value], new: &[Value]) -> bool {
    list.merge_key.is_none_or(|key| old.iter().chain(new).all(|item| item.get(key).is_some()))
}

fn diff_lists(
    name: &str,
    old: &[Value],
    new: &[Value],
    list: &List,
    part: Part,
    retains: bool,
    patch: &mut Object,
) {
    if old.is_empty() {
        if part == Part::Changes && !new.is_empty() {
            patch.insert(name.to_owned(), new.into());
        }
        return;
    }
    let Some(key) = list.merge_key else {
        let missing = |from: &[Value], other: &[Value]| -> Vec<Value> {
            let other = Positions::of(other, None);
            from.iter().filter(|item| !other.contains(item)).cloned().collect()
        };
        let (directive, change) = match part {
            Part::Changes => (String::new(), missing(new, old)),
            Part::Deletions => (DELETE_FROM.to_owned(), missing(old, new)),
        };
        if !change.is_empty() || (part == Part::Changes && old != new) {
            patch.insert(format!("{ORDER}{name}"), new.into());
        }
        if !change.is_empty() {
            patch.insert(directive + name, change.into());
        }
        return;
    };
    let (in_old, in_new) = (Positions::of(old, Some(key)), Positions::of(new, Some(key)));
    let mut change = Vec::new();
    for item in new {
        match in_old.find(item).map(|at| (&old[at], item)) {
            Some((Value::Object(old), Value::Object(new))) => {
                let mut inner = diff_maps(old, new, &list.item, part, retains);
                if !inner.is_empty() {
                    inner.insert(key.to_owned(), item[key].clone());
                    change.push(inner.into());
                }
            }
            _ if part == Part::Changes => change.push(item.clone()),
            _ => {}
        }
    }
    if part == Part::Deletions {
        let removed = old.iter().filter(|item| !in_new.contains(item));
        change.extend(removed.map(|item| json!({key: item[key], DIRECTIVE: "delete"})));
    }
    let same_order =
        old.len() == new.len() && new.iter().enumerate().all(|(at, item)| in_old.find(item) == Some(at));
    if !change.is_empty() || (part == Part::Changes && !same_order) {
        let order: Vec<_> = new.iter().map(|item| json!({key: item[key]})).collect();
        patch.insert(format!("{ORDER}{name}"), order.into());
    }
    if !change.is_empty() {
        patch.insert(name.to_owned(), change.into());
    }
}
