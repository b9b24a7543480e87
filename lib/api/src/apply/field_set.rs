//! Sets of field paths (structured-merge-diff's `fieldpath.Set`), and their `FieldsV1` form:
//! `{"f:spec":{"f:replicas":{}}}`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde_json::{Map, Value, map};

use super::compare::{Atom, atom, element};
use super::reset_fields;
use crate::Schema;
use crate::json::JsonExt;
use crate::limits::{MAX_DEPTH, clipped};
use crate::schema::{Shape, Type};

/// A set of paths as a tree. Keys are path elements: `f:name` a field, `k:{"name":"c"}` a list item by
/// its keys, `v:"x"` an item of a set. No branch is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldSet {
    /// Whether the path to this node is itself in the set.
    pub(super) member: bool,
    children: BTreeMap<String, FieldSet>,
}

/// Fields that no manager owns.
const UNOWNED: [&str; 9] = [
    "f:name",
    "f:namespace",
    "f:creationTimestamp",
    "f:selfLink",
    "f:uid",
    "f:clusterName",
    "f:generation",
    "f:managedFields",
    "f:resourceVersion",
];

impl FieldSet {
    pub(super) const MEMBER: Self = Self { member: true, children: BTreeMap::new() };

    /// The set of the one field at a JSON pointer.
    pub(super) fn at(pointer: &str) -> Self {
        let names = pointer.rsplit('/').filter(|name| !name.is_empty()).take(MAX_DEPTH);
        names.fold(Self::MEMBER, |inner, name| Self {
            member: false,
            children: BTreeMap::from([(format!("f:{name}"), inner)]),
        })
    }

    /// Decodes `FieldsV1`.
    pub(super) fn parse(fields: &Value) -> Self {
        let mut set = Self::default();
        for (element, inner) in fields.as_object().into_iter().flatten() {
            if element == "." {
                set.member = true;
                continue;
            }
            let mut inner_set = Self::parse(inner);
            inner_set.member |= inner.as_object().is_some_and(Map::is_empty);
            set.insert(element.clone(), inner_set);
        }
        set
    }

    /// Whether every key in a `FieldsV1` is a path element.
    pub(super) fn is_valid(fields: &Value) -> bool {
        let is_element = |name: &str| name == "." || matches!(name.get(..2), Some("f:" | "k:" | "v:" | "i:"));
        fields
            .as_object()
            .into_iter()
            .flatten()
            .all(|(name, inner)| is_element(name) && Self::is_valid(inner))
    }

    /// Whether a `FieldsV1` is a non-empty set, exactly as [`Self::render`] would encode it.
    pub(super) fn is_canonical(fields: &Value) -> bool {
        let Some(fields) = fields.as_object() else { return false };
        fields.keys().any(|element| element != ".")
            && fields.iter().all(|(element, inner)| {
                inner.as_object().is_some_and(Map::is_empty) || element != "." && Self::is_canonical(inner)
            })
    }

    /// Subtracts the set from a [canonical](Self::is_canonical) `FieldsV1`. Returns whether a path is left.
    pub(super) fn subtract_from(&self, fields: &mut Value) -> bool {
        let Some(fields) = fields.as_object_mut() else { return false };
        let is_member = !self.member && (fields.is_empty() || fields.contains_key("."));
        fields.retain(|element, inner| match element.as_str() {
            "." => is_member,
            element => self.children(element).is_none_or(|own| own.subtract_from(inner)),
        });
        if is_member && fields.len() == 1 {
            fields.clear();
        }
        is_member || !fields.is_empty()
    }

    /// Adds the set to a [canonical](Self::is_canonical) `FieldsV1`.
    pub(super) fn add_to(self, fields: &mut Value) {
        let Some(fields) = fields.as_object_mut() else { return };
        let is_member = self.member || fields.is_empty();
        for (element, inner) in self.children {
            match fields.entry(element) {
                map::Entry::Vacant(entry) => _ = entry.insert(inner.render()),
                map::Entry::Occupied(entry) => inner.add_to(entry.into_mut()),
            }
        }
        if is_member && !fields.is_empty() {
            fields.insert(".".to_owned(), Map::new().into());
        }
    }

    /// Edits a `FieldsV1` so that it owns the whole of each atomic map or list of which it owned a part.
    pub(super) fn collapse_atomic(fields: &mut Value, kind: &Type) {
        for (element, inner) in fields.as_object_mut().into_iter().flatten() {
            let member = match (element.strip_prefix("f:"), &kind.shape) {
                (Some(name), _) => kind.member(name),
                (None, Shape::List(list)) => Some(&list.item),
                (None, _) => None,
            };
            match member {
                Some(member) if member.atomic => *inner = Map::new().into(),
                Some(member) => Self::collapse_atomic(inner, member),
                None => {}
            }
        }
    }

    /// Encodes the set as `FieldsV1`.
    pub(super) fn render(self) -> Value {
        let mut fields = Map::new();
        if self.children.is_empty() {
            return fields.into();
        }
        if self.member {
            fields.insert(".".to_owned(), Map::new().into());
        }
        fields.extend(self.children.into_iter().map(|(element, set)| (element, set.render())));
        fields.into()
    }

    /// The fields that a configuration sets.
    pub(super) fn of(value: &Value, kind: &Type) -> Self {
        let mut set = Self::default();
        match atom(kind, value) {
            Atom::Leaf => return Self::MEMBER,
            Atom::Map => {
                for (key, value) in value.as_object().into_iter().flatten() {
                    let member = kind.member(key).unwrap_or(&Type::RAW);
                    let mut inner = Self::of(value, member);
                    let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
                    inner.member |= empty || !kind.has_field(key);
                    set.insert(format!("f:{key}"), inner);
                }
            }
            Atom::List(list) => {
                for item in value.items() {
                    if let Some(element) = element(list, item) {
                        let mut inner = Self::of(item, &list.item);
                        inner.member = true;
                        set.insert(element, inner);
                    }
                }
            }
        }
        set
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }

