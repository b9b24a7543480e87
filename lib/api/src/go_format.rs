//! Formats values for error messages as upstream does: as JSON of its internal Go types, with Go's field names.

use std::borrow::Cow;
use std::fmt::Write;

use serde_json::Value;

use crate::formats::quoted;
use crate::schema::{Field, Shape, Struct, Type};

/// First words of field names that Go writes in capitals.
const ACRONYMS: &[&str] = &[
    "api", "aws", "ca", "cel", "cidr", "csi", "dns", "fc", "fs", "gce", "gid", "gmsa", "grpc", "http", "id",
    "ip", "iqn", "iscsi", "json", "nfs", "os", "pd", "qos", "rbd", "se", "tcp", "tls", "ttl", "tty", "uid",
    "url",
];

/// The maximum length of a value, path or detail in a message.
pub(crate) const MAX_SHOWN_BYTES: usize = 64 * 1024;

/// Cuts a text to `max` bytes at a character boundary, and marks the cut.
pub(crate) fn truncated(text: &str, max: usize) -> Cow<'_, str> {
    if text.len() <= max {
        return text.into();
    }
    let end = (0..=max).rfind(|end| text.is_char_boundary(*end)).unwrap_or_default();
    format!("{}... (truncated)", &text[..end]).into()
}

/// Formats a value of unknown type.
pub(crate) fn untyped(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(&truncated(text, MAX_SHOWN_BYTES)),
        other => escaped_json(other),
    }
}

/// Formats a value of a built-in type. The output stops soon after [`MAX_SHOWN_BYTES`].
pub(crate) fn typed(value: &Value, kind: &Type) -> String {
    // Go formats a named string type as JSON, and a plain string with `%q`.
    if let Value::String(text) = value
        && !(matches!(kind.shape, Shape::String) && kind.spelling != "string")
    {
        return quoted(&truncated(text, MAX_SHOWN_BYTES));
    }
    let mut text = String::new();
    write(&mut text, value, kind);
    text
}

/// Formats JSON with Go's HTML escaping.
fn escaped_json(value: &Value) -> String {
    let text = truncated(&value.to_string(), MAX_SHOWN_BYTES).into_owned();
    if !text.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return text;
    }
    let escape = |character: char| match character {
        '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => format!("\\u{:04x}", u32::from(character)),
        other => other.to_string(),
    };
    text.chars().map(escape).collect()
}

fn write(text: &mut String, value: &Value, kind: &Type) {
    match (&kind.shape, value) {
        (Shape::Struct(fields), Value::Object(_)) => write_struct(text, value, fields.get()),
        // Some of upstream's field paths omit the list index.
        (Shape::List(list), Value::Object(_)) => write(text, value, &list.item),
        (Shape::List(list), Value::Array(items)) => {
            write_joined(text, "[]", items.iter(), |text, item| write(text, item, &list.item));
        }
        (Shape::Map(inner), Value::Object(entries)) => {
            write_joined(text, "{}", entries.iter(), |text, (key, value)| {
                let _ = write!(text, "{}:", escaped_json(&Value::from(key.as_str())));
                write(text, value, inner);
            });
        }
        _ => text.push_str(&escaped_json(value)),
    }
}

fn write_joined<T>(
    text: &mut String,
    brackets: &str,
    items: impl Iterator<Item = T>,
    write: impl Fn(&mut String, T),
) {
    text.push_str(&brackets[..1]);
    for (index, item) in items.enumerate() {
        if text.len() > MAX_SHOWN_BYTES {
            return;
        }
        text.push_str(if index == 0 { "" } else { "," });
        write(text, item);
    }
    text.push_str(&brackets[1..]);
}

fn write_struct(text: &mut String, value: &Value, fields: &Struct) {
    write_joined(text, "{}", members(value, fields).into_iter(), |text, (name, value, field)| {
        let _ = write!(text, "{name:?}:");
        match value {
            Value::Null if field.optional => text.push_str("null"),
            Value::Null => match &field.kind.shape {
                Shape::Struct(inner) => {
                    write_struct(text, &Value::Object(serde_json::Map::new()), inner.get())
                }
                _ => text.push_str(&field.kind.zero().to_string()),
            },
            value => write(text, value, &field.kind),
        }
    });
}

/// Lists a struct's fields in Go's order. `meta.v1` types keep their JSON names and `omitempty`, and `metadata` is
/// inlined.
fn members<'v>(value: &'v Value, fields: &'v Struct) -> Vec<(String, &'v Value, &'v Field)> {
    let is_meta = fields.package == "meta.v1";
    let mut all: Vec<&Field> = fields.fields.iter().collect();
    all.retain(|field| !is_meta || field.always || is_non_empty(&value[&*field.name], &field.kind));
    all.sort_by_key(|field| field.order);
    let member = |field: &'v Field| {
        let field_value = &value[&*field.name];
        match &field.kind.shape {
            Shape::Struct(inner) if field.name == "metadata" => members(field_value, inner.get()),
            _ if is_meta => vec![(field.name.to_string(), field_value, field)],
            _ => vec![(go_name(field), field_value, field)],
        }
    };
    all.into_iter().flat_map(member).collect()
}

fn is_non_empty(value: &Value, kind: &Type) -> bool {
    match (&kind.shape, value) {
        (Shape::List(_), Value::Array(items)) => !items.is_empty(),
        (Shape::Map(_), Value::Object(entries)) => !entries.is_empty(),
        _ => !value.is_null(),
    }
}

fn go_name(field: &Field) -> String {
    if !field.go_name.is_empty() {
        return field.go_name.to_owned();
    }
    let name = &*field.name;
    let end = name.find(|ch: char| !ch.is_ascii_lowercase()).unwrap_or(name.len());
    let (word, rest) = name.split_at(end);
    let singular = word.strip_suffix('s').unwrap_or(word);
    if ACRONYMS.contains(&word) {
        word.to_ascii_uppercase() + rest
    } else if ACRONYMS.contains(&singular) {
        format!("{}s{rest}", singular.to_ascii_uppercase())
    } else {
        name[..1].to_ascii_uppercase() + &name[1..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::named;
    use serde_json::json;

    #[test]
    fn values_have_the_names_and_the_order_of_their_type() {
        for (package, name, value, shown) in [
            (
                "core.v1",
                "ServicePort",
                json!({"port": 80, "protocol": "TCP"}),
                r#"{"Name":"","Protocol":"TCP","AppProtocol":null,"Port":80,"TargetPort":0,"NodePort":0}"#,
            ),
            (
                "meta.v1",
                "LabelSelector",
                json!({"matchExpressions": [{"key": "a", "operator": "<", "values": []}], "matchLabels": {"x": "y"}}),
                r#"{"matchLabels":{"x":"y"},"matchExpressions":[{"key":"a","operator":"\u003c"}]}"#,
            ),
            ("core.v1", "SeccompProfile", json!({"type": "x"}), r#"{"Type":"x","LocalhostProfile":null}"#),
        ] {
            assert_eq!(typed(&value, &named(package, name).unwrap().root), shown);
        }
    }
}
