//! Size limits for defaulting. A part of an object that exceeds them gets no defaults, and validation rejects it.

use serde_json::Value;

/// The maximum number of JSON objects in a part of a built-in kind. Each may get a kilobyte of defaults.
pub(crate) const MAX_OBJECTS: usize = 50_000;
/// The maximum number of JSON objects in a part of a custom resource, defaults included.
pub(crate) const MAX_CUSTOM_OBJECTS: usize = 200_000;
/// The maximum JSON size of a part of a custom resource, defaults included.
pub(crate) const MAX_CUSTOM_BYTES: usize = 4 * 1024 * 1024;

/// A part of an object. They are measured separately, since a write keeps one and discards the other.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Part {
    /// Every top-level field but `metadata` and `status`.
    Spec,
    Status,
}

impl Part {
    pub(crate) const ALL: [Self; 2] = [Self::Spec, Self::Status];

    /// The part that a top-level field belongs to.
    pub(super) fn of(field: &str) -> Option<Self> {
        match field {
            "metadata" => None,
            "status" => Some(Self::Status),
            _ => Some(Self::Spec),
        }
    }

    /// The top-level fields of this part.
    pub(crate) fn fields(self, object: &Value) -> impl Iterator<Item = (&String, &Value)> {
        object.as_object().into_iter().flatten().filter(move |(name, _)| Self::of(name) == Some(self))
    }

    pub(crate) fn size(self, object: &Value) -> Size {
        let mut size = Size::default();
        self.fields(object).for_each(|(name, value)| size.add_field(name, value));
        size
    }
}

/// The size of a JSON value.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) objects: usize,
    /// The length without escapes, with one byte for each number, boolean and null.
    pub(crate) bytes: usize,
}

impl Size {
    pub(crate) fn of(value: &Value) -> Self {
        let mut size = Self::default();
        size.add(value);
        size
    }

    pub(super) fn add_field(&mut self, name: &str, value: &Value) {
        self.bytes += name.len() + "\"\":".len();
        self.add(value);
    }

    pub(super) fn add(&mut self, value: &Value) {
        self.bytes += 1;
        match value {
            Value::String(text) => self.bytes += text.len() + 1,
            Value::Array(items) => {
                self.bytes += items.len();
                items.iter().for_each(|item| self.add(item));
            }
            Value::Object(fields) => {
                self.objects += 1;
                self.bytes += fields.len();
                fields.iter().for_each(|(name, value)| self.add_field(name, value));
            }
            _ => {}
        }
    }

    pub(super) fn is_past_custom_limits(self) -> bool {
        self.objects > MAX_CUSTOM_OBJECTS || self.bytes > MAX_CUSTOM_BYTES
    }
}

/// Calls `change` on a built-in object, with the parts that exceed [`MAX_OBJECTS`] temporarily removed.
pub(super) fn within_limit(object: &mut Value, change: impl FnOnce(&mut Value)) {
    let mut withheld = Vec::new();
    // Schemas are large, and there are no defaults inside them.
    let is_exempt = object["kind"] == "CustomResourceDefinition";
    for part in Part::ALL {
        if !is_exempt && part.size(object).objects > MAX_OBJECTS {
            let names: Vec<_> = part.fields(object).map(|(name, _)| name.clone()).collect();
            withheld.extend(names.iter().filter_map(|name| object.as_object_mut()?.remove_entry(name)));
        }
    }
    change(object);
    if let Some(fields) = object.as_object_mut() {
        fields.extend(withheld);
    }
}
