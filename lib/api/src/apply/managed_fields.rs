//! The entries of `metadata.managedFields`.

use std::collections::HashMap;

use serde_json::{Map, Value};

use super::Manager;
use super::field_set::FieldSet;
use crate::Schema;
use crate::json::JsonExt;
use crate::limits::clipped;

/// The maximum number of `Update` entries; older ones are merged into `ancient-changes`.
const MAX_UPDATERS: usize = 10;
const ANCIENT_CHANGES: &str = "ancient-changes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Operation {
    Apply,
    Update,
}

/// Identifies an entry: operation, manager, subresource and API version.
pub(super) type Identity = (Operation, String, String, String);

/// A `ManagedFieldsEntry`: the fields that one manager owns through one operation.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    operation: Operation,
    pub(super) time: Option<String>,
    manager: String,
    pub(super) api_version: String,
    subresource: String,
    pub(super) fields: FieldSet,
    /// The `FieldsV1` that [`parse_for_update`] did not decode; `fields` is empty then.
    encoded: Option<Value>,
}

impl Entry {
    pub(super) fn new(manager: &Manager<'_>, operation: Operation, fields: FieldSet) -> Self {
        let name = if manager.name.is_empty() { "unknown" } else { manager.name };
        Self {
            operation,
            time: Some(manager.time.to_owned()),
            manager: name.to_owned(),
            api_version: manager.api_version.to_owned(),
            subresource: manager.subresource.to_owned(),
            fields,
            encoded: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.encoded.is_none()
    }

    pub(super) fn subtract(&mut self, fields: &FieldSet) {
        self.fields.subtract(fields);
        self.encoded.take_if(|encoded| !fields.subtract_from(encoded));
    }

    pub(super) fn add(&mut self, fields: FieldSet) {
        match &mut self.encoded {
            Some(encoded) => fields.add_to(encoded),
            None => self.fields.add(fields),
        }
    }

    fn parse(entry: &Value) -> Option<Self> {
        let text = |name: &str| entry[name].str();
        let operation = match entry.get("operation")?.as_str()? {
            "Apply" => Operation::Apply,
            "Update" => Operation::Update,
            _ => return None,
        };
        if text("apiVersion").is_empty() || text("fieldsType") != "FieldsV1" {
            return None;
        }
        Some(Self {
            operation,
            time: entry.get("time").and_then(Value::as_str).map(str::to_owned),
            manager: text("manager").to_owned(),
            api_version: text("apiVersion").to_owned(),
            subresource: text("subresource").to_owned(),
            fields: entry.get("fieldsV1").map(FieldSet::parse).unwrap_or_default(),
            encoded: None,
        })
    }

    fn render(self) -> Value {
        let mut entry = Map::new();
        let mut add = |name: &str, value: Value| drop(entry.insert(name.to_owned(), value));
        add("apiVersion", self.api_version.into());
        add("fieldsType", "FieldsV1".into());
        add("fieldsV1", self.encoded.unwrap_or_else(|| self.fields.render()));
        add("operation", Value::from(if self.operation == Operation::Apply { "Apply" } else { "Update" }));
        for (name, text) in
            [("manager", Some(self.manager)), ("subresource", Some(self.subresource)), ("time", self.time)]
        {
            if let Some(text) = text.filter(|text| !text.is_empty()) {
                add(name, text.into());
            }
        }
        entry.into()
    }

    /// Whether both entries belong to one manager. The API version only distinguishes `Update` entries.
    pub(super) fn is_same_manager(&self, other: &Self) -> bool {
        let version = self.operation == Operation::Apply || self.api_version == other.api_version;
        version
            && self.operation == other.operation
            && self.manager == other.manager
            && self.subresource == other.subresource
    }

    /// A key that is equal exactly when [`Self::is_same_manager`] holds.
    pub(super) fn identity(&self) -> Identity {
        let version = if self.operation == Operation::Apply { "" } else { &self.api_version };
        (self.operation, self.manager.clone(), self.subresource.clone(), version.to_owned())
    }

    /// Formats the manager for a conflict message: `"kubectl" using apps/v1`.
    pub(super) fn describe(&self) -> String {
        let mut text = format!("{:?}", self.manager);
        if !self.subresource.is_empty() {
            text += &format!(" with subresource {:?}", self.subresource);
        }
        if self.operation == Operation::Update {
            text += &format!(" using {}", self.api_version);
        }
        clipped(&text).into_owned()
    }
}

/// Takes managedFields out of an object.
pub(super) fn take(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

/// The managedFields of a stored object, if it has any.
pub(super) fn stored(object: &Value) -> Option<&Value> {
    object.get("metadata")?.get("managedFields").filter(|fields| is_valid(fields))
}

/// Whether managedFields is `[]` or `[{}]`, by which a client clears it.
pub(super) fn is_reset(fields: &Value) -> bool {
    fields.as_array().is_some_and(|entries| match &entries[..] {
        [] => true,
        [only] => only.as_object().is_some_and(Map::is_empty),
        _ => false,
    })
}

/// Whether managedFields is non-empty and every entry can be decoded.
pub(super) fn is_valid(fields: &Value) -> bool {
    !fields.items().is_empty() && managed_fields_error(fields).is_none()
}

/// Why managedFields cannot be decoded, if they cannot (upstream's `ValidateManagedFields`).
pub fn managed_fields_error(fields: &Value) -> Option<&'static str> {
    fields.items().iter().find_map(|entry| match () {
        () if !matches!(entry["operation"].str(), "Apply" | "Update") => {
            Some("operation must be `Apply` or `Update`")
        }
        () if entry["apiVersion"].str().is_empty() => Some("apiVersion must not be empty"),
        () if entry["fieldsType"] != "FieldsV1" => Some("fieldsType must be `FieldsV1`"),
        () if !FieldSet::is_valid(&entry["fieldsV1"]) => {
            Some("fieldsV1 has a key that is not a path element")
        }
        () => None,
    })
}

/// Adapts managedFields to the present schema of each entry's version (`ReconcileFieldSetWithSchema`).
pub(super) fn reconcile<'s>(fields: &mut Value, schema_of: impl Fn(&str) -> &'s Schema) {
    for entry in fields.as_array_mut().into_iter().flatten() {
        let schema = schema_of(entry["apiVersion"].str());
        if let Some(fields) = entry.get_mut("fieldsV1") {
            FieldSet::collapse_atomic(fields, &schema.root);
        }
    }
}

