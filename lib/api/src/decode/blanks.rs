//! The empty lists and maps of a request body. Upstream validates an object with them and stores it without.

use serde_json::{Map, Value};

use super::path::{Path, Step};

const LABELS: &str = "/metadata/labels";

/// The maximum total length of the recorded paths, far above that of real objects.
const MAX_PATH_BYTES: usize = 1 << 20;

/// The empty lists and maps that decoding dropped from a body.
#[derive(Clone, Debug, Default)]
pub struct Blanks {
    found: Vec<(String, Value)>,
    size: usize,
}

impl Blanks {
    pub(super) fn add(&mut self, path: &Path<'_>, value: Value) {
        if self.size > MAX_PATH_BYTES {
            return;
        }
        let mut pointer = String::new();
        for step in path.steps() {
            let part = match step {
                Step::Root => continue,
                Step::Field(_, field) => field.name.to_string(),
                Step::Key(key) => key.replace('~', "~0").replace('/', "~1"),
                Step::Index(index) => index.to_string(),
            };
            pointer.push('/');
            pointer.push_str(&part);
        }
        self.size += pointer.len();
        self.found.push((pointer, value));
    }

    /// Also records `metadata.labels` if the object has none.
    #[must_use]
    pub fn of(mut self, object: &Value) -> Self {
        if object["metadata"]["labels"].is_null() && !self.has_labels() {
            self.found.push((LABELS.to_owned(), Value::Object(Map::new())));
        }
        self
    }

    /// Whether `metadata.labels` is recorded.
    pub fn has_labels(&self) -> bool {
        self.found.iter().any(|(pointer, _)| pointer == LABELS)
    }

    /// Calls `check` with the empty lists and maps temporarily restored in `object`.
    pub fn within<T>(&self, object: &mut Value, check: impl FnOnce(&Value) -> T) -> T {
        let mut added = Vec::new();
        for (pointer, blank) in &self.found {
            let (parent, name) = pointer.rsplit_once('/').unwrap_or_default();
            let parent = object.pointer_mut(parent).and_then(Value::as_object_mut);
            if let Some(parent) = parent.filter(|parent| parent.get(name).is_none_or(Value::is_null)) {
                added.push((pointer, parent.insert(name.to_owned(), blank.clone())));
            }
        }
        let result = check(object);
        for (pointer, before) in added {
            let (parent, name) = pointer.rsplit_once('/').unwrap_or_default();
            let Some(parent) = object.pointer_mut(parent).and_then(Value::as_object_mut) else { continue };
            match before {
                Some(null) => parent.insert(name.to_owned(), null),
                None => parent.remove(name),
            };
        }
        result
    }
}
