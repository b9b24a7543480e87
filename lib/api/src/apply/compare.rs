//! Compares two versions of an object (structured-merge-diff's `Compare`).

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::field_set::FieldSet;
use crate::Schema;
use crate::schema::{List, Shape, StructRef, Type};

/// The field paths that differ between two versions of an object.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Added and modified fields.
    pub(super) changed: FieldSet,
    /// Removed fields.
    pub(super) removed: FieldSet,
    /// Whether an item of a new list lacks its keys. Upstream leaves managedFields unchanged then.
    pub(super) has_keyless_item: bool,
}

impl Comparison {
    pub(super) fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.removed.is_empty()
    }

    /// Whether more differs than the fields that the server sets.
    pub(super) fn has_ownable_fields(&self) -> bool {
        let mut fields = self.changed.clone();
        fields.add(self.removed.clone());
        fields.strip();
        !fields.is_empty()
    }

    /// Adds the differences below a path element.
    fn insert(&mut self, element: impl Fn() -> String, inner: Self) {
        self.has_keyless_item |= inner.has_keyless_item;
        if !inner.changed.is_empty() {
            self.changed.insert(element(), inner.changed);
        }
        if !inner.removed.is_empty() {
            self.removed.insert(element(), inner.removed);
        }
    }

    /// Drops the fields that a write to this subresource cannot change.
    pub(super) fn without_reset_fields(mut self, schema: &Schema, subresource: &str) -> Self {
        self.changed.drop_reset_fields(schema, subresource);
        self.removed.drop_reset_fields(schema, subresource);
        self
    }
}

/// The granularity at which a value is owned.
pub(super) enum Atom<'a> {
    /// Atomic.
    Leaf,
    /// Each key has its own owners.
    Map,
    /// Each item has its own owners.
    List(&'a List),
}

pub(super) fn atom<'a>(kind: &'a Type, value: &Value) -> Atom<'a> {
    match &kind.shape {
        _ if kind.atomic => Atom::Leaf,
        Shape::Struct(_) | Shape::Map(_) => Atom::Map,
        Shape::List(list) => Atom::List(list),
        Shape::Raw if value.is_object() => Atom::Map,
        _ => Atom::Leaf,
    }
}

