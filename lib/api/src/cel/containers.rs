//! CEL lists and maps, either borrowed from a JSON object or built by an expression.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Map as Fields, Value as Json};

use super::escape;
use super::value::{Entries, Key, NO_SCHEMA, Value};
use crate::json::JsonExt;

/// A CEL list.
#[derive(Clone, Debug)]
pub enum List<'a> {
    /// Borrowed from a JSON object.
    Json {
        /// The items.
        items: &'a [Json],
        /// The schema of the list.
        schema: &'a Json,
    },
    /// Made by an expression.
    Own(Arc<Vec<Value<'a>>>),
}

/// A CEL map or object.
#[derive(Clone, Debug)]
pub enum Map<'a> {
    /// Borrowed from a JSON object.
    Json {
        /// The fields.
        fields: &'a Fields<String, Json>,
        /// The schema of the object or map.
        schema: &'a Json,
    },
    /// Made by an expression.
    Own(Arc<std::collections::BTreeMap<Key<'a>, Value<'a>>>),
}

impl<'a> List<'a> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Json { items, .. } => items.len(),
            Self::Own(items) => items.len(),
        }
    }

    pub(super) fn get(&self, at: usize) -> Option<Value<'a>> {
        match self {
            Self::Json { items, schema } => items.get(at).map(|item| Value::of(item, &schema["items"])),
            Self::Own(items) => items.get(at).cloned(),
        }
    }

    /// Iterates over the items.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Value<'a>> {
        (0..self.len()).filter_map(|at| self.get(at))
    }

    /// Compares lists; order is ignored for the list types `set` and `map`.
    pub(super) fn equals(&self, other: &Self) -> bool {
        if self.len() != other.len() {
            return false;
        }
        let Some(mut indices) = self.by_identity() else {
            return self.iter().zip(other.iter()).all(|(one, other)| one.equals(&other));
        };
        // From 1.37, an item matches once, so that a list with a duplicate equals no set.
        let matches_once = release::Release::V1_37.is_reached();
        other.iter().all(|item| {
            let identity = self.identity(&item);
            let index =
                if matches_once { indices.remove(&identity) } else { indices.get(&identity).copied() };
            index.is_some_and(|at| self.get(at).is_some_and(|it| it.equals(&item)))
        })
    }

    /// Concatenates lists. A `set` gains only new items; in a `map` list an item replaces the one with the same keys.
    pub(super) fn concat(self, other: &Self) -> Self {
        if let Some(mut indices) = self.by_identity() {
            let mut items: Vec<_> = self.iter().collect();
            for item in other.iter() {
                let identity = self.identity(&item);
                match indices.get(&identity) {
                    Some(&at) => items[at] = item,
                    None => {
                        indices.insert(identity, items.len());
                        items.push(item);
                    }
                }
            }
            return Self::Own(items.into());
        }
        let mut items = match self {
            Self::Own(items) => items,
            Self::Json { .. } => Arc::new(self.iter().collect()),
        };
        Arc::make_mut(&mut items).extend(other.iter());
        Self::Own(items)
    }

    /// The index of each item by its identity; `None` for a list whose order matters.
    fn by_identity(&self) -> Option<HashMap<String, usize>> {
        let Self::Json { schema, .. } = self else { return None };
        let is_unordered = matches!(schema["x-kubernetes-list-type"].as_str(), Some("set" | "map"));
        is_unordered.then(|| self.iter().enumerate().map(|(at, item)| (self.identity(&item), at)).collect())
    }

    fn identity(&self, item: &Value<'a>) -> String {
        let Self::Json { schema, .. } = self else { return String::new() };
        match (schema["x-kubernetes-list-map-keys"].as_array(), item) {
            (Some(keys), Value::Map(map)) => {
                let value = |key: &Json| match map {
                    Map::Json { fields, schema } => {
                        Some(Value::of(fields.get(key.str())?, &schema["properties"][key.str()]))
                    }
                    Map::Own(_) => map.get(&Key::String(escape::escape(key.str())?)),
                };
                keys.iter().map(|key| format!("{:?}/", value(key).map(|value| value.to_json()))).collect()
            }
            _ => format!("{:?}", item.to_json()),
        }
    }
}

impl<'a> Map<'a> {
    pub(super) fn owned(entries: Entries<'a>) -> Self {
        Self::Own(Arc::new(entries))
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Json { fields, .. } => fields.len(),
            Self::Own(entries) => entries.len(),
        }
    }

    /// Looks up a key. Field names are CEL-escaped, and a null field counts as absent.
    pub(super) fn get(&self, key: &Key<'_>) -> Option<Value<'a>> {
        match (self, key) {
            (Self::Own(entries), _) => entries.get(key).cloned(),
            (Self::Json { fields, schema }, Key::String(name)) => match schema["properties"].as_object() {
                Some(properties) => {
                    let name = escape::unescape(name)?;
                    let value = fields.get(name.as_ref()).filter(|value| !value.is_null())?;
                    let schema = properties.get(name.as_ref());
                    let is_common =
                        matches!(name.as_ref(), "apiVersion" | "kind" | "metadata" | "name" | "generateName");
                    Some(Value::of(value, schema.or(is_common.then_some(NO_SCHEMA))?))
                }
                None => Some(Value::of(fields.get(name.as_ref())?, &schema["additionalProperties"])),
            },
            _ => None,
        }
    }

    pub(super) fn keys(&self) -> Vec<Key<'a>> {
        match self {
            Self::Own(entries) => entries.keys().cloned().collect(),
            Self::Json { fields, schema } if schema["properties"].is_object() => {
                fields.keys().filter_map(|name| escape::escape(name)).map(Key::String).collect()
            }
            Self::Json { fields, .. } => fields.keys().map(|name| Key::String(Cow::Borrowed(name))).collect(),
        }
    }

    /// Iterates over the entries.
    pub fn iter(&self) -> impl Iterator<Item = (Key<'a>, Value<'a>)> {
        self.keys().into_iter().filter_map(|key| self.get(&key).map(|value| (key, value)))
    }

    pub(super) fn equals(&self, other: &Self) -> bool {
        // Fields that an expression cannot select count too: unknown ones, and those whose names have no escape.
        if let (Self::Json { fields, schema }, Self::Json { fields: others, .. }) = (self, other)
            && schema["properties"].is_object()
        {
            return fields.len() == others.len()
                && fields.iter().all(|(name, value)| {
                    let schema = &schema["properties"][name];
                    Value::of(value, schema)
                        .equals(&Value::of(others.get(name).unwrap_or(&Json::Null), schema))
                });
        }
        self.len() == other.len()
            && self.iter().all(|(key, value)| other.get(&key).is_some_and(|other| value.equals(&other)))
    }
}
