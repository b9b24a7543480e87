//! Decodes a value tree without rebuilding its maps and lists: after a patch, nearly all are in their final form.

use serde::de::DeserializeSeed;
use serde_json::{Error, Map, Value};

use super::path::{Path, Step};
use super::typed::{Seed, State};
use crate::schema::{Shape, Struct, Type};

/// Has the effect of deserializing `value` with `seed`, which it leaves scalars, null items and wrong types to.
pub(super) fn decode(value: &mut Value, seed: Seed<'_>) -> Result<(), Error> {
    let Seed { kind, path, state } = seed;
    state.count::<Error>(path)?;
    match (&kind.shape, value) {
        (Shape::String, Value::String(_)) => Ok(()),
        (Shape::Struct(fields), Value::Object(object)) => decode_struct(object, fields.get(), path, state),
        (Shape::Raw | Shape::Json, Value::Object(object)) => decode_all(entries(object), kind, path, state),
        (Shape::Map(inner), Value::Object(object))
            if object.values().all(|value| stays_set(value, inner)) =>
        {
            decode_all(entries(object), inner, path, state)
        }
        (Shape::List(list), Value::Array(items)) if items.iter().all(|item| stays_set(item, &list.item)) => {
            decode_all((0..).map(Step::Index).zip(items), &list.item, path, state)
        }
        (_, value) => {
            *value = Seed { kind, path, state }.deserialize(value.take())?;
            Ok(())
        }
    }
}

/// Whether a value cannot decode to null without an error. A zero value would have to take its place.
fn stays_set(value: &Value, kind: &Type) -> bool {
    !value.is_null() && !matches!(kind.shape, Shape::SchemaOr(_))
}

fn entries(object: &mut Map<String, Value>) -> impl Iterator<Item = (Step<'_>, &mut Value)> {
    object.iter_mut().map(|(key, value)| (Step::Key(key), value))
}

fn decode_all<'v>(
    values: impl Iterator<Item = (Step<'v>, &'v mut Value)>,
    kind: &Type,
    path: &Path<'_>,
    state: &mut State,
) -> Result<(), Error> {
    state.depth += 1;
    for (step, value) in values {
        decode(value, Seed { kind, path: &Path { parent: Some(path), step }, state })?;
    }
    state.depth -= 1;
    Ok(())
}

fn decode_struct(
    object: &mut Map<String, Value>,
    fields: &Struct,
    path: &Path<'_>,
    state: &mut State,
) -> Result<(), Error> {
    let (mut seen, mut dropped) = (0, Vec::new());
    state.depth += 1;
    for (name, value) in object.iter_mut() {
        if let Some((at, field)) = fields.find(name) {
            seen |= if fields.typed { 1 << at } else { 0 };
            let inner = Path { parent: Some(path), step: Step::Field(fields, field) };
            decode(value, Seed { kind: &field.kind, path: &inner, state })?;
            if !state.keeps(fields, field, &inner, value) {
                dropped.push(name.clone());
            }
        } else if fields.open {
            let inner = Path { parent: Some(path), step: Step::Key(name) };
            decode(value, Seed { kind: &Type::RAW, path: &inner, state })?;
        } else {
            state.report("unknown", path, name);
            dropped.push(name.clone());
        }
    }
    state.depth -= 1;
    for name in dropped {
        object.remove(&name);
    }
    state.fill_absent(fields, seen, path, object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Schema;
    use crate::decode::{FieldValidation, seed};
    use crate::json::JsonExt;
    use crate::schema::builtin;

    fn pointers(value: &Value, prefix: String, all: &mut Vec<String>) {
        value.members().for_each(|(key, inner)| pointers(inner, format!("{prefix}/{key}"), all));
        value
            .items()
            .iter()
            .enumerate()
            .for_each(|(at, inner)| pointers(inner, format!("{prefix}/{at}"), all));
        all.push(prefix);
    }

    /// The object, warnings, blanks and error, as text.
    fn outcome(schema: &Schema, run: impl FnOnce(Seed<'_>) -> Result<Value, Error>) -> String {
        let mut state = State::default();
        let object = run(seed(schema, &mut state)).unwrap_or_default();
        format!("{:?}", state.finish(object, FieldValidation::Warn))
    }

    #[test]
    fn any_value_at_any_place_decodes_as_when_the_tree_is_rebuilt() {
        let metadata = json!({"labels": {"a": "b"}, "managedFields": [{"fieldsV1": {"f:a": {}}}]});
        let container =
            json!({"name": "c", "args": ["a"], "tty": true, "resources": {"limits": {"cpu": "0.5"}}});
        let conditions = json!([{"type": "Ready", "lastTransitionTime": "2020-01-01T01:00:00+01:00"}]);
        let pod = json!({"metadata": metadata, "spec": {"containers": [container], "priority": 1}, "status": {"conditions": conditions}});
        let properties =
            json!({"items": {"type": "string"}, "dependencies": {"a": ["b"]}, "default": {"a": [1]}});
        let crd = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": properties}}]}});
        let custom = Schema::custom(&json!({"type": "object", "properties": {"spec": {
            "type": "object", "x-kubernetes-preserve-unknown-fields": true,
            "properties": {"containers": {"type": "array", "items": {"type": "object"}}},
        }}}));
        let deep = (0..124).fold(json!(1), |inner, _| json!({"a": inner}));
        let values = json!([null, false, 0, 2.0, "", "x", [], [null], [{}], {}, {"x": null}, {"x": 1}, deep]);
        for (schema, object) in [
            (&*builtin("", "v1", "Pod").unwrap(), &pod),
            (&*builtin("apiextensions.k8s.io", "v1", "CustomResourceDefinition").unwrap(), &crd),
            (&custom, &pod),
        ] {
            let mut all = Vec::new();
            pointers(object, String::new(), &mut all);
            for pointer in all {
                for value in values.items() {
                    let mut object = object.clone();
                    *object.pointer_mut(&pointer).unwrap() = value.clone();
                    let rebuilt = outcome(schema, |seed| seed.deserialize(object.clone()));
                    let kept = outcome(schema, |seed| decode(&mut object, seed).map(|()| object));
                    assert_eq!(kept, rebuilt, "{pointer} = {value}");
                }
            }
        }
    }
}