/// The path element of a list item; `None` if it lacks its keys.
pub(super) fn element(list: &List, item: &Value) -> Option<String> {
    if list.keys.is_empty() {
        let is_scalar = !item.is_null() && !item.is_object() && !item.is_array();
        return is_scalar.then(|| format!("v:{item}"));
    }
    if let [key] = &*list.keys
        && let Some(Value::String(text)) = item.get(key.name.as_ref())
        && key.name.bytes().chain(text.bytes()).all(|byte| !matches!(byte, ..b' ' | b'"' | b'\\'))
    {
        return Some([r#"k:{""#, &key.name, r#"":""#, text, r#""}"#].concat());
    }
    let value = |key: &crate::schema::Key| {
        let value_or_default = item.get(key.name.as_ref()).or(key.default.as_ref()).cloned();
        value_or_default.or_else(|| list.item.always(&key.name))
    };
    let keys: Map<String, Value> =
        list.keys.iter().filter_map(|key| Some((key.name.to_string(), value(key)?))).collect();
    (!keys.is_empty() && item.is_object()).then(|| format!("k:{}", Value::from(keys)))
}

/// Compares two versions of an object.
pub(super) fn difference(old: &Value, new: &Value, kind: &Type) -> Comparison {
    compare(Some(old), Some(new), kind)
}

fn compare(old: Option<&Value>, new: Option<&Value>, kind: &Type) -> Comparison {
    let mut difference = Comparison::default();
    let Some(value) = new.or(old) else { return difference };
    let has_content = |value: Option<&Value>| match value {
        Some(Value::Object(entries)) => !entries.is_empty(),
        Some(Value::Array(items)) => !items.is_empty(),
        _ => false,
    };
    if let (Shape::Raw, Some(old), Some(new)) = (&kind.shape, old, new)
        && old.is_object() != new.is_object()
        && !old.is_null()
        && !new.is_null()
    {
        // Only one side is an object, so all its fields are added or removed.
        compare_maps(Some(old), Some(new), kind, &mut difference);
        difference.changed.member = true;
        return difference;
    }
    let atom = atom(kind, value);
    if matches!(atom, Atom::Leaf) || !(has_content(old) || has_content(new)) {
        match (old, new) {
            (Some(old), Some(new)) if old == new => {}
            (Some(_), None) => difference.removed.member = true,
            _ => difference.changed.member = true,
        }
        return difference;
    }
    match atom {
        Atom::List(list) => compare_lists(old, new, list, &mut difference),
        _ => compare_maps(old, new, kind, &mut difference),
    }
    difference.changed.member |= old.is_none();
    difference.removed.member |= new.is_none();
    difference
}

fn compare_maps(old: Option<&Value>, new: Option<&Value>, kind: &Type, difference: &mut Comparison) {
    let (old, new) = (old.and_then(Value::as_object), new.and_then(Value::as_object));
    let mut record = |key: &str, old: Option<&Value>, new: Option<&Value>| {
        let inner = compare(old, new, kind.member(key).unwrap_or(&Type::RAW));
        difference.insert(|| ["f:", key].concat(), inner);
    };
    // Other types may be deep, and looking ahead at each level would take quadratic time.
    let is_builtin = matches!(kind.shape, Shape::Struct(StructRef::BuiltIn(_)));
    let mut common = 0;
    for (key, value) in new.into_iter().flatten() {
        let before = old.and_then(|old| old.get(key));
        common += usize::from(before.is_some());
        if !is_builtin || before != Some(value) {
            record(key, before, Some(value));
        }
    }
    for (key, value) in old.filter(|old| old.len() > common).into_iter().flatten() {
        if new.is_none_or(|new| !new.contains_key(key)) {
            record(key, Some(value), None);
        }
    }
}

fn compare_lists(old: Option<&Value>, new: Option<&Value>, list: &List, difference: &mut Comparison) {
    if old == new {
        return;
    }
    let length = new.and_then(Value::as_array).map_or(0, Vec::len);
    let (mut old, new) = (index(old, list), index(new, list));
    difference.has_keyless_item |= new.values().map(Vec::len).sum::<usize>() < length;
    let mut record = |element: String, old: &[&Value], new: &[&Value]| {
        let mut inner = match (old, new) {
            // Items with duplicate keys are owned as one.
            ([_, _, ..], [_, _, ..]) => {
                let changed = if old == new { FieldSet::default() } else { FieldSet::MEMBER };
                Comparison { changed, ..Comparison::default() }
            }
            ([_, _, ..], new) => compare(None, new.first().copied(), &list.item),
            (old, [_, _, ..]) => compare(old.first().copied(), None, &list.item),
            (old, new) => compare(old.first().copied(), new.first().copied(), &list.item),
        };
        inner.removed.member |= old.len() > 1 && new.len() < 2;
        inner.changed.member |= new.len() > 1 && old.len() < 2;
        difference.insert(|| element.clone(), inner);
    };
    for (element, items) in new {
        let before = old.remove(&element).unwrap_or_default();
        record(element, &before, &items);
    }
    for (element, items) in old {
        record(element, &items, &[]);
    }
}

/// Groups items by path element, skipping those without keys.
fn index<'a>(value: Option<&'a Value>, list: &List) -> BTreeMap<String, Vec<&'a Value>> {
    let mut items: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for item in value.and_then(Value::as_array).into_iter().flatten() {
        if let Some(element) = element(list, item) {
            items.entry(element).or_default().push(item);
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_key_of_an_item_is_json() {
        let spec = crate::schema::named("core.v1", "PodSpec").unwrap();
        let Shape::List(list) = &spec.root.member("containers").unwrap().shape else { panic!("not a list") };
        for character in '\0'..='\u{100}' {
            let item = json!({"name": character});
            assert_eq!(element(list, &item), Some(format!("k:{item}")));
        }
    }
}
