//! Limits on the shape of an object, whatever its encoding. They bound its memory and keep it readable.

use std::borrow::Cow;

use serde_json::Value;

use crate::{Cause, FieldError};

/// The maximum depth of a stored object, with its managedFields. `serde_json` reads 127 levels, and a list, a watch
/// event, a Table or a review adds up to four.
pub const MAX_DEPTH: usize = 120;
/// The maximum number of values in an object: scalars, maps and lists.
const MAX_VALUES: usize = 1_000_000;
/// The maximum number of non-empty maps and lists in an object. Each takes up to 700 bytes of memory for five of JSON.
pub const MAX_CONTAINERS: usize = 200_000;

/// The levels that `serde_json` reads.
pub(crate) const MAX_PARSED_DEPTH: usize = 127;
/// How much deeper a field lies in managedFields than in the object.
const MANAGED_FIELDS_DEPTH: usize = 5;
/// The number of values that one write may add to an object that is past a limit, for its status and finalizers.
const MAX_GROWTH: usize = 10_000;
/// The maximum length of a user's key or path in a message.
const MAX_KEY_BYTES_SHOWN: usize = 1024;

/// Checks an object that is about to be stored. If `old` is past a limit, the object may stay about as large.
pub fn check(new: &Value, old: Option<&Value>) -> Result<(), FieldError> {
    check_size(Size::of(new), new, old)
}

/// Like [`check`], and returns the object's [`length`] from the same pass.
pub fn checked_length(new: &Value, old: Option<&Value>) -> Result<usize, FieldError> {
    let size = Size::of(new);
    check_size(size, new, old).map(|()| size.bytes + size.punctuation)
}

/// The approximate length of a value's JSON.
pub fn length(value: &Value) -> usize {
    let size = Size::of(value);
    size.bytes + size.punctuation
}

fn check_size(size: Size, new: &Value, old: Option<&Value>) -> Result<(), FieldError> {
    if size.depth <= MAX_DEPTH && size.excess().is_none() {
        return Ok(());
    }
    let old = old.map(Size::of).unwrap_or_default();
    let largest = |measure: fn(Size, bool) -> usize| {
        let fields = new.as_object().into_iter().flatten();
        let largest = fields.max_by_key(|(name, value)| measure(Size::of(value), *name == "metadata"));
        largest.map_or(String::new(), |(name, _)| clipped(name).into_owned())
    };
    if size.depth > MAX_DEPTH.max(old.depth) {
        let field =
            largest(|size, is_metadata| size.depth + if is_metadata { 0 } else { MANAGED_FIELDS_DEPTH });
        let detail = format!("{}, counting {MANAGED_FIELDS_DEPTH} levels for managedFields", too_deep());
        return Err(FieldError::new(Cause::Forbidden, field, None, &detail));
    }
    let is_ratcheted = old.excess().is_some() && size.values <= old.values + MAX_GROWTH;
    match size.excess() {
        Some(detail) if !is_ratcheted => {
            let field = largest(|size, is_metadata| size.values / if is_metadata { 4 } else { 1 });
            Err(FieldError::new(Cause::TooMany, field, None, &detail))
        }
        _ => Ok(()),
    }
}

/// The measures of a value that the limits apply to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(crate) values: usize,
    /// Non-empty maps and lists.
    pub(crate) containers: usize,
    /// Bytes of strings and keys.
    pub(crate) bytes: usize,
    /// The other bytes of its JSON, with one for each number, boolean and null.
    pub(crate) punctuation: usize,
    pub(crate) depth: usize,
}

impl Size {
    pub(crate) fn of(value: &Value) -> Self {
        let mut size = Self::default();
        size.add(value);
        size
    }

    /// Adds the size of another value.
    pub(crate) fn add(&mut self, value: &Value) {
        self.add_at(value, 1);
    }

    fn add_at(&mut self, value: &Value, depth: usize) {
        self.values += 1;
        let length = match value {
            Value::String(text) => {
                self.punctuation += 2;
                return self.bytes += text.len();
            }
            Value::Array(items) => {
                for item in items {
                    self.add_at(item, depth + 1);
                }
                self.punctuation += 2 + items.len();
                items.len()
            }
            Value::Object(entries) => {
                for (key, value) in entries {
                    self.bytes += key.len();
                    self.add_at(value, depth + 1);
                }
                self.punctuation += 2 + 4 * entries.len();
                entries.len()
            }
            _ => return self.punctuation += 1,
        };
        self.containers += usize::from(length > 0);
        self.depth = self.depth.max(depth);
    }

    /// The cost of reading the value once, in steps.
    pub(crate) fn steps(&self) -> usize {
        self.values + self.bytes / 64
    }

    /// The error message if a count exceeds its limit.
    pub(crate) fn excess(&self) -> Option<String> {
        if self.values > MAX_VALUES {
            Some(format!("the object must have at most {MAX_VALUES} values"))
        } else if self.containers > MAX_CONTAINERS {
            Some(format!("the object must have at most {MAX_CONTAINERS} non-empty maps and lists"))
        } else {
            None
        }
    }
}

/// The message for an object that is nested too deeply.
pub(crate) fn too_deep() -> String {
    format!("exceeded max depth of {MAX_DEPTH}")
}

/// Truncates a key or path, for messages that would otherwise repeat a long one many times.
pub(crate) fn clipped(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_KEY_BYTES_SHOWN {
        return text.into();
    }
    format!("{}...", &text[..text.floor_char_boundary(MAX_KEY_BYTES_SHOWN)]).into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn nested(depth: usize) -> Value {
        json!({"metadata": {}, "spec": (1..depth).fold(json!(0), |inner, _| Value::Array(vec![inner]))})
    }

    #[test]
    fn the_deepest_object_is_readable_in_a_watched_table() {
        assert_eq!(check(&nested(MAX_DEPTH), None), Ok(()));
        let event = json!({"object": {"rows": [{"object": nested(MAX_DEPTH)}]}});
        serde_json::from_str::<Value>(&event.to_string()).unwrap();
        let error = check(&nested(MAX_DEPTH + 1), None).unwrap_err().to_string();
        assert!(error.starts_with("spec: Forbidden: exceeded max depth of 120"), "{error}");
    }

    #[test]
    fn an_object_past_a_limit_may_stay_there() {
        assert_eq!(check(&nested(125), Some(&nested(125))), Ok(()));
        assert!(check(&nested(126), Some(&nested(125))).is_err());
        let long = |length: usize| json!({"metadata": {}, "spec": vec![Value::Null; length]});
        let (old, new) = (long(MAX_VALUES), long(MAX_VALUES + 1));
        assert_eq!(check(&new, Some(&old)), Ok(()));
        let error = check(&new, Some(&long(MAX_VALUES - 3))).unwrap_err().to_string();
        assert_eq!(error, "spec: Too many: the object must have at most 1000000 values");
    }
}
