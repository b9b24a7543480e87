//! CEL runtime values. Objects stay JSON, and are converted lazily when a field is accessed.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Map as Fields, Value as Json, json};

use super::containers::{List, Map};
use super::library::{Opaque, time};

/// A CEL value.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    /// `null`.
    Null,
    /// A `bool`.
    Bool(bool),
    /// An `int`.
    Int(i64),
    /// A `uint`.
    Uint(u64),
    /// A `double`.
    Double(f64),
    /// A `string`.
    String(Cow<'a, str>),
    /// Bytes.
    Bytes(Arc<[u8]>),
    /// A `google.protobuf.Duration`.
    Duration(SignedDuration),
    /// A `google.protobuf.Timestamp`.
    Timestamp(Timestamp),
    /// A list.
    List(List<'a>),
    /// A map or an object.
    Map(Map<'a>),
    /// A type, by name.
    Type(Arc<str>),
    /// A value that may be absent.
    Optional(Option<Arc<Value<'a>>>),
    /// A value of an opaque library type, as a quantity or a URL.
    Thing(Arc<Opaque>),
}

/// A longer time or duration stays a string, since it would be parsed at every access.
const MAX_TIME_BYTES: usize = 256;

/// Stands in where a value has no schema.
pub(super) const NO_SCHEMA: &Json = &Json::Null;

impl<'a> Value<'a> {
    /// Wraps JSON, typed by its `openAPIV3Schema`, or by its JSON type if `schema` is null.
    pub fn of(json: &'a Json, schema: &'a Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(value) => Self::Bool(*value),
            Json::Number(number) => {
                let double = || Self::Double(number.as_f64().unwrap_or_default());
                if schema["type"] == "number" {
                    return double();
                }
                number.as_i64().map(Self::Int).or(number.as_u64().map(Self::Uint)).unwrap_or_else(double)
            }
            Json::String(text) => {
                let format = schema["format"].as_str().filter(|_| schema["type"] == "string");
                let typed = match format {
                    Some("date" | "date-time") if text.len() <= MAX_TIME_BYTES => {
                        time::parse(text).map(Self::Timestamp)
                    }
                    Some("duration") if text.len() <= MAX_TIME_BYTES => {
                        crate::duration::parse(text).map(Self::Duration)
                    }
                    Some("byte") => {
                        super::library::strings::decode(text).map(|bytes| Self::Bytes(bytes.into()))
                    }
                    _ => None,
                };
                typed.unwrap_or(Self::String(Cow::Borrowed(text)))
            }
            Json::Array(items) => Self::List(List::Json { items, schema }),
            Json::Object(fields) => Self::Map(Map::Json { fields, schema }),
        }
    }

    /// Creates a string.
    pub fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self::String(text.into())
    }

    /// Creates an optional.
    pub fn optional(value: Option<Self>) -> Self {
        Self::Optional(value.map(Arc::new))
    }

    pub(super) fn list(items: Vec<Self>) -> Self {
        Self::List(List::Own(items.into()))
    }

    pub(super) fn opaque(thing: Opaque) -> Self {
        Self::Thing(Arc::new(thing))
    }

    pub(super) fn some(value: Self) -> Self {
        Self::Optional(Some(Arc::new(value)))
    }

    /// The name of the value's type in CEL.
    pub(super) fn type_name(&self) -> &str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Type(_) => "type",
            Self::Optional(_) => "optional_type",
            Self::Thing(opaque) => opaque.type_name(),
        }
    }

    /// The result of `size()`; one for a scalar.
    pub(super) fn size(&self) -> u64 {
        let size = match self {
            Self::String(text) => text.chars().count(),
            Self::Bytes(bytes) => bytes.len(),
            Self::List(list) => list.len(),
            Self::Map(map) => map.len(),
            Self::Optional(Some(value)) => return value.size(),
            _ => 1,
        };
        size as u64
    }

    /// CEL equality, which compares numbers across their types.
    pub(super) fn equals(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::String(a), Self::String(b)) => a == b,
            (Self::Bytes(a), Self::Bytes(b)) => a == b,
            (Self::Type(a), Self::Type(b)) => a == b,
            (Self::List(a), Self::List(b)) => a.equals(b),
            (Self::Map(a), Self::Map(b)) => a.equals(b),
            (Self::Thing(a), Self::Thing(b)) => a.equals(b),
            (Self::Optional(a), Self::Optional(b)) => match (a, b) {
                (Some(a), Some(b)) => a.equals(b),
                _ => a.is_none() && b.is_none(),
            },
            _ => self.compare(other) == Some(Ordering::Equal),
        }
    }

    /// CEL ordering; `None` if the values are not comparable.
    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Bool(a), Self::Bool(b)) => Some(a.cmp(b)),
            (Self::String(a), Self::String(b)) => Some(a.cmp(b)),
            (Self::Bytes(a), Self::Bytes(b)) => Some(a.cmp(b)),
            (Self::Duration(a), Self::Duration(b)) => Some(a.cmp(b)),
            (Self::Timestamp(a), Self::Timestamp(b)) => Some(a.cmp(b)),
            _ => match (self.integer(), other.integer()) {
                (Some(a), Some(b)) => Some(a.cmp(&b)),
                _ => self.number()?.partial_cmp(&other.number()?),
            },
        }
    }

    fn integer(&self) -> Option<i128> {
        match self {
            Self::Int(number) => Some((*number).into()),
            Self::Uint(number) => Some((*number).into()),
            _ => None,
        }
    }

    fn number(&self) -> Option<f64> {
        match self {
            Self::Double(number) => Some(*number),
            _ => self.integer().map(|number| number as f64),
        }
    }

    /// Converts the value to a map key, if its type can be one.
    pub(super) fn key(&self) -> Option<Key<'a>> {
        Some(match self {
            Self::Bool(value) => Key::Bool(*value),
            Self::String(text) => Key::String(text.clone()),
            Self::Double(number) if number.fract() == 0.0 => Key::Number(*number as i128),
            _ => Key::Number(self.integer()?),
        })
    }

    /// Converts the value to JSON. Fails for types, opaque values and keys that are not strings.
    pub fn to_json(&self) -> Result<Json, String> {
        Ok(match self {
            Self::Null | Self::Optional(None) => Json::Null,
            Self::Bool(value) => json!(value),
            Self::Int(number) => json!(number),
            Self::Uint(number) => json!(number),
            Self::Double(number) => json!(number),
            Self::String(text) => json!(text),
            Self::Bytes(bytes) => json!(super::library::strings::encode(bytes)),
            Self::Duration(length) => json!(time::format_duration(*length)),
            Self::Timestamp(time) => json!(time::format_timestamp(*time)),
            Self::List(list) => list.iter().map(|item| item.to_json()).collect::<Result<_, _>>()?,
            Self::Map(map) => {
                let mut fields = Fields::new();
                for (key, value) in map.iter() {
                    let Key::String(key) = key else {
                        return Err(format!("map key {key:?} is not a string"));
                    };
                    fields.insert(key.into_owned(), value.to_json()?);
                }
                fields.into()
            }
            Self::Optional(Some(value)) => value.to_json()?,
            Self::Type(_) | Self::Thing(_) => {
                return Err(format!("unsupported type: {}", self.type_name()));
            }
        })
    }
}

/// A key of a map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key<'a> {
    /// A `bool`.
    Bool(bool),
    /// An `int` or `uint`.
    Number(i128),
    /// A `string`.
    String(Cow<'a, str>),
}

impl<'a> Key<'a> {
    pub(super) fn value(self) -> Value<'a> {
        match self {
            Self::Bool(value) => Value::Bool(value),
            Self::String(text) => Value::String(text),
            Self::Number(number) => match i64::try_from(number) {
                Ok(number) => Value::Int(number),
                Err(_) => Value::Uint(u64::try_from(number).unwrap_or_default()),
            },
        }
    }
}

/// The entries of a map that an expression built.
pub(super) type Entries<'a> = BTreeMap<Key<'a>, Value<'a>>;
