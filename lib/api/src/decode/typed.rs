//! The schema-driven decoder: one serde pass over JSON text or a value tree.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::map::Entry;
use serde_json::{Map, Value};

use super::keys::{Key, KeySeed, Name, NameSeed};
use super::path::{Path, Step, from_unstructured_error};
use super::{Blanks, DecodeError, Decoded, FieldValidation, scalar};
use crate::defaults;
use crate::limits::{self, MAX_PARSED_DEPTH, Size, clipped};
use crate::schema::{Field, Shape, Struct, Type};

/// Upstream reports no more unknown and duplicate fields than this.
const MAX_STRICT_ERRORS: usize = 100;
/// The maximum number of unknown and duplicate fields that are considered, repetitions included.
const MAX_REPORTS: usize = 1000;
/// The maximum number of values added for fields without `omitempty`. Without a limit, `{}` grows 300-fold.
const MAX_FILLED: usize = 100_000;
pub(super) const TOO_MANY_OMITTED: &str = "the object must omit at most";
const NO_BOOL_OR_SCHEMA: &str = "boolean or JSON schema expected";

/// The steps in which upstream decodes a custom resource, which order its strict errors.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Parsing,
    Metadata,
    Pruning,
    EmbeddedMetadata,
}

/// The state of one decoding pass.
#[derive(Default)]
pub(super) struct State {
    /// Unknown and duplicate fields, as messages.
    pub(super) strict_errors: Vec<(Stage, String)>,
    /// The first value of a wrong type.
    pub(super) error: Option<String>,
    /// Set inside raw JSON, where upstream reports no unknown or duplicate fields.
    pub(super) quiet: bool,
    /// Whether this is a custom resource, for which upstream has no Go type.
    pub(super) custom: bool,
    /// Whether errors are worded as by upstream's `FromUnstructured`.
    pub(super) from_unstructured: bool,
    /// The empty lists and maps that were dropped.
    pub(super) blanks: Blanks,
    /// The size read so far; `None` for a value tree, which is in memory already.
    pub(super) size: Option<Size>,
    /// The number of maps and lists around the current value.
    pub(super) depth: usize,
    pub(super) filled: usize,
    pub(super) reports: usize,
}

/// Decodes one value of the type `kind`.
pub(super) struct Seed<'a> {
    pub(super) kind: &'a Type,
    pub(super) path: &'a Path<'a>,
    pub(super) state: &'a mut State,
}

impl State {
    pub(super) fn finish(mut self, object: Value, mode: FieldValidation) -> Result<Decoded, DecodeError> {
        if self.custom {
            // Duplicate fields stay in the order of the body; unknown ones are listed by name.
            self.strict_errors
                .sort_by_key(|(stage, error)| (*stage != Stage::Parsing).then(|| (*stage, error.clone())));
        }
        let strict_errors: Vec<_> = self.strict_errors.into_iter().map(|(_, error)| error).collect();

        match (self.error, mode) {
            (Some(message), _) => Err(DecodeError::Malformed(message)),
            (None, FieldValidation::Strict) if !strict_errors.is_empty() => {
                Err(DecodeError::Strict(strict_errors))
            }
            (None, FieldValidation::Ignore) => {
                Ok(Decoded { object, warnings: Vec::new(), blanks: self.blanks })
            }
            _ => Ok(Decoded { object, warnings: strict_errors, blanks: self.blanks }),
        }
    }

    pub(super) fn report(&mut self, what: &str, path: &Path<'_>, name: &str) {
        if self.quiet || self.strict_errors.len() >= MAX_STRICT_ERRORS || self.reports >= MAX_REPORTS {
            return;
        }
        self.reports += 1;
        let mut prefix = clipped(&path.to_string()).into_owned();
        if !prefix.is_empty() {
            prefix.push('.');
        }
        let stage = match path.enclosing_metadata() {
            _ if what == "duplicate" => Stage::Parsing,
            Some(metadata) if metadata.is_top_level() => Stage::Metadata,
            Some(_) => Stage::EmbeddedMetadata,
            None => Stage::Pruning,
        };
        let error = (stage, format!("{what} field {:?}", prefix + &clipped(name)));
        if !self.strict_errors.contains(&error) {
            self.strict_errors.push(error);
        }
    }