/// Decodes managedFields. If a manager has several entries, the last wins.
pub(super) fn parse(fields: &Value) -> Vec<Entry> {
    last_of_each_manager(fields.items().iter().filter_map(Entry::parse))
}

/// Like [`parse`], but leaves each `FieldsV1` encoded if it can be edited so: an update changes few of its paths.
pub(super) fn parse_for_update(fields: Value) -> Vec<Entry> {
    let Value::Array(items) = fields else { return Vec::new() };
    let may_be_capped = items.len() >= MAX_UPDATERS;
    last_of_each_manager(items.into_iter().filter_map(|mut item| {
        let fields = item.get_mut("fieldsV1").map(Value::take).unwrap_or_default();
        let mut entry = Entry::parse(&item)?;
        if may_be_capped || !FieldSet::is_canonical(&fields) {
            entry.fields = FieldSet::parse(&fields);
        } else {
            entry.encoded = Some(fields);
        }
        Some(entry)
    }))
}

fn last_of_each_manager(all: impl Iterator<Item = Entry>) -> Vec<Entry> {
    let (mut entries, mut positions) = (Vec::<Entry>::new(), HashMap::new());
    for entry in all {
        // Nearly all objects have too few managers for an index to pay.
        let at = match entries.iter().take(MAX_UPDATERS).position(|known| known.is_same_manager(&entry)) {
            Some(at) => at,
            None if entries.len() < MAX_UPDATERS => entries.len(),
            None => *positions.entry(entry.identity()).or_insert(entries.len()),
        };
        match entries.get_mut(at) {
            Some(known) => *known = entry,
            None => entries.push(entry),
        }
    }
    entries
}

/// Encodes managedFields in upstream's order: `Apply` entries first, then by time and name.
pub(super) fn render(mut entries: Vec<Entry>) -> Value {
    fn key(entry: &Entry) -> (Operation, &str, &str, &str, &str) {
        let time = entry.time.as_deref().unwrap_or_default();
        (entry.operation, time, &entry.manager, &entry.api_version, &entry.subresource)
    }
    entries.sort_by(|a, b| key(a).cmp(&key(b)));
    entries.into_iter().map(Entry::render).collect()
}

/// Sets an object's managedFields; an empty list or null removes them.
pub(super) fn put(object: &mut Value, fields: Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        match fields.as_array().is_some_and(|entries| !entries.is_empty()) {
            true => metadata.insert("managedFields".to_owned(), fields),
            false => metadata.remove("managedFields"),
        };
    }
}

/// Merges the oldest `Update` entries of each API version until at most [`MAX_UPDATERS`] remain (`capManagersManager`).
pub(super) fn cap_updaters(entries: &mut Vec<Entry>) {
    let mut updaters = entries.iter().filter(|entry| entry.operation == Operation::Update).count();
    if updaters <= MAX_UPDATERS {
        return;
    }
    entries.sort_by(|a, b| (&a.time, &a.manager).cmp(&(&b.time, &b.manager)));
    let mut oldest = HashMap::new();
    for entry in std::mem::take(entries) {
        let mut at = entries.len();
        if entry.operation == Operation::Update && updaters > MAX_UPDATERS {
            at = *oldest.entry(entry.api_version.clone()).or_insert(at);
        }
        match entries.get_mut(at) {
            Some(bucket) => {
                bucket.fields.add(entry.fields);
                bucket.time = entry.time;
                (bucket.manager, bucket.subresource) = (ANCIENT_CHANGES.to_owned(), String::new());
                updaters -= 1;
            }
            None => entries.push(entry),
        }
    }
}
