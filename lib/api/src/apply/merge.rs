//! Merges an apply configuration into an object by its schema, and removes fields (structured-merge-diff's `Merge` and
//! `RemoveItems`).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Map, Value};

use super::compare::{Atom, atom, element};
use super::field_set::FieldSet;
use crate::schema::{List, Type};

/// Merges `config` into `old`.
pub(super) fn merge(old: Option<Value>, config: &Value, kind: &Type) -> Value {
    let Some(old) = old else { return config.clone() };
    match (atom(kind, config), old, config) {
        (Atom::Map, Value::Object(mut merged), Value::Object(config)) => {
            for (key, value) in config {
                let member = kind.member(key).unwrap_or(&Type::RAW);
                let value = merge(merged.get_mut(key).map(Value::take), value, member);
                merged.insert(key.clone(), value);
            }
            merged.into()
        }
        (Atom::List(list), Value::Array(old), Value::Array(config)) => merge_lists(old, config, list),
        // A null leaves an existing non-empty map or list as it is.
        (Atom::Map, Value::Object(entries), Value::Null) if !entries.is_empty() => entries.into(),
        (Atom::List(_), Value::Array(items), Value::Null) if !items.is_empty() => items.into(),
        _ => config.clone(),
    }
}

/// Merges associative lists. Items in the configuration take its order; the others stay near their neighbours.
fn merge_lists(old: Vec<Value>, config: &[Value], list: &List) -> Value {
    // An item that was stored before its CRD gave the list keys may lack them, and must stay.
    let key = |at: usize, item: &Value| element(list, item).unwrap_or_else(|| format!("i:{at}"));
    let (old, mut old_items): (Vec<_>, Vec<_>) =
        old.into_iter().enumerate().map(|(at, item)| (key(at, &item), Some(item))).unzip();
    let config: Vec<_> = config.iter().filter_map(|item| Some((element(list, item)?, item))).collect();
    let positions: BTreeMap<_, _> = old.iter().zip(0usize..).collect();
    let config_keys: BTreeSet<_> = config.iter().map(|(key, _)| key).collect();
    let mut shared: VecDeque<_> =
        config.iter().map(|(key, _)| key).filter(|key| positions.contains_key(key)).collect();
    let mut next_shared = shared.pop_front();
    let mut done = BTreeSet::new();
    let mut merged = Vec::with_capacity(old.len().max(config.len()));
    let (mut at_old, mut at_config) = (0, 0);
    while at_old < old.len() || at_config < config.len() {
        if let (Some(old_key), Some((key, item))) = (old.get(at_old), config.get(at_config)) {
            if old_key == key {
                merged.push(merge(positions.get(key).and_then(|at| old_items[*at].take()), item, &list.item));
                done.insert(key);
                (at_old, at_config) = (at_old + 1, at_config + 1);
                next_shared = shared.pop_front();
                continue;
            }
            if config_keys.contains(old_key) && next_shared.is_some_and(|next| next != old_key) {
                at_old += 1;
                continue;
            }
        }
        if let Some(old_key) = old.get(at_old) {
            if !config_keys.contains(old_key) {
                merged.extend(old_items[at_old].take());
                at_old += 1;
                continue;
            }
            if done.contains(old_key) {
                at_old += 1;
            }
        }
        if let Some((key, item)) = config.get(at_config) {
            merged.push(merge(positions.get(key).and_then(|at| old_items[*at].take()), item, &list.item));
            done.insert(key);
            at_config += 1;
            if next_shared == Some(key) {
                next_shared = shared.pop_front();
            }
        }
    }
    merged.into()
}

/// Removes the fields and items in `removed` from a value.
pub(super) fn remove(value: Cow<'_, Value>, removed: &FieldSet, kind: &Type) -> Value {
    match (atom(kind, &value), value.into_owned()) {
        (Atom::Map, Value::Object(entries)) => {
            let mut kept = Map::new();
            for (key, value) in entries {
                match removed.children(&format!("f:{key}")) {
                    None => drop(kept.insert(key, value)),
                    Some(inner) if inner.member => {}
                    Some(inner) => {
                        let member = kind.member(&key).unwrap_or(&Type::RAW);
                        kept.insert(key, remove(Cow::Owned(value), inner, member));
                    }
                }
            }
            kept.into()
        }
        (Atom::List(list), Value::Array(items)) => {
            let keep = |item: Value| match element(list, &item).and_then(|element| removed.children(&element))
            {
                None => Some(item),
                Some(inner) if inner.member => None,
                Some(inner) => Some(remove(Cow::Owned(item), inner, &list.item)),
            };
            items.into_iter().filter_map(keep).collect()
        }
        (_, other) => other,
    }
}