    /// Stops decoding at a limit.
    fn exceeded<E: Error>(&mut self, path: &Path<'_>, message: &str) -> E {
        self.error = Some(format!("{}: {message}", clipped(&path.to_string())));
        E::custom("rejected")
    }

    /// Counts a value before it is read.
    pub(super) fn count<E: Error>(&mut self, path: &Path<'_>) -> Result<(), E> {
        if self.depth >= MAX_PARSED_DEPTH {
            return Err(self.exceeded(path, &limits::too_deep()));
        }
        let Some(size) = &mut self.size else { return Ok(()) };
        size.values += 1;
        size.excess().map_or(Ok(()), |message| Err(self.exceeded(path, &message)))
    }

    /// Counts a map or list that has been read.
    fn close(&mut self, is_empty: bool) {
        self.depth -= 1;
        if let Some(size) = &mut self.size {
            size.containers += usize::from(!is_empty);
        }
    }

    /// Counts a zero value that takes the place of an absent one.
    fn fill<E: Error>(&mut self, zero: Value, path: &Path<'_>) -> Result<Value, E> {
        self.filled += Size::of(&zero).values;
        if self.filled > MAX_FILLED {
            let message = format!("{TOO_MANY_OMITTED} {MAX_FILLED} non-optional fields");
            return Err(self.exceeded(path, &message));
        }
        Ok(zero)
    }

    /// Whether the decoded value of the field at `path` stays in its struct. Records it if it is a blank.
    pub(super) fn keeps(&mut self, fields: &Struct, field: &Field, path: &Path<'_>, value: &Value) -> bool {
        if !fields.typed || !scalar::is_empty(&field.kind.shape, value) {
            return true;
        }
        // `fill_absent` would put it back, as with the null `lastProbeTime` of each pod condition.
        if field.always && !matches!(field.kind.shape, Shape::Struct(_)) && *value == field.zero() {
            return true;
        }
        // Empty managedFields are meaningful only in the object's own metadata.
        if !value.is_null() && field.optional && (field.name != "managedFields" || path.steps().len() == 3) {
            return true;
        }
        if (value.is_array() || value.is_object()) && !defaults::is_disabled(fields, &field.name) {
            self.blanks.add(path, value.clone());
        }
        // An empty list in a field without `omitempty` is kept, so that its writer owns it.
        field.always && matches!(field.kind.shape, Shape::List(_)) && value.is_array()
    }

    /// Adds the absent fields without `omitempty`. `seen` has a bit for each field of the input.
    pub(super) fn fill_absent<E: Error>(
        &mut self,
        fields: &Struct,
        seen: u64,
        path: &Path<'_>,
        object: &mut Map<String, Value>,
    ) -> Result<(), E> {
        for (at, field) in fields.always() {
            if !object.contains_key(field.name.as_ref()) {
                // Stored objects hold empty strings and null times here; decoding them again adds nothing.
                let is_free = seen & (1 << at) != 0 && !matches!(field.kind.shape, Shape::Struct(_));
                let zero = if is_free { field.zero() } else { self.fill::<E>(field.zero(), path)? };
                object.insert(field.name.to_string(), zero);
            }
        }
        Ok(())
    }

