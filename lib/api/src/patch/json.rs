//! JSON patch (RFC 6902) with the deviations of upstream's library: an index may be negative, `replace` may add a key,
//! and an absent value equals null.

use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{PatchError, type_name};
use crate::limits::{MAX_CONTAINERS, MAX_DEPTH, Size, clipped};

/// The maximum number of operations in one patch, as upstream.
const MAX_OPERATIONS: usize = 10_000;
/// The maximum steps of one patch. A step is one value moved deeper, or [`SHIFTS_PER_STEP`] list items shifted.
const MAX_STEPS: usize = 8_000_000;
const SHIFTS_PER_STEP: usize = 16;
/// The maximum number of unknown and duplicate fields that are reported.
const MAX_STRICT_ERRORS: usize = 100;
/// The maximum bytes that the `copy` operations of one patch may add, as upstream.
const MAX_COPIED_BYTES: usize = 3 << 20;
const FIELDS: [&str; 4] = ["op", "path", "from", "value"];

/// A parsed JSON patch.
#[derive(Clone, Debug, Default)]
pub struct Operations {
    list: Vec<Operation>,
    /// Strict decoding errors: unknown and duplicate fields.
    pub faults: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
struct Operation {
    #[serde(default, rename = "op", deserialize_with = "deserialize_op")]
    name: String,
    path: Option<String>,
    from: Option<String>,
    #[serde(default)]
    value: Value,
}

/// What the operations of a patch have cost so far.
#[derive(Default)]
struct Cost {
    copied_bytes: usize,
    copied: Size,
    steps: usize,
}

fn deserialize_op<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_else(|| "unknown".to_owned()))
}

impl Operations {
    /// Parses a patch.
    pub fn read(patch: &[u8]) -> Result<Self, PatchError> {
        let malformed = |msg: String| PatchError::Malformed(format!("error decoding patch: {msg}"));
        let decoded = crate::decode::document(patch).map_err(|error| malformed(error.to_string()))?;
        let mut faults = decoded.warnings;
        let mut operations = match decoded.object {
            Value::Array(operations) => operations,
            Value::Null => Vec::new(),
            other => {
                let found = type_name(&other);
                return Err(malformed(format!(
                    "json: cannot unmarshal {found} into Go value of type []handlers.jsonPatchOp"
                )));
            }
        };
        for (index, operation) in operations.iter_mut().enumerate() {
            if operation.is_null() {
                *operation = Value::Object(serde_json::Map::new());
            }
            check_operation(operation).map_err(malformed)?;
            let names = operation.as_object().into_iter().flat_map(|fields| fields.keys());
            let unknown = names.filter(|name| !FIELDS.contains(&name.as_str()));
            let unknown = unknown.take(MAX_STRICT_ERRORS.saturating_sub(faults.len()));
            faults.extend(unknown.map(|name| format!("unknown field \"[{index}].{name}\"")));
        }
        if operations.len() > MAX_OPERATIONS {
            return Err(PatchError::TooLarge(MAX_OPERATIONS, operations.len()));
        }
        let list = serde_json::from_value(operations.into()).map_err(|error| malformed(error.to_string()))?;
        faults.iter_mut().for_each(|fault| fault.insert_str(0, "json patch "));
        Ok(Self { list, faults })
    }

    /// Returns a patched copy of `object`.
    pub fn apply(&self, object: &Value) -> Result<Value, PatchError> {
        let mut patched = object.clone();
        let mut cost = Cost::default();
        self.list.iter().try_for_each(|operation| operation.apply(&mut patched, &mut cost))?;
        Ok(patched)
    }
}

/// Checks that an operation is an object whose `op`, `path` and `from` are strings.
fn check_operation(operation: &Value) -> Result<(), String> {
    let Some(fields) = operation.as_object() else {
        let found = type_name(operation);
        return Err(format!("json: cannot unmarshal {found} into Go value of type handlers.jsonPatchOp"));
    };
    let invalid = fields.iter().find(|(name, value)| {
        matches!(name.as_str(), "op" | "path" | "from") && !value.is_string() && !value.is_null()
    });
    invalid.map_or(Ok(()), |(name, value)| {
        let found = type_name(value);
        Err(format!("json: cannot unmarshal {found} into Go struct field jsonPatchOp.{name} of type string"))
    })
}

