//! JSON patch (RFC 6902), merge patch (RFC 7386) and Kubernetes' strategic merge patch.

mod diff;
mod json;
mod positions;
mod strategic;

use serde_json::Value;
use thiserror::Error;

use crate::Schema;
use crate::json::type_name;
pub use json::Operations;

/// Why a patch cannot be applied; messages are upstream's.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PatchError {
    /// The patch itself is malformed: 400.
    #[error("{0}")]
    Malformed(String),
    /// The patch cannot be applied to the object: 422.
    #[error("{0}")]
    Unprocessable(String),
    /// A `test` operation failed: 422.
    #[error("testing value {0} failed: test failed")]
    TestFailed(String),
    /// Too many operations: 413.
    #[error("The allowed maximum operations in a JSON patch is {0}, got {1}")]
    TooLarge(usize, usize),
    /// An error that upstream reports as a 500, such as a list item without its merge key.
    #[error("{0}")]
    Failed(String),
}

impl PatchError {
    /// Whether the patch is past a limit, which the message names.
    pub fn is_limit(&self) -> bool {
        matches!(self, Self::Unprocessable(msg) if msg.contains(", exceeding the limit "))
    }
}

/// Applies an RFC 6902 patch.
pub fn json(object: &Value, patch: &[u8]) -> Result<Value, PatchError> {
    Operations::read(patch)?.apply(object)
}

/// Checks that a merge patch is a JSON object.
pub fn check_merge(patch: &Value) -> Result<(), PatchError> {
    match patch {
        Value::Object(_) => Ok(()),
        Value::Null => Err(PatchError::Malformed("Invalid JSON Patch".to_owned())),
        other => Err(PatchError::Malformed(format!("error decoding patch: {}", no_map(other)))),
    }
}

/// Go's error for a document that is not a JSON object.
pub fn no_map(document: &Value) -> String {
    let found = type_name(document);
    format!("json: cannot unmarshal {found} into Go value of type map[string]interface {{}}")
}

/// Applies an RFC 7386 patch.
pub fn merge(object: &Value, patch: &Value) -> Value {
    let mut merged = object.clone();
    merge_into(&mut merged, patch);
    merged
}

fn merge_into(object: &mut Value, patch: &Value) {
    match (object, patch) {
        (Value::Object(fields), Value::Object(patch)) => {
            for (name, value) in patch {
                if value.is_null() {
                    fields.remove(name);
                } else {
                    merge_into(fields.entry(name).or_insert(Value::Null), value);
                }
            }
        }
        (object @ Value::Object(_), _) => *object = patch.clone(),
        (object, _) => {
            *object = patch.clone();
            strategic::discard_nulls(object);
        }
    }
}

/// Applies a strategic merge patch with its directives (`$patch`, `$setElementOrder/..`,
/// `$deleteFromPrimitiveList/..`, `$retainKeys`).
pub fn strategic(object: &Value, patch: &Value, schema: &Schema) -> Result<Value, PatchError> {
    strategic_owned(object, patch.clone(), schema)
}

/// Like [`strategic()`], but moves the patch's values into the result.
pub fn strategic_owned(object: &Value, patch: Value, schema: &Schema) -> Result<Value, PatchError> {
    let merger = strategic::Merger::for_patch(object, &patch);
    let mut merged = object.clone();
    match (&mut merged, patch) {
        (Value::Object(fields), Value::Object(patch)) => merger.merge(fields, patch, &schema.root)?,
        (_, Value::Null) => {}
        (_, patch) => return Err(PatchError::Malformed(no_map(&patch))),
    }
    Ok(merged)
}

/// The strategic patch that `kubectl apply` sends: from the last applied, the new, and the live
/// object. `None` for `schema` makes a merge patch, for custom kinds.
pub fn three_way(original: &Value, modified: &Value, current: &Value, schema: Option<&Schema>) -> Value {
    match schema {
        Some(schema) => diff::strategic(original, modified, current, schema),
        None => diff::merge(original, modified, current),
    }
}

