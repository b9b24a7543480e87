//! Generic cell functions, and helpers for those of specific kinds.

use serde_json::Value;

use super::age::{self, Clock};
use super::{cluster, network, pods, storage};
use crate::go_format::{MAX_SHOWN_BYTES, truncated};
use crate::json::JsonExt;
use crate::selector::format_selector;

/// Computes a cell from the value at a column's path; null if there is nothing to show.
pub(super) type Function = fn(&Value, Clock) -> Value;

/// Looks up a function that `columns.txt` names.
pub(super) fn lookup(name: &str) -> Function {
    match name {
        "text" => |value, _| match stringify(value) {
            Value::String(text) => non_empty(text),
            other => other,
        },
        "value" => |value, _| value.clone(),
        "number" => |value, _| value.as_i64().unwrap_or(0).into(),
        "flag" => |value, _| value.as_bool().unwrap_or(false).into(),
        "yes_or_no" => |value, _| value.as_bool().map(|value| if value { "True" } else { "False" }).into(),
        "age" => |value, now| value.as_str().map(|_| now.age(value)).into(),
        "span" => |value, _| value.as_i64().map(age::duration).into(),
        "count" => |value, _| size(value).into(),
        "joined" => |value, _| non_empty(join(value.items().iter().filter_map(Value::as_str), ",")),
        "names" => |value, _| join_field(value, "name").into(),
        "images" => |value, _| join_field(value, "image").into(),
        "labels" => |value, _| format_labels(value).into(),
        "selector" => |value, _| or_none(format_selector(value)).into(),
        "bare_selector" => |value, _| format_selector(value).into(),
        "kind_and_name" => |value, _| join_with_slash(value, "kind", "name").into(),
        "version_and_kind" => |value, _| some_if(value, join_with_slash(value, "apiVersion", "kind")),
        "claim" => |value, _| some_if(value, join_with_slash(value, "namespace", "name")),
        "service" => |value, _| some_if(value, join_with_slash(value, "namespace", "name")),
        name => pods::lookup(name)
            .or_else(|| network::lookup(name))
            .or_else(|| storage::lookup(name))
            .or_else(|| cluster::lookup(name))
            .unwrap_or(|_, _| Value::Null),
    }
}

/// Converts a value to the type of a CRD's printer column.
pub(super) fn custom_cell(kind: &str, value: &Value, now: Clock) -> Value {
    match kind {
        "string" => match value {
            Value::Null => Value::Null,
            Value::String(text) => truncated(text, MAX_SHOWN_BYTES).into(),
            other => truncated(&other.to_string(), MAX_SHOWN_BYTES).into(),
        },
        "integer" => value.as_i64().or_else(|| value.as_f64().map(|number| number as i64)).into(),
        "number" => value.as_f64().into(),
        "boolean" => value.as_bool().into(),
        "date" => match value.as_str() {
            Some(_) if age::epoch_seconds(value).is_none() => "<invalid>".into(),
            time => time.map(|_| now.age(value)).into(),
        },
        _ => Value::Null,
    }
}

fn stringify(value: &Value) -> Value {
    match value {
        Value::Null | Value::String(_) => value.clone(),
        other => other.to_string().into(),
    }
}

/// A string field; empty if it is absent.
pub(super) fn field<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].str()
}

pub(super) fn join<'a>(texts: impl Iterator<Item = &'a str>, separator: &str) -> String {
    texts.collect::<Vec<_>>().join(separator)
}

/// The string, or null if it is empty.
pub(super) fn non_empty(text: String) -> Value {
    if text.is_empty() { Value::Null } else { text.into() }
}

/// The string, or null if `value` is null.
pub(super) fn some_if(value: &Value, text: String) -> Value {
    if value.is_null() { Value::Null } else { text.into() }
}

pub(super) fn or_none(text: String) -> String {
    if text.is_empty() { "<none>".to_owned() } else { text }
}

pub(super) fn size(value: &Value) -> usize {
    value.as_array().map(Vec::len).or_else(|| value.as_object().map(serde_json::Map::len)).unwrap_or(0)
}

pub(super) fn join_with_slash(value: &Value, before: &str, after: &str) -> String {
    format!("{}/{}", field(value, before), field(value, after))
}

/// Finds a condition by its type.
pub(super) fn condition<'a>(conditions: &'a Value, kind: &str) -> Option<&'a Value> {
    conditions.items().iter().find(|condition| condition["type"] == kind)
}

pub(super) fn is_true(conditions: &Value, kind: &str) -> bool {
    condition(conditions, kind).is_some_and(|condition| condition["status"] == "True")
}

/// Joins the first `max` items and appends `+ N more...`.
pub(super) fn join_first(list: &[String], max: usize, separator: &str) -> String {
    match list.len() {
        length if length > max => format!("{} + {} more...", list[..max].join(separator), length - max),
        _ => list.join(separator),
    }
}

fn join_field(list: &Value, name: &str) -> String {
    join(list.items().iter().map(|item| field(item, name)), ",")
}

fn format_labels(labels: &Value) -> String {
    let labels = labels.as_object().into_iter().flatten();
    let mut pairs: Vec<_> = labels.map(|(key, value)| format!("{key}={}", value.str())).collect();
    pairs.sort();
    or_none(pairs.join(","))
}