impl Operation {
    fn apply(&self, document: &mut Value, cost: &mut Cost) -> Result<(), PatchError> {
        let path = || self.require(&self.path, "path");
        if matches!(self.name.as_str(), "add" | "replace") {
            self.check_depth(path()?, crate::depth(&self.value))?;
        }
        if cost.steps > MAX_STEPS {
            return Err(self.limit_error(path()?, "moves too many values", MAX_STEPS));
        }
        match self.name.as_str() {
            "add" => self.add(document, path()?, self.value.clone(), "path", cost),
            "remove" => self.take(document, path()?, "path", cost).map(drop),
            "replace" if path()?.is_empty() => {
                *document = self.value.clone();
                Ok(())
            }
            "replace" => {
                let (parent, key) = self.parent(document, path()?, "path")?;
                match parent {
                    Value::Object(fields) => drop(fields.insert(key, self.value.clone())),
                    _ => match item(parent, &key) {
                        Some(item) => item.clone_from(&self.value),
                        None => return Err(self.missing_error(path()?, "key")),
                    },
                }
                Ok(())
            }
            "move" => {
                let from = self.require(&self.from, "from")?;
                let value = self.take(document, from, "from path", cost)?;
                if pointer_depth(path()?) > pointer_depth(from) {
                    let size = Size::of(&value);
                    cost.steps += size.values;
                    self.check_depth(path()?, size.depth)?;
                }
                self.add(document, path()?, value, "destination path", cost)
            }
            "copy" => {
                let value = self.get(document, self.require(&self.from, "from")?, "from path")?;
                cost.copied_bytes += value.to_string().len();
                if cost.copied_bytes > MAX_COPIED_BYTES {
                    return Err(PatchError::Unprocessable(format!(
                        "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit {MAX_COPIED_BYTES}",
                        cost.copied_bytes
                    )));
                }
                cost.copied.add(value);
                if cost.copied.containers > MAX_CONTAINERS {
                    return Err(self.limit_error(path()?, "copies too many maps and lists", MAX_CONTAINERS));
                }
                self.check_depth(path()?, crate::depth(value))?;
                let value = value.clone();
                self.add(document, path()?, value, "destination path", cost)
            }
            "test" if *self.get(document, path()?, "path")? == self.value => Ok(()),
            "test" => Err(PatchError::TestFailed(path()?.to_owned())),
            other => Err(PatchError::Unprocessable(format!("Unexpected kind: {other}"))),
        }
    }

    /// Checks the depth after inserting a value, so that no chain of operations builds a deep tree.
    fn check_depth(&self, path: &str, depth: usize) -> Result<(), PatchError> {
        if pointer_depth(path) + depth > MAX_DEPTH {
            return Err(self.limit_error(path, "nests objects too deeply", MAX_DEPTH));
        }
        Ok(())
    }

    fn limit_error(&self, path: &str, what: &str, limit: usize) -> PatchError {
        let (name, path) = (&self.name, clipped(path));
        PatchError::Unprocessable(format!("{name} operation at {path:?} {what}, exceeding the limit {limit}"))
    }

