//! Accessors for JSON values that treat an absent field as Go's zero value.

use serde_json::{Map, Value};

/// Lenient reads of a JSON value, as `pod["spec"]["nodeName"].str()`.
pub trait JsonExt {
    /// The string; empty if the value is not one.
    fn str(&self) -> &str;
    /// The items; none if the value is not an array.
    fn items(&self) -> &[Value];
    /// The keys and values; none if the value is not an object.
    fn members(&self) -> impl Iterator<Item = (&String, &Value)>;
}

impl JsonExt for Value {
    fn str(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn items(&self) -> &[Value] {
        self.as_array().map(Vec::as_slice).unwrap_or_default()
    }

    fn members(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.as_object().into_iter().flatten()
    }
}

/// The mutable items of a list field; none if it is absent.
pub fn items_mut<'a>(object: &'a mut Value, name: &str) -> impl Iterator<Item = &'a mut Value> {
    object.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten()
}

/// A list field, created if absent.
pub fn list<'a>(object: &'a mut Value, name: &str) -> &'a mut Vec<Value> {
    let field = &mut object[name];
    if !field.is_array() {
        *field = Value::Array(Vec::new());
    }
    field.as_array_mut().expect("it is a list now")
}

/// The entries of a map field, created if absent.
pub fn entries<'a>(object: &'a mut Value, name: &str) -> &'a mut Map<String, Value> {
    let field = &mut object[name];
    if !field.is_object() {
        *field = Value::Object(Map::new());
    }
    field.as_object_mut().expect("it is an object now")
}

/// The name of a value's JSON type in Go's `cannot unmarshal` errors.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
