//! Grows a list, a map or a string to a given size.

use std::net::Ipv4Addr;

use serde_json::Value;

use crate::fields::{Class, Field};

/// The fields that usually tell the items of a list apart.
const IDENTITY_FIELDS: [&str; 27] = [
    "address",
    "addresses",
    "cidr",
    "cluster",
    "conditionType",
    "containerPort",
    "device",
    "devicePath",
    "host",
    "hostPort",
    "hostname",
    "hostnames",
    "hosts",
    "ip",
    "key",
    "manager",
    "mountPath",
    "name",
    "nodePort",
    "path",
    "port",
    "secretName",
    "topologyKey",
    "uid",
    "value",
    "values",
    "volumeID",
];

/// How the copies of an item differ from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Variation {
    /// Copies differ in every identity field, at any depth.
    Deep,
    /// Copies differ in their top-level identity fields.
    Shallow,
    /// Copies differ in every identity field but names, which may refer to items of another list.
    KeepNames,
    /// Copies differ in `type`, as conditions do.
    Type,
    /// Copies are identical.
    Duplicates,
    /// Copies differ in name, and each `value` refers twice to the previous item.
    References,
    /// Copies are empty objects.
    Empty,
}

/// A mutation whose size is a parameter.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Growth {
    Items(Variation),
    /// One of `values::LONG_TEXTS`.
    Text([&'static str; 5]),
}

impl Growth {
    pub(crate) fn apply(self, field: &Field, size: usize, object: &mut Value) {
        field.add_to(object);
        let Some(value) = object.pointer_mut(&field.pointer) else { return };
        match (self, field.class, value) {
            (Self::Items(variation), Class::List(index), Value::Array(items)) => {
                let item = items[index].clone();
                items.extend((1..size).map(|number| copy(&item, number, variation)));
            }
            (Self::Items(_), _, Value::Object(members)) => {
                let Some((key, value)) = members.clone().into_iter().next_back() else { return };
                members.extend((1..size).map(|number| (format!("{key}x{number}"), value.clone())));
            }
            (Self::Text([prefix, open, middle, close, suffix]), _, value) => {
                *value =
                    format!("{prefix}{}{middle}{}{suffix}", open.repeat(size), close.repeat(size)).into();
            }
            (Self::Items(_), ..) => {}
        }
    }
}

fn copy(item: &Value, number: usize, variation: Variation) -> Value {
    let mut copy = item.clone();
    match (variation, &mut copy) {
        (Variation::Duplicates, _) => {}
        (Variation::Empty, copy) => *copy = serde_json::json!({}),
        (Variation::Type, Value::Object(fields)) => {
            fields.get_mut("type").into_iter().for_each(|kind| vary(kind, number))
        }
        (Variation::References, Value::Object(fields)) => {
            let mut previous = item["name"].clone();
            vary(&mut previous, number - 1);
            let reference = format!("$({})", previous.as_str().unwrap_or_default());
            fields.insert("value".to_owned(), reference.repeat(2).into());
            fields.get_mut("name").into_iter().for_each(|name| vary(name, number));
        }
        (_, Value::Object(_)) => vary_fields(&mut copy, number, variation),
        (_, scalar) => vary(scalar, number),
    }
    copy
}

fn vary_fields(value: &mut Value, number: usize, variation: Variation) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| vary_fields(item, number, variation)),
        Value::Object(fields) => {
            for (name, value) in fields {
                if IDENTITY_FIELDS.contains(&name.as_str())
                    && (variation != Variation::KeepNames || name != "name")
                {
                    // Adjacent ports would merge into one range.
                    vary(value, if name == "port" { 2 * number } else { number });
                }
                if variation != Variation::Shallow {
                    vary_fields(value, number, variation);
                }
            }
        }
        _ => {}
    }
}

/// Makes a value differ from its other copies, and keeps its syntax. Number zero is the original.
fn vary(value: &mut Value, number: usize) {
    match value {
        _ if number == 0 => {}
        Value::Array(items) => items.iter_mut().for_each(|item| vary(item, number)),
        Value::Number(old) => *value = old.as_i64().map(|old| old + number as i64).into(),
        Value::String(text) => {
            *text = next_address(text, number).unwrap_or_else(|| format!("{text}x{number}"))
        }
        _ => {}
    }
}

/// Skips every other address or range, so that neighbours cannot be merged.
fn next_address(text: &str, number: usize) -> Option<String> {
    let (address, prefix) = text.split_at(text.find('/').unwrap_or(text.len()));
    let host_bits = 32 - prefix.trim_start_matches('/').parse().unwrap_or(32);
    let offset = (2 * number as u32).wrapping_shl(host_bits);
    Some(format!(
        "{}{prefix}",
        Ipv4Addr::from(address.parse::<Ipv4Addr>().ok()?.to_bits().wrapping_add(offset))
    ))
}