    fn mismatch(&mut self, found: &str, kind: &Type, path: &Path<'_>) {
        let from_unstructured = self.from_unstructured;
        self.error.get_or_insert_with(|| {
            if from_unstructured {
                from_unstructured_error(found, kind)
            } else {
                path.mismatch(found, kind.spelling)
            }
        });
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.state.count(self.path)?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.deserialize(deserializer)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.scalar(value.into())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        self.scalar(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        self.scalar(value.into())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.scalar(value.into())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.scalar(value.into())
    }

    fn visit_string<E: Error>(self, value: String) -> Result<Value, E> {
        self.scalar(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Value, A::Error> {
        let item = match &self.kind.shape {
            Shape::List(list) => &list.item,
            Shape::SchemaOr(_) if self.kind.spelling.ends_with("OrStringArray") => &Type::STRING,
            Shape::SchemaOr(schema) if !self.takes_bool() => schema,
            Shape::Raw | Shape::Json => self.kind,
            _ if self.kind.is_custom() => &Type::RAW,
            _ => {
                while items.next_element::<IgnoredAny>()?.is_some() {}
                return self.reject("array");
            }
        };
        let quiet = self.enter_raw();
        self.state.depth += 1;
        let mut list = Vec::with_capacity(items.size_hint().unwrap_or_default().min(1024));
        loop {
            let path = Path { parent: Some(self.path), step: Step::Index(list.len()) };
            let Some(value) =
                items.next_element_seed(Seed { kind: item, path: &path, state: &mut *self.state })?
            else {
                break;
            };
            let absent =
                value.is_null() && !matches!(item.shape, Shape::Raw | Shape::Json) && !item.is_custom();
            list.push(if absent { self.state.fill(item.zero(), &path)? } else { value });
        }
        self.state.close(list.is_empty());
        self.state.quiet = quiet;
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Value, A::Error> {
        let quiet = self.enter_raw();
        self.state.depth += 1;
        let object = match &self.kind.shape {
            Shape::Struct(fields) => read_struct(fields.get(), self.path, self.state, entries),
            Shape::Map(value) => read_map(value, self.path, self.state, entries),
            Shape::Raw | Shape::Json => read_map(self.kind, self.path, self.state, entries),
            Shape::SchemaOr(schema) => match &schema.shape {
                Shape::Struct(fields) => read_struct(fields.get(), self.path, self.state, entries),
                _ => Ok(Value::Null),
            },
            _ if self.kind.is_custom() => read_map(&Type::RAW, self.path, self.state, entries),
            _ => {
                while entries.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                self.state.close(true);
                return self.reject("object");
            }
        }?;
        self.state.close(object.as_object().is_none_or(Map::is_empty));
        self.state.quiet = quiet;
        Ok(object)
    }
}

impl Seed<'_> {
    /// Suppresses strict errors inside types that Go decodes with their own `UnmarshalJSON`. Returns the old setting.
    fn enter_raw(&mut self) -> bool {
        let is_raw =
            matches!(self.kind.shape, Shape::Raw | Shape::Json | Shape::SchemaOr(_)) && !self.state.custom;
        let before = self.state.quiet;
        self.state.quiet = before || is_raw;
        before
    }

    fn takes_bool(&self) -> bool {
        matches!(self.kind.shape, Shape::SchemaOr(_)) && self.kind.spelling.ends_with("OrBool")
    }

    fn scalar<E: Error>(self, value: Value) -> Result<Value, E> {
        if self.takes_bool() {
            return if value.is_boolean() { Ok(value) } else { self.reject("scalar") };
        }
        let shape = if self.kind.is_custom() { &Shape::Json } else { &self.kind.shape };
        let value = if self.state.from_unstructured { scalar::narrow(shape, value) } else { value };
        match scalar::convert(shape, value) {
            Ok(value) => Ok(value),
            Err(scalar::ScalarError::Type(found)) => {
                self.state.mismatch(&found, self.kind, self.path);
                Ok(Value::Null)
            }
            Err(scalar::ScalarError::Value(message)) => {
                let prefix = if self.state.from_unstructured { "error decoding from json: " } else { "" };
                self.state.error.get_or_insert_with(|| format!("{prefix}{message}"));
                Ok(Value::Null)
            }
            Err(scalar::ScalarError::Fatal(message)) => {
                self.state.error = Some(message);
                Err(E::custom("rejected"))
            }
            Err(scalar::ScalarError::FatalType(found, expected)) => {
                self.state.error = Some(self.path.mismatch(&found, expected));
                Err(E::custom("rejected"))
            }
        }
    }

    /// Rejects a list or an object where the schema has neither.
    fn reject<E: Error>(self, found: &str) -> Result<Value, E> {
        let message = match self.kind.shape {
            Shape::Quantity => crate::quantity::QuantityError::Format.to_string(),
            Shape::Time | Shape::MicroTime => self.path.mismatch(found, "string"),
            Shape::IntOrString => self.path.mismatch(found, "int32"),
            Shape::SchemaOr(_) => NO_BOOL_OR_SCHEMA.to_owned(),
            _ => {
                self.state.mismatch(found, self.kind, self.path);
                return Ok(Value::Null);
            }
        };
        self.state.error = Some(message);
        Err(E::custom("rejected"))
    }
}

fn read_struct<'de, A: MapAccess<'de>>(
    fields: &Struct,
    path: &Path<'_>,
    state: &mut State,
    mut entries: A,
) -> Result<Value, A::Error> {
    let mut object = Map::new();
    let mut seen = 0u64;
    let mut pruned = BTreeSet::new();
    while let Some(name) = entries.next_key_seed(NameSeed(fields))? {
        let (at, field) = match name {
            Name::Known(at, field) => (at, field),
            Name::Unknown(name) if fields.open => {
                if object.contains_key(&name) {
                    state.report("duplicate", path, &name);
                }
                let path = Path { parent: Some(path), step: Step::Key(&name) };
                let value =
                    entries.next_value_seed(Seed { kind: &Type::RAW, path: &path, state: &mut *state })?;
                object.insert(name, value);
                continue;
            }
            Name::Unknown(name) => {
                state.report("unknown", path, &name);
                // Upstream parses a custom resource before it knows which fields to prune.
                if state.custom
                    && pruned.len() < MAX_REPORTS
                    && let Some(name) = pruned.replace(name)
                {
                    state.report("duplicate", path, &name);
                }
                entries.next_value::<IgnoredAny>()?;
                continue;
            }
        };
        // Built-in structs have at most 64 fields; in others, the map detects duplicates.
        let bit = if fields.typed { 1 << at } else { 0 };
        let is_duplicate = seen & bit != 0 || (bit == 0 && object.contains_key(field.name.as_ref()));
        if is_duplicate {
            state.report("duplicate", path, &field.name);
        }
        seen |= bit;
        let inner = Path { parent: Some(path), step: Step::Field(fields, field) };
        let value = entries.next_value_seed(Seed { kind: &field.kind, path: &inner, state: &mut *state })?;
        if state.keeps(fields, field, &inner, &value) {
            object.insert(field.name.to_string(), value);
        } else if is_duplicate {
            object.remove(field.name.as_ref());
        }
    }
    state.fill_absent::<A::Error>(fields, seen, path, &mut object)?;
    Ok(object.into())
}

fn read_map<'de, A: MapAccess<'de>>(
    kind: &Type,
    path: &Path<'_>,
    state: &mut State,
    mut entries: A,
) -> Result<Value, A::Error> {
    let mut object = Map::new();
    let keeps_null = matches!(kind.shape, Shape::Raw | Shape::Json) || kind.is_custom();
    while let Some(Key(key)) = entries.next_key_seed(KeySeed)? {
        let entry = object.entry(key);
        if matches!(entry, Entry::Occupied(_)) {
            state.report("duplicate", path, entry.key());
        }
        let inner = Path { parent: Some(path), step: Step::Key(entry.key()) };
        let value = entries.next_value_seed(Seed { kind, path: &inner, state: &mut *state })?;
        let value = match &kind.shape {
            _ if !value.is_null() || keeps_null => value,
            Shape::Bytes => "".into(),
            _ => state.fill(kind.zero(), &inner)?,
        };
        *entry.or_insert(Value::Null) = value;
    }
    Ok(object.into())
}
