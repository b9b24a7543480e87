//! Validates an apply configuration against its schema, with structured-merge-diff's messages.

use std::collections::BTreeSet;

use serde_json::Value;

use super::compare::element;
use super::field_set::format_element;
use crate::Schema;
use crate::json::JsonExt;
use crate::limits::clipped;
use crate::patch::printed as go_value;
use crate::schema::{List, Shape, Type};

/// The maximum number of errors in one message.
const MAX_ERRORS: usize = 100;
/// The maximum total size of all list items' keys. A CRD's defaults can make a key far longer than its item.
const MAX_KEY_BYTES: usize = 32 << 20;
pub(super) const KEYS_TOO_LARGE: &str = "the keys of all list items exceed";

/// The state of one walk over a configuration.
#[derive(Default)]
struct Walker {
    path: String,
    found: Vec<String>,
    key_bytes: usize,
}

impl Walker {
    /// Visits a child with `step` appended to the path, unless a limit has been reached.
    fn descend(&mut self, step: [&str; 2], visit: impl FnOnce(&mut Self)) {
        if self.found.len() < MAX_ERRORS && self.key_bytes <= MAX_KEY_BYTES {
            let length = self.path.len();
            self.path.extend(step);
            visit(self);
            self.path.truncate(length);
        }
    }

    fn report(&mut self, message: &str) {
        if self.found.len() < MAX_ERRORS {
            let separator = if self.path.is_empty() { "" } else { ": " };
            self.found.push(format!("{}{separator}{message}", clipped(&self.path)));
        }
    }
}

/// Validates the body of an apply request. The error is the complete message for the client.
pub(super) fn validate_config(schema: &Schema, config: &Value) -> Result<(), String> {
    let Some(errors) = schema_errors(schema, config) else { return Ok(()) };
    Err(format!("failed to create typed patch object ({}): {errors}", describe_object(config)))
}

/// Upstream's message for an applied object that cannot be converted to its kind.
fn conversion_error(config: &Value, msg: &str) -> String {
    format!("failed to convert new object ({}) to proper version: {msg}", describe_object(config))
}

/// Upstream's message for an applied object with a value that its field cannot hold.
pub fn unstructured_error(config: &Value, msg: &str) -> String {
    conversion_error(
        config,
        &format!("unable to convert unstructured object to {}: {msg}", format_gvk(config)),
    )
}

fn describe_object(config: &Value) -> String {
    let text = |name: &str| config["metadata"][name].str();
    format!("{}/{}; {}", text("namespace"), text("name"), format_gvk(config))
}

/// Formats the object's GVK, as `apps/v1, Kind=Deployment`.
fn format_gvk(config: &Value) -> String {
    let text = |name: &str| config[name].str();
    let (group_version, kind) = (text("apiVersion"), text("kind"));
    let slash = if group_version.contains('/') { "" } else { "/" };
    format!("{slash}{group_version}, Kind={kind}")
}

/// The schema violations as one message; `None` if there are none.
pub(super) fn schema_errors(schema: &Schema, config: &Value) -> Option<String> {
    let mut walker = Walker::default();
    check(config, &schema.root, &mut walker);
    let mut errors = walker.found;
    match errors.len() {
        0 => None,
        1 => Some(errors.remove(0)),
        _ => Some(format!("errors:\n  {}", errors.join("\n  "))),
    }
}

/// The paths of the atomic lists, maps and structs that a configuration sets.
pub(super) fn atomic_paths(schema: &Schema, config: &Value) -> Vec<String> {
    let mut walker = Walker::default();
    find_atomics(config, &schema.root, &mut walker);
    walker.found
}

fn find_atomics(value: &Value, kind: &Type, walker: &mut Walker) {
    let is_container = |shape: &Shape| matches!(shape, Shape::Struct(_) | Shape::Map(_) | Shape::List(_));
    if kind.atomic && is_container(&kind.shape) && (value.is_object() || value.is_array()) {
        walker.found.push(clipped(&walker.path).into_owned());
    }
    match (&kind.shape, value) {
        (Shape::Struct(fields), Value::Object(entries)) => {
            for (name, value) in entries {
                if let Some(field) = fields.get().field(name) {
                    walker.descend([".", name], |walker| find_atomics(value, &field.kind, walker));
                }
            }
        }
        (Shape::List(list), Value::Array(items)) => {
            for (at, item) in items.iter().enumerate() {
                walker.descend(["", &format!("[{at}]")], |walker| find_atomics(item, &list.item, walker));
            }
        }
        _ => {}
    }
}