/// Formats a value as Go's `%v` does in upstream's messages: `map[image:x]`.
pub fn printed(value: &Value) -> String {
    let mut text = String::new();
    print(value, &mut text);
    text
}

fn print(value: &Value, text: &mut String) {
    match value {
        Value::Null => text.push_str("<nil>"),
        Value::String(string) => text.push_str(string),
        Value::Array(items) => {
            text.push('[');
            for (at, item) in items.iter().enumerate() {
                text.push_str(if at == 0 { "" } else { " " });
                print(item, text);
            }
            text.push(']');
        }
        Value::Object(entries) => {
            text.push_str("map[");
            for (at, (key, value)) in entries.iter().enumerate() {
                text.extend([if at == 0 { "" } else { " " }, key, ":"]);
                print(value, text);
            }
            text.push(']');
        }
        other => text.push_str(&other.to_string()),
    }
}

/// Like [`printed`], for a strategic merge patch after merging. By then upstream has removed the lists with a
/// `$setElementOrder`, and the `$patch: replace` directives.
pub fn printed_rest(patch: &Value) -> String {
    fn drop_ordered(patch: &mut Value) {
        let Value::Object(entries) = patch else { return };
        if entries.get(strategic::DIRECTIVE).is_some_and(|directive| directive == "replace") {
            entries.remove(strategic::DIRECTIVE);
            return;
        }
        let ordered: Vec<_> =
            entries.keys().filter(|name| name.starts_with(strategic::ORDER)).cloned().collect();
        for name in ordered {
            entries.remove(name.trim_start_matches(strategic::ORDER));
            entries.remove(&name);
        }
        entries.values_mut().for_each(drop_ordered);
    }
    let mut rest = patch.clone();
    drop_ordered(&mut rest);
    printed(&rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::builtin;
    use serde_json::json;

    fn deployment(spec: Value) -> Value {
        json!({"metadata": {"name": "d"}, "spec": {"template": {"spec": spec}}})
    }

    fn patched(original: Value, patch: Value) -> Result<Value, PatchError> {
        strategic(&deployment(original), &deployment(patch), &builtin("apps", "v1", "Deployment").unwrap())
            .map(|object| object["spec"]["template"]["spec"].clone())
    }

    /// Rows of (original, patch, result), from upstream's documented behaviour.
    #[test]
    fn strategic_patches_merge_by_the_schema() {
        let two = json!([{"name": "a", "image": "1", "env": [{"name": "X", "value": "1"}]}, {"name": "b", "image": "2"}]);
        let a = json!({"name": "a", "image": "1", "env": [{"name": "X", "value": "1"}]});
        let b = json!({"name": "b", "image": "2"});
        for (original, patch, expected) in [
            // A new item comes first, as upstream orders it.
            (
                json!({"containers": two}),
                json!({"containers": [{"name": "c"}]}),
                json!({"containers": [{"name": "c"}, a, b]}),
            ),
            (
                json!({"containers": two}),
                json!({"containers": [{"name": "b", "image": null, "tty": true}]}),
                json!({"containers": [a, {"name": "b", "tty": true}]}),
            ),
            (
                json!({"containers": two}),
                json!({"containers": [{"name": "a", "$patch": "delete"}]}),
                json!({"containers": [b]}),
            ),
            (
                json!({"containers": two}),
                json!({"containers": [{"$patch": "replace"}, {"name": "c"}]}),
                json!({"containers": [{"name": "c"}]}),
            ),
            (
                json!({"containers": two}),
                json!({"$setElementOrder/containers": [{"name": "b"}, {"name": "n"}, {"name": "a"}], "containers": [{"name": "n"}]}),
                json!({"containers": [b, {"name": "n"}, a]}),
            ),
            (
                json!({"tolerations": [{"key": "a"}]}),
                json!({"tolerations": [{"key": "b"}]}),
                json!({"tolerations": [{"key": "b"}]}),
            ),
            (
                json!({"volumes": [{"name": "v", "emptyDir": {}}]}),
                json!({"volumes": [{"name": "v", "$retainKeys": ["name", "hostPath"], "hostPath": {"path": "/x"}}]}),
                json!({"volumes": [{"name": "v", "hostPath": {"path": "/x"}}]}),
            ),
            (
                json!({"nodeSelector": {"a": "1"}}),
                json!({"nodeSelector": {"$patch": "replace", "b": "1"}}),
                json!({"nodeSelector": {"b": "1"}}),
            ),
            (
                json!({"hostname": "a"}),
                json!({"hostname": null, "nodeSelector": {"$patch": "explode"}}),
                json!({}),
            ),
        ] {
            assert_eq!(patched(original, patch.clone()).unwrap(), expected, "{patch}");
        }
    }

    #[test]
    fn primitive_lists_merge_and_shrink() {
        let schema = builtin("", "v1", "ConfigMap").unwrap();
        let object = json!({"metadata": {"finalizers": ["a", "b"]}});
        let more = strategic(&object, &json!({"metadata": {"finalizers": ["c"]}}), &schema).unwrap();
        assert_eq!(more["metadata"]["finalizers"], json!(["c", "a", "b"]));
        let less = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["a"]}});
        assert_eq!(strategic(&object, &less, &schema).unwrap()["metadata"]["finalizers"], json!(["b"]));
    }

    #[test]
    fn malformed_patches_get_upstreams_messages() {
        let original = json!({"containers": [{"name": "a"}]});
        let error = patched(original, json!({"containers": [{"image": "x"}]})).unwrap_err();
        assert_eq!(error.to_string(), "map: map[image:x] does not contain declared merge key: name");
    }

    #[test]
    fn merge_patches_leave_no_nulls() {
        let object = json!({"a": {"b": 1, "c": 2}, "l": [1]});
        let patch = json!({"a": {"b": null, "d": {"e": null}}, "l": [{"x": null}, null]});
        assert_eq!(merge(&object, &patch), json!({"a": {"c": 2, "d": {}}, "l": [{}, null]}));
    }

    /// A three-way patch turns the live object into the desired one, and keeps the fields that others added.
    #[test]
    fn apply_patches_keep_what_others_added() {
        let schema = builtin("apps", "v1", "Deployment").unwrap();
        let original =
            deployment(json!({"containers": [{"name": "a", "image": "1", "tty": true}, {"name": "gone"}]}));
        let live = deployment(json!({"nodeName": "n", "containers": [
            {"name": "a", "image": "1", "tty": true, "imagePullPolicy": "Always"}, {"name": "gone"}, {"name": "injected"}]}));
        let modified = deployment(json!({"containers": [{"name": "a", "image": "2"}, {"name": "new"}]}));
        let patch = three_way(&original, &modified, &live, Some(&schema));
        let expected = deployment(json!({"nodeName": "n", "containers": [
            {"name": "a", "image": "2", "imagePullPolicy": "Always"}, {"name": "new"}, {"name": "injected"}]}));
        let mut result = strategic(&live, &patch, &schema).unwrap();
        let containers = result["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap();
        containers.sort_by_key(|container| container["name"] == "injected");
        assert_eq!(result, expected, "{patch}");
        assert_eq!(three_way(&modified, &modified, &modified, Some(&schema)), json!({}));
        assert_eq!(
            three_way(&json!({"a": 1, "b": 1}), &json!({"a": 2}), &json!({"a": 1, "b": 1, "c": 1}), None),
            json!({"a": 2, "b": null})
        );
    }

    #[test]
    fn merging_into_one_item_again_and_again_is_limited() {
        let container = |at: usize| json!({"name": "a", "env": [{"name": at.to_string()}]});
        let patch = |count: usize| json!({"containers": (0..count).map(container).collect::<Value>()});
        let twice = patched(json!({"containers": [{"name": "a"}]}), patch(2)).unwrap();
        assert_eq!(twice, json!({"containers": [{"name": "a", "env": [{"name": "1"}, {"name": "0"}]}]}));
        assert!(patched(json!({"containers": [{"name": "a"}]}), patch(2000)).unwrap_err().is_limit());
    }
}