    /// The subset below a path element.
    pub(super) fn children(&self, element: &str) -> Option<&Self> {
        self.children.get(element)
    }

    /// Adds paths below an element; an empty set adds nothing.
    pub(super) fn insert(&mut self, element: String, inner: Self) {
        if inner.is_empty() {
            return;
        }
        match self.children.entry(element) {
            Entry::Vacant(entry) => drop(entry.insert(inner)),
            Entry::Occupied(mut entry) => entry.get_mut().add(inner),
        }
    }

    /// Adds all paths of `other`.
    pub(super) fn add(&mut self, other: Self) {
        self.member |= other.member;
        other.children.into_iter().for_each(|(element, inner)| self.insert(element, inner));
    }

    /// Removes exactly the paths of `other`, not their descendants.
    pub(super) fn subtract(&mut self, other: &Self) {
        self.member &= !other.member;
        // Iterate over the smaller set: one large write is subtracted from many small managers.
        if self.children.len() < other.children.len() {
            return self.children.retain(|element, child| {
                if let Some(inner) = other.children.get(element) {
                    child.subtract(inner);
                }
                !child.is_empty()
            });
        }
        for (element, inner) in &other.children {
            if let Some(child) = self.children.get_mut(element) {
                child.subtract(inner);
                if child.is_empty() {
                    self.children.remove(element);
                }
            }
        }
    }

    pub(super) fn intersection(&self, other: &Self) -> Self {
        let mut common = Self { member: self.member && other.member, ..Self::default() };
        for (element, inner) in &self.children {
            if let Some(other) = other.children.get(element) {
                common.insert(element.clone(), inner.intersection(other));
            }
        }
        common
    }

    /// Adds each struct field that is only a prefix of longer paths (`EnsureNamedFieldsAreMembers`).
    pub(super) fn with_named_fields(&self, kind: &Type) -> Self {
        let mut set = Self { member: self.member, ..Self::default() };
        for (element, inner) in &self.children {
            let (member, named) = match (element.strip_prefix("f:"), &kind.shape) {
                (Some(name), _) => (kind.member(name), kind.has_field(name)),
                (None, Shape::List(list)) => (Some(&list.item), false),
                (None, _) => (None, false),
            };
            let mut inner = inner.with_named_fields(member.unwrap_or(&Type::RAW));
            inner.member |= named;
            set.children.insert(element.clone(), inner);
        }
        set
    }

    /// Drops the fields that the server sets.
    pub(super) fn strip(&mut self) {
        for element in ["f:apiVersion", "f:kind"] {
            self.children.remove(element);
        }
        if let Some(metadata) = self.children.get_mut("f:metadata") {
            metadata.member = false;
            metadata.children.retain(|element, _| !UNOWNED.contains(&element.as_str()));
            if metadata.is_empty() {
                self.children.remove("f:metadata");
            }
        }
    }

    /// Drops the fields that a write to this subresource cannot change.
    pub(super) fn drop_reset_fields(&mut self, schema: &Schema, subresource: &str) {
        for path in reset_fields::paths(schema, subresource) {
            self.remove(path);
        }
    }

    /// Drops a field and its descendants.
    fn remove(&mut self, path: &[&str]) {
        let Some((name, rest)) = path.split_first() else { return };
        let name = ["f:", name].concat();
        let Some(inner) = self.children.get_mut(&name) else { return };
        inner.remove(rest);
        if rest.is_empty() || inner.is_empty() {
            self.children.remove(&name);
        }
    }

    /// Formats at most `limit` paths, shorter ones first: `.spec.ports[port=80,protocol="TCP"].name`.
    pub(super) fn paths(&self, limit: usize) -> Vec<String> {
        let mut paths = Vec::new();
        self.collect("", limit, &mut paths);
        paths
    }

    fn collect(&self, prefix: &str, limit: usize, paths: &mut Vec<String>) {
        let path = |element: &str| clipped(&format!("{prefix}{}", format_element(element))).into_owned();
        let members = self.children.iter().filter(|(_, set)| set.member).take(limit - paths.len());
        paths.extend(members.map(|(element, _)| path(element)));
        for (element, set) in &self.children {
            if paths.len() < limit && !set.children.is_empty() {
                set.collect(&path(element), limit, paths);
            }
        }
    }
}

pub(super) fn format_element(element: &str) -> String {
    match element.split_at_checked(2) {
        Some(("f:", name)) => format!(".{name}"),
        Some(("v:", value)) => format!("[={value}]"),
        Some(("k:", keys)) => {
            let keys: BTreeMap<String, Value> = serde_json::from_str(keys).unwrap_or_default();
            let keys: Vec<_> = keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        _ => element.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editing_the_encoding_is_set_difference_and_union() {
        let set = |bits: u32| {
            let mut set = FieldSet::default();
            for (at, path) in ["", "/a", "/a/b", "/a/b/c", "/a/d", "/e"].into_iter().enumerate() {
                if bits & (1 << at) != 0 {
                    set.add(FieldSet::at(path));
                }
            }
            set
        };
        for (own, other) in (1..64).flat_map(|own| (0..64).map(move |other| (own, other))) {
            let mut fields = set(own).render();
            assert_eq!(set(other).subtract_from(&mut fields), own & !other != 0, "{own:b} - {other:b}");
            assert_eq!(fields, set(own & !other).render(), "{own:b} - {other:b}");
            let mut fields = set(own).render();
            set(other).add_to(&mut fields);
            assert_eq!(fields, set(own | other).render(), "{own:b} + {other:b}");
        }
    }
}
