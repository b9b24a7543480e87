//! Stored fields that the served release does not know, which a later release has written.
//!
//! An update works on the object without them, so that they fail no check. They are put back before it is stored.

use serde_json::Value;

use crate::schema::{List, Shape, Type};
use crate::{Schema, defaults};

/// A stored object that has unknown fields.
#[derive(Debug)]
pub struct UnknownFields {
    stored: Value,
}

impl UnknownFields {
    /// Removes the unknown fields from a stored object of a built-in kind. `None` if it has none.
    pub fn take(schema: &Schema, object: &mut Value) -> Option<Self> {
        if schema.source.is_some() || !has_unknown(&schema.root, object) {
            return None;
        }

        let stored = object.clone();
        remove_unknown(&schema.root, object);
        // The new object gets defaults in place of an unknown member of a union, and must still equal this one.
        defaults::apply_to(schema, object);
        Some(Self { stored })
    }

    /// Puts the fields into `new`, wherever their parent still exists. `old` is what [`Self::take`] left.
    pub fn restore(&self, schema: &Schema, new: &mut Value, old: &Value) {
        restore(&schema.root, new, old, &self.stored);
    }
}

fn has_unknown(kind: &Type, value: &Value) -> bool {
    match (&kind.shape, value) {
        (Shape::List(list), Value::Array(items)) => items.iter().any(|item| has_unknown(&list.item, item)),
        (Shape::Struct(_) | Shape::Map(_) | Shape::SchemaOr(_), Value::Object(fields)) => {
            fields.iter().any(|(name, value)| kind.member(name).is_none_or(|kind| has_unknown(kind, value)))
        }
        _ => false,
    }
}

fn remove_unknown(kind: &Type, value: &mut Value) {
    match (&kind.shape, value) {
        (Shape::List(list), Value::Array(items)) => {
            items.iter_mut().for_each(|item| remove_unknown(&list.item, item))
        }
        (Shape::Struct(_) | Shape::Map(_) | Shape::SchemaOr(_), Value::Object(fields)) => {
            fields.retain(|name, value| {
                kind.member(name).inspect(|kind| remove_unknown(kind, value)).is_some()
            });
        }
        _ => {}
    }
}

fn restore(kind: &Type, new: &mut Value, old: &Value, stored: &Value) {
    if old == stored {
        return;
    }
    if new == old {
        new.clone_from(stored);
        return;
    }

    match (&kind.shape, new, old, stored) {
        (Shape::List(list), Value::Array(new), Value::Array(old), Value::Array(stored)) => {
            // Each stored item serves once, since items that look the same may differ in their unknown fields.
            let mut candidates: Vec<_> =
                old.iter().zip(stored).filter(|(old, stored)| old != stored).collect();
            for item in new {
                if let Some(index) = candidates.iter().position(|(old, _)| is_same_item(list, item, old)) {
                    let (old, stored) = candidates.remove(index);
                    restore(&list.item, item, old, stored);
                }
            }
        }
        (_, Value::Object(new), _, Value::Object(stored)) => {
            for (name, stored) in stored {
                match (kind.member(name), new.get_mut(name)) {
                    (None, _) => drop(new.insert(name.clone(), stored.clone())),
                    (Some(kind), Some(new)) => restore(kind, new, &old[name], stored),
                    (Some(_), None) => {}
                }
            }
        }
        _ => {}
    }
}

/// Whether two items have the same keys. In a list without keys, they must be equal.
fn is_same_item(list: &List, item: &Value, other: &Value) -> bool {
    match &*list.keys {
        [] => item == other,
        keys => keys.iter().all(|key| item[key.name.as_ref()] == other[key.name.as_ref()]),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stored_pod() -> (Schema, Value) {
        let schema = crate::schema::named("core.v1", "Pod").unwrap();
        let containers = json!([{"name": "a", "image": "a:1"}, {"name": "b", "image": "b:1"}]);
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": containers}});
        defaults::apply_to(&schema, &mut pod);
        assert!(UnknownFields::take(&schema, &mut pod).is_none());

        pod["spec"]["later"] = json!({"x": 1});
        pod["spec"]["containers"][1]["later"] = true.into();
        pod["spec"]["volumes"] = json!([{"name": "v", "laterSource": {}}]);
        (schema, pod)
    }

    #[test]
    fn unknown_fields_follow_their_parents_through_an_update() {
        let (schema, stored) = stored_pod();
        let update = |pod: &mut Value| {
            pod["metadata"]["labels"] = json!({"a": "b"});
            pod["spec"]["containers"][1]["image"] = "b:2".into();
            pod["spec"]["containers"].as_array_mut().unwrap().reverse();
        };
        let mut old = stored.clone();
        let unknown = UnknownFields::take(&schema, &mut old).unwrap();
        assert!(!old.to_string().contains("later"));

        let mut new = old.clone();
        update(&mut new);
        defaults::apply_to(&schema, &mut new);
        unknown.restore(&schema, &mut new, &old);

        let mut expected = stored;
        update(&mut expected);
        assert_eq!(new, expected);
    }

    #[test]
    fn an_unknown_field_goes_with_its_parent() {
        let (schema, mut old) = stored_pod();
        let unknown = UnknownFields::take(&schema, &mut old).unwrap();

        let mut new = old.clone();
        new["spec"]["containers"][1]["name"] = "c".into();
        new["spec"].as_object_mut().unwrap().remove("volumes");
        let containers = new["spec"]["containers"].clone();
        unknown.restore(&schema, &mut new, &old);

        assert_eq!(new["spec"]["containers"], containers);
        assert_eq!((&new["spec"]["volumes"], &new["spec"]["later"]), (&Value::Null, &json!({"x": 1})));
    }
}