    fn require<'a>(&self, pointer: &'a Option<String>, name: &str) -> Result<&'a str, PatchError> {
        pointer.as_deref().ok_or_else(|| {
            PatchError::Unprocessable(format!(
                "{} operation failed to decode {name}: missing value",
                self.name
            ))
        })
    }

    fn missing_error(&self, path: &str, what: &str) -> PatchError {
        let path =
            if self.name == "add" || self.name == "remove" { format!("{path:?}") } else { path.to_owned() };
        PatchError::Unprocessable(format!(
            "{} operation does not apply: doc is missing {what}: {path}: missing value",
            self.name
        ))
    }

    /// Resolves a pointer to its parent container and its last token.
    fn parent<'d>(
        &self,
        document: &'d mut Value,
        path: &str,
        what: &str,
    ) -> Result<(&'d mut Value, String), PatchError> {
        let plain = |name: &str| name.replace("~1", "/").replace("~0", "~");
        let found = path.rsplit_once('/').and_then(|(before, last)| {
            let mut steps = before.split('/').skip(1);
            let container = steps.try_fold(document, |at, name| member(at, &plain(name)))?;
            (container.is_object() || container.is_array()).then(|| (container, plain(last)))
        });
        found.ok_or_else(|| self.missing_error(path, what))
    }

    fn get<'d>(&self, document: &'d mut Value, path: &str, what: &str) -> Result<&'d Value, PatchError> {
        if path.is_empty() && self.name == "test" {
            return Ok(document);
        }
        let (parent, key) = self.parent(document, path, what)?;
        match parent {
            Value::Object(fields) => Ok(fields.get(&key).unwrap_or(&Value::Null)),
            _ => item(parent, &key).map(|item| &*item).ok_or_else(|| self.index_error(path, &key)),
        }
    }

    fn take(
        &self,
        document: &mut Value,
        path: &str,
        what: &str,
        cost: &mut Cost,
    ) -> Result<Value, PatchError> {
        let (parent, key) = self.parent(document, path, what)?;
        match parent {
            Value::Object(fields) => fields.remove(&key).ok_or_else(|| {
                let msg = format!("Unable to remove nonexistent key: {key}: missing value");
                PatchError::Unprocessable(format!("error in {} for path: '{path}': {msg}", self.name))
            }),
            Value::Array(items) => match resolve_index(&key, items.len()) {
                Some(index) if index < items.len() => {
                    cost.steps += (items.len() - index) / SHIFTS_PER_STEP;
                    Ok(items.remove(index))
                }
                _ => Err(self.index_error(path, &key)),
            },
            _ => Err(self.missing_error(path, what)),
        }
    }

    fn add(
        &self,
        document: &mut Value,
        path: &str,
        value: Value,
        what: &str,
        cost: &mut Cost,
    ) -> Result<(), PatchError> {
        let (parent, key) = self.parent(document, path, what)?;
        match parent {
            Value::Array(items) if key == "-" => items.push(value),
            Value::Array(items) => match resolve_index(&key, items.len() + 1) {
                Some(index) if index <= items.len() => {
                    cost.steps += (items.len() - index) / SHIFTS_PER_STEP;
                    items.insert(index, value);
                }
                _ => return Err(self.index_error(path, &key)),
            },
            fields => fields[key] = value,
        }
        Ok(())
    }

    fn index_error(&self, path: &str, key: &str) -> PatchError {
        let msg = if key.parse::<i64>().is_ok() {
            format!("Unable to access invalid index: {key}: invalid index referenced")
        } else {
            format!(
                "value was not a proper array index: '{key}': strconv.Atoi: parsing {key:?}: invalid syntax"
            )
        };
        PatchError::Unprocessable(format!("error in {} for path: '{path}': {msg}", self.name))
    }
}

/// The depth of the location that a pointer names.
fn pointer_depth(path: &str) -> usize {
    path.matches('/').count()
}

fn member<'d>(container: &'d mut Value, key: &str) -> Option<&'d mut Value> {
    if container.is_array() { item(container, key) } else { container.get_mut(key) }
}

fn item<'d>(list: &'d mut Value, key: &str) -> Option<&'d mut Value> {
    let items = list.as_array_mut()?;
    let index = resolve_index(key, items.len())?;
    items.get_mut(index)
}