/// The shape of a type. A custom resource's scalars keep theirs in `spelling`.
fn shape(kind: &Type) -> &Shape {
    match (&kind.shape, kind.spelling) {
        (Shape::Json, "number") => &Shape::Float,
        (Shape::Json, "string") => &Shape::String,
        (Shape::Json, "boolean") => &Shape::Bool,
        (Shape::Json, "scalar") => &Shape::IntOrString,
        (shape, _) => shape,
    }
}

fn check(value: &Value, kind: &Type, walker: &mut Walker) {
    if value.is_null() {
        return;
    }
    let is_string = value.is_string();
    let expected = match (shape(kind), value) {
        (Shape::Struct(fields), Value::Object(entries)) => {
            for (key, value) in entries {
                match kind.member(key) {
                    Some(member) => walker.descend([".", key], |walker| check(value, member, walker)),
                    None if fields.get().applies_unknown => {}
                    None => {
                        return walker
                            .descend([".", key], |walker| walker.report("field not declared in schema"));
                    }
                }
            }
            return;
        }
        (Shape::Map(member), Value::Object(entries)) => {
            return entries
                .iter()
                .for_each(|(key, value)| walker.descend([".", key], |walker| check(value, member, walker)));
        }
        (Shape::List(list), Value::Array(items)) => {
            return check_items(items, list, kind.atomic, walker);
        }
        (Shape::Struct(_) | Shape::Map(_), _) => format!("expected map, got &{{{}}}", go_value(value)),
        (Shape::List(_), _) => format!("expected list, got &{{{}}}", go_value(value)),
        (Shape::Int32 | Shape::Int64 | Shape::Float, other) if !other.is_number() => {
            let found = match other {
                Value::String(_) => "string",
                Value::Bool(_) => "bool",
                Value::Array(_) => "[]interface {}",
                _ => "map[string]interface {}",
            };
            format!("expected numeric (int or float), got {found}")
        }
        (Shape::String | Shape::Bytes, _) if !is_string => {
            format!("expected string, got &value.valueUnstructured{{Value:{value}}}")
        }
        (Shape::Bool, other) if !other.is_boolean() => {
            format!("expected boolean, got &{{{}}}", go_value(value))
        }
        (
            Shape::Quantity | Shape::IntOrString | Shape::Time | Shape::MicroTime,
            Value::Object(_) | Value::Array(_),
        ) => {
            format!("expected any scalar, got &{{{}}}", go_value(value))
        }
        _ => return,
    };
    walker.report(&expected);
}

fn check_items(items: &[Value], list: &List, atomic: bool, walker: &mut Walker) {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let step = if atomic {
            format!("[{index}]")
        } else {
            let Some(element) = element(list, item) else {
                return walker.report(&format!("element {index}: {}", missing_key_error(list, item)));
            };
            walker.key_bytes += element.len() + list.keys.len();
            if walker.key_bytes > MAX_KEY_BYTES {
                return walker.report(&format!("{KEYS_TOO_LARGE} {MAX_KEY_BYTES} bytes"));
            }
            let step = format_element(&element);
            if !seen.insert(element) {
                walker.report(&format!("duplicate entries for key {}", clipped(&step)));
            }
            step
        };
        walker.descend(["", &step], |walker| check(item, &list.item, walker));
    }
}

/// The error for an item of an associative list that has no key.
fn missing_key_error(list: &List, item: &Value) -> String {
    let keys: Vec<_> = list.keys.iter().map(|key| format!("{:?}", key.name)).collect();
    match (keys.is_empty(), item) {
        (false, Value::Null) => "associative list with keys may not have a null element".to_owned(),
        (false, Value::Object(_)) => format!(
            "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
            keys.join(" ")
        ),
        (false, _) => "associative list with keys may not have non-map elements".to_owned(),
        (true, Value::Object(_)) => {
            "associative list without keys has an element that's a map type".to_owned()
        }
        (true, Value::Array(_)) => "not supported: associative list with lists as elements".to_owned(),
        (true, _) => "associative list without keys has an element that's an explicit null".to_owned(),
    }
}
