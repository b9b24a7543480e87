//! Defaulting of custom resources from their structural schema.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::LazyLock;

use serde_json::Value;

use super::size::{Part, Size};
use crate::schema::{Schema, named};

/// Drops non-nullable nulls that have no default, then applies the defaults.
pub(super) fn prune_and_default(value: &mut Value, schema: &Value) {
    drop_nulls(value, schema);
    apply_defaults(value, schema);
}

/// Whether the value is a null that its schema does not allow.
fn is_invalid_null(value: &Value, schema: &Value) -> bool {
    value.is_null() && schema.is_object() && schema["nullable"] != true
}

fn field_schema<'s>(schema: &'s Value, field: &str) -> &'s Value {
    schema["properties"].get(field).unwrap_or(&schema["additionalProperties"])
}

/// Drops the nulls for which an OpenAPI schema has neither `nullable` nor a default.
pub fn drop_nulls(value: &mut Value, schema: &Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, value| {
                let schema = field_schema(schema, name);
                !is_invalid_null(value, schema) || !schema["default"].is_null()
            });
            fields.iter_mut().for_each(|(name, value)| drop_nulls(value, field_schema(schema, name)));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| drop_nulls(item, &schema["items"])),
        _ => {}
    }
}

/// Applies defaults to absent fields and non-nullable nulls.
pub(super) fn apply_defaults(object: &mut Value, schema: &Value) {
    let sizes = [Part::Spec.size(object), Part::Status.size(object), Size::default()];
    Defaulter { sizes, defaults: HashMap::new() }.fill(object, schema, None);
}

/// Drops unknown fields from an embedded resource's metadata. A CRD's defaults may have them there alone.
fn prune_metadata(metadata: &mut Value) {
    static OBJECT_META: LazyLock<Schema> =
        LazyLock::new(|| named("meta.v1", "ObjectMeta").expect("the table has ObjectMeta"));
    if let Some(fields) = metadata.as_object_mut() {
        fields.retain(|name, _| OBJECT_META.root.has_field(name));
    }
}

/// The properties of a schema that have a default, each with its own schema.
type Defaulted<'s> = Rc<[(&'s String, &'s Value)]>;

/// Adds defaults to each part of an object until that is past its size limits.
struct Defaulter<'s> {
    /// The sizes of the spec, the status and the metadata.
    sizes: [Size; 3],
    /// Cached by the schema's address, so that the items of a list do not each visit all its properties.
    defaults: HashMap<*const Value, Defaulted<'s>>,
}

impl<'s> Defaulter<'s> {
    /// Defaults a value recursively. `part` is an index into `sizes`; `None` at the root.
    fn fill(&mut self, value: &mut Value, schema: &'s Value, part: Option<usize>) {
        if !schema.is_object() || part.is_some_and(|part| self.sizes[part].is_past_custom_limits()) {
            return;
        }
        if let Some(part) = part.filter(|_| is_invalid_null(value, schema) && !schema["default"].is_null()) {
            self.sizes[part].add(&schema["default"]);
            // The default replaces the null's one byte.
            self.sizes[part].bytes -= 1;
            *value = schema["default"].clone();
        }
        let part_of = |name: &str| part.unwrap_or_else(|| Part::of(name).map_or(2, |part| part as usize));
        match value {
            Value::Object(fields) => {
                for &(name, schema) in self.defaulted(schema).iter() {
                    let size = &mut self.sizes[part_of(name)];
                    if !fields.contains_key(name) && !size.is_past_custom_limits() {
                        size.add_field(name, &schema["default"]);
                        fields.insert(name.clone(), schema["default"].clone());
                    }
                }
                for (name, value) in fields {
                    self.fill(value, field_schema(schema, name), Some(part_of(name)));
                    if name == "metadata" && schema["x-kubernetes-embedded-resource"] == true {
                        prune_metadata(value);
                    }
                }
            }
            Value::Array(items) => {
                items.iter_mut().for_each(|item| self.fill(item, &schema["items"], part.or(Some(0))));
            }
            _ => {}
        }
    }

    fn defaulted(&mut self, schema: &'s Value) -> Defaulted<'s> {
        let properties = schema["properties"].as_object().into_iter().flatten();
        let find = || properties.filter(|(_, schema)| !schema["default"].is_null()).collect();
        self.defaults.entry(std::ptr::from_ref(schema)).or_insert_with(find).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn defaults_are_filled_in_at_every_depth_and_misplaced_nulls_go() {
        let text = json!({"type": "string"});
        let schema = json!({"type": "object", "properties": {
            "a": {"type": "string", "default": "x"},
            "n": {"type": "integer", "default": 3, "nullable": true},
            "b": text,
            "o": {"type": "object", "default": {}, "properties": {"in": {"type": "string", "default": "deep"}}},
            "l": {"type": "array", "items": {"type": "object", "properties": {"q": {"type": "string", "default": "q"}}}},
        }});
        let mut object = json!({"a": null, "n": null, "b": null, "l": [{}, {"q": "own"}]});
        prune_and_default(&mut object, &schema);
        assert_eq!(
            object,
            json!({"a": "x", "n": null, "o": {"in": "deep"}, "l": [{"q": "q"}, {"q": "own"}]})
        );
    }
}