/// Resolves a list index, which counts from the end if it is negative.
fn resolve_index(key: &str, length: usize) -> Option<usize> {
    let index = key.parse::<i64>().ok()?;
    if index < 0 {
        length.checked_sub(usize::try_from(index.unsigned_abs()).ok()?)
    } else {
        usize::try_from(index).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn patched(operation: Value) -> Option<Value> {
        let patch = Value::from(vec![operation]).to_string();
        Operations::read(patch.as_bytes()).unwrap().apply(&json!({"a": {"b/c": 1}, "l": [1, 2, 3]})).ok()
    }

    #[test]
    fn a_small_patch_makes_no_huge_object() {
        let apply = |operations: Vec<Value>| {
            let patch = Value::from(operations).to_string();
            Operations::read(patch.as_bytes()).unwrap().apply(&json!({"a": {"x": "0123456789"}}))
        };
        let copies = (0..64).map(|at| json!({"op": "copy", "from": "/a", "path": format!("/a/{at}")}));
        assert!(
            matches!(apply(copies.collect()), Err(PatchError::Unprocessable(msg)) if msg.contains("size increase"))
        );
        let deeper = [
            json!({"op": "copy", "from": "/a", "path": "/b"}),
            json!({"op": "move", "from": "/b", "path": "/a/x"}),
        ];
        let nested = apply(deeper.iter().cycle().take(400).cloned().collect());
        assert!(matches!(nested, Err(PatchError::Unprocessable(msg)) if msg.contains("too deeply")));
    }

    #[test]
    fn operations_apply_as_upstreams_do() {
        for (operation, result) in [
            (
                json!({"op": "add", "path": "/l/-1", "value": 4}),
                Some(json!({"a": {"b/c": 1}, "l": [1, 2, 3, 4]})),
            ),
            (json!({"op": "remove", "path": "/l/-3"}), Some(json!({"a": {"b/c": 1}, "l": [2, 3]}))),
            (
                json!({"op": "replace", "path": "/l/01", "value": 0}),
                Some(json!({"a": {"b/c": 1}, "l": [1, 0, 3]})),
            ),
            (
                json!({"op": "replace", "path": "/a/new"}),
                Some(json!({"a": {"b/c": 1, "new": null}, "l": [1, 2, 3]})),
            ),
            (
                json!({"op": "move", "from": "/a/b~1c", "path": "/x"}),
                Some(json!({"a": {}, "l": [1, 2, 3], "x": 1})),
            ),
            (json!({"op": "test", "path": "/none"}), Some(json!({"a": {"b/c": 1}, "l": [1, 2, 3]}))),
            (json!({"op": "test", "path": "/a", "value": {}}), None),
            (json!({"op": "add", "path": "/l/4", "value": 4}), None),
            (json!({"op": "remove", "path": "/l/-4"}), None),
            (json!({"op": "add", "path": "", "value": {}}), None),
            (json!({"op": "add", "path": "/a/x/y", "value": {}}), None),
            (json!({"op": "grow", "path": "/a"}), None),
        ] {
            assert_eq!(patched(operation.clone()), result, "{operation}");
        }
    }

    #[test]
    fn malformed_patches_are_described_as_go_does() {
        let of = |patch: &str| Operations::read(patch.as_bytes()).map(|read| read.faults);
        assert_eq!(of("null").unwrap(), [""; 0]);
        assert_eq!(
            of(r#"[{"op": "add", "op": "add", "x": 1}]"#).unwrap(),
            [r#"json patch duplicate field "[0].op""#, r#"json patch unknown field "[0].x""#]
        );
        let error = of(r#"[{"op": 5}]"#).unwrap_err().to_string();
        assert!(
            error.ends_with(
                "json: cannot unmarshal number into Go struct field jsonPatchOp.op of type string"
            )
        );
    }

    #[test]
    fn no_chain_of_operations_builds_a_deep_object() {
        let value = (0..110).fold(json!({}), |inner, _| json!({"": inner}));
        let deeper = format!("/z{}", "/".repeat(110));
        for second in [
            json!({"op": "replace", "path": deeper, "value": value}),
            json!({"op": "add", "path": deeper, "value": value}),
            json!({"op": "copy", "path": deeper, "from": "/y"}),
            json!({"op": "move", "path": deeper, "from": "/y"}),
        ] {
            let patch = json!([{"op": "replace", "path": "/z", "value": value}, second]).to_string();
            let error = crate::patch::json(&json!({"y": value}), patch.as_bytes()).unwrap_err();
            assert!(
                error.is_limit() && error.to_string().ends_with("too deeply, exceeding the limit 120"),
                "{error}"
            );
        }
    }

    #[test]
    fn moving_a_long_list_about_is_limited() {
        let object = json!({"a": vec![Value::Null; 500_000], "b": {}});
        let there = json!({"op": "move", "from": "/a", "path": "/b/a"});
        let back = json!({"op": "move", "from": "/b/a", "path": "/a"});
        let shift = json!({"op": "remove", "path": "/a/0"});
        for operations in [vec![there, back], vec![shift]] {
            let patch = operations.into_iter().cycle().take(10_000).collect::<Value>().to_string();
            let error = crate::patch::json(&object, patch.as_bytes()).unwrap_err().to_string();
            assert!(error.ends_with("moves too many values, exceeding the limit 8000000"), "{error}");
        }
    }
}
