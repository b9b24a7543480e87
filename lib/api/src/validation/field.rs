//! `ErrorList` and a cursor that pairs a value with its field path: the counterpart of upstream's `validation/field`.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, LazyLock};

use serde_json::Value;

use super::compare::semantic_eq;

use super::formats::Format;
use crate::field::supported_values;
use crate::json::JsonExt;
use crate::schema::{self, Schema, Shape, Type};
use crate::{Cause, FieldError, go_format};

/// The field errors of an object, in the order in which they were found.
pub(super) type ErrorList = Vec<FieldError>;

/// The maximum number and total size of one object's field errors. A body can have a million.
const MAX_ERRORS: usize = 1000;
const MAX_ERROR_BYTES: usize = 1024 * 1024;
const OMITTED: &str = "Too many: this and further errors were omitted";

/// Whether the list accepts no more errors. A loop that does costly work for each error should stop then.
pub(super) fn is_full(errs: &[FieldError]) -> bool {
    errs.last().is_some_and(|last| last.cause == Cause::TooMany && last.message == OMITTED)
}

/// Adds an error, building it only if the list is not full. The last one says that others were omitted.
pub(super) fn add(errs: &mut ErrorList, build: impl FnOnce() -> FieldError) {
    if is_full(errs) {
        return;
    }
    let bytes: usize = errs.iter().map(|error| error.field.len() + error.message.len()).sum();
    let mut error = build();
    if errs.len() >= MAX_ERRORS || bytes >= MAX_ERROR_BYTES {
        (error.cause, error.message) = (Cause::TooMany, OMITTED.to_owned());
    }
    errs.push(error);
}

/// Adds errors that were collected separately, until the list is full.
pub(super) fn add_all(errs: &mut ErrorList, errors: ErrorList) {
    errors.into_iter().for_each(|error| add(errs, || error));
}

/// A value and its field path. An absent value is null, so rules need no presence checks. The path is formatted only
/// when there is an error.
#[derive(Clone, Copy)]
pub(super) struct FieldCursor<'v, 'p> {
    pub(super) value: &'v Value,
    parent: Option<&'p FieldCursor<'v, 'p>>,
    step: Step<'p>,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Root,
    Field(&'a str),
    /// A field that error messages call by another name.
    Renamed(&'a str, &'a str),
    /// Adds a name to the path without descending.
    NameOnly(&'a str),
    Index(usize),
    Key(&'a str),
}

const ABSENT: &Value = &Value::Null;

impl<'v> FieldCursor<'v, '_> {
    /// A cursor at the root of an object.
    pub(super) fn root(value: &'v Value) -> Self {
        Self { value, parent: None, step: Step::Root }
    }

    /// Descends to a field; `a.b` descends twice.
    pub(super) fn field<'s>(&'s self, path: &'s str) -> FieldCursor<'v, 's> {
        FieldCursor {
            value: lookup(self.value, path).unwrap_or(ABSENT),
            parent: Some(self),
            step: Step::Field(path),
        }
    }

    /// Descends to the field at `path` but calls it `name`, as some of upstream's messages do.
    pub(super) fn field_as<'s>(&'s self, path: &'s str, name: &'s str) -> FieldCursor<'v, 's> {
        FieldCursor { step: Step::Renamed(path, name), ..self.field(path) }
    }

    /// Keeps the value but appends a field to the path, as some of upstream's messages do.
    pub(super) fn as_field<'s>(&'s self, field: &'s str) -> FieldCursor<'v, 's> {
        FieldCursor { value: self.value, parent: Some(self), step: Step::NameOnly(field) }
    }

    /// Descends to a field whose name may contain dots.
    pub(super) fn member<'s>(&'s self, name: &'s str) -> FieldCursor<'v, 's> {
        FieldCursor {
            value: self.value.get(name).unwrap_or(ABSENT),
            parent: Some(self),
            step: Step::Field(name),
        }
    }

    /// Descends to a list item.
    pub(super) fn item<'s>(&'s self, index: usize) -> FieldCursor<'v, 's> {
        FieldCursor {
            value: self.value.get(index).unwrap_or(ABSENT),
            parent: Some(self),
            step: Step::Index(index),
        }
    }

    /// Descends to a map entry, whose path is `[key]`.
    pub(super) fn key<'s>(&'s self, key: &'s str) -> FieldCursor<'v, 's> {
        FieldCursor { value: self.value.get(key).unwrap_or(ABSENT), parent: Some(self), step: Step::Key(key) }
    }

    /// The items of a list.
    pub(super) fn items<'s>(&'s self) -> impl Iterator<Item = FieldCursor<'v, 's>> {
        (0..self.value.items().len()).map(|index| self.item(index))
    }

    /// The items of a list of strings, each with whether an earlier item equals it.
    pub(super) fn items_with_repeats<'s>(&'s self) -> impl Iterator<Item = (FieldCursor<'v, 's>, bool)> {
        let mut seen = BTreeSet::new();
        self.items().map(move |item| (item, !seen.insert(item.str())))
    }

    /// The entries of a map.
    pub(super) fn entries<'s>(&'s self) -> impl Iterator<Item = (&'v str, FieldCursor<'v, 's>)> {
        self.value.as_object().into_iter().flatten().map(move |(key, value)| {
            (key.as_str(), FieldCursor { value, parent: Some(self), step: Step::Key(key) })
        })
    }

    /// Keeps the path but replaces the value.
    pub(super) fn with_value(&self, value: &'v Value) -> Self {
        Self { value, ..*self }
    }

    /// Replaces an absent string with `""`, as Go has it, so that format checks apply to it.
    pub(super) fn or_empty(&self) -> Self {
        static EMPTY: Value = Value::String(String::new());
        if self.value.is_string() { *self } else { self.with_value(&EMPTY) }
    }

    /// Replaces an absent integer with 0, as Go has it.
    pub(super) fn or_zero(&self) -> Self {
        static ZERO: LazyLock<Value> = LazyLock::new(|| 0.into());
        if self.value.is_i64() { *self } else { self.with_value(&ZERO) }
    }

    /// The cursor that this one descended from.
    pub(super) fn parent(&self) -> Self {
        self.parent.copied().unwrap_or(*self)
    }

    /// The object at the root of the path.
    pub(super) fn root_value(&self) -> &'v Value {
        self.parent.map_or(self.value, FieldCursor::root_value)
    }

    pub(super) fn str(&self) -> &'v str {
        self.value.str()
    }

    /// The items of a list of strings.
    pub(super) fn strs(&self) -> impl Iterator<Item = &'v str> {
        self.value.items().iter().map(|item| item.str())
    }

    /// The value as an integer; zero if it is absent.
    pub(super) fn int(&self) -> i64 {
        self.value.as_i64().unwrap_or_default()
    }

    pub(super) fn is_true(&self) -> bool {
        self.value == &Value::Bool(true)
    }

    pub(super) fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    /// The number of bytes, items or entries.
    pub(super) fn len(&self) -> usize {
        match self.value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.len(),
            Value::Object(entries) => entries.len(),
            _ => 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds the string to `seen`, and reports a duplicate if it was there.
    pub(super) fn must_be_unique(&self, seen: &mut BTreeSet<&'v str>, errs: &mut ErrorList) {
        if !seen.insert(self.str()) {
            self.duplicate(errs);
        }
    }
}

/// Constructors of field errors, named as upstream's.
impl FieldCursor<'_, '_> {
    fn add_error(&self, errs: &mut ErrorList, cause: Cause, formatted: &str, detail: &str) {
        add(errs, || FieldError::with_formatted(cause, self.to_string(), formatted, detail));
    }

    fn add_error_with_value(&self, errs: &mut ErrorList, cause: Cause, detail: &str) {
        add(errs, || FieldError::with_formatted(cause, self.to_string(), &self.formatted(), detail));
    }

    pub(super) fn required(&self, errs: &mut ErrorList, msg: &str) {
        self.add_error(errs, Cause::Required, "", msg);
    }

    pub(super) fn forbidden(&self, errs: &mut ErrorList, msg: &str) {
        self.add_error(errs, Cause::Forbidden, "", msg);
    }

    pub(super) fn invalid(&self, errs: &mut ErrorList, msg: &str) {
        self.add_error_with_value(errs, Cause::Invalid, msg);
    }

    /// Like [`Self::invalid`], with `formatted` in place of the value; an empty string omits it.
    pub(super) fn invalid_as(&self, errs: &mut ErrorList, formatted: &str, msg: &str) {
        self.add_error(errs, Cause::Invalid, formatted, msg);
    }

    pub(super) fn duplicate(&self, errs: &mut ErrorList) {
        self.duplicate_because(errs, "");
    }

    /// Like [`Self::duplicate`], with `formatted` in place of the value.
    pub(super) fn duplicate_as(&self, errs: &mut ErrorList, formatted: &str) {
        self.add_error(errs, Cause::Duplicate, formatted, "");
    }

    pub(super) fn duplicate_because(&self, errs: &mut ErrorList, msg: &str) {
        self.add_error_with_value(errs, Cause::Duplicate, msg);
    }

    pub(super) fn not_found(&self, errs: &mut ErrorList, msg: &str) {
        self.add_error_with_value(errs, Cause::NotFound, msg);
    }

    /// Adds an `InternalError`, which upstream uses for a few invalid values.
    pub(super) fn internal(&self, errs: &mut ErrorList, msg: &str) {
        self.add_error(errs, Cause::Internal, "", msg);
    }

    pub(super) fn not_supported(&self, errs: &mut ErrorList, allowed: &[&str]) {
        self.add_error_with_value(errs, Cause::NotSupported, &supported_values(allowed));
    }

    pub(super) fn too_long(&self, errs: &mut ErrorList, max: usize) {
        self.add_error(errs, Cause::TooLong, "", &too_long_detail(max));
    }

    pub(super) fn too_many(&self, errs: &mut ErrorList, max: usize) {
        let items = if max == 1 { "item" } else { "items" };
        self.add_error(
            errs,
            Cause::TooMany,
            &self.len().to_string(),
            &format!("must have at most {max} {items}"),
        );
    }

    /// Formats the value for an error message, according to its Go type.
    pub(super) fn formatted(&self) -> String {
        self.with_type(|kind| match kind {
            Some((kind, false)) if self.value.is_null() => go_format::typed(&kind.zero(), kind),
            Some((kind, _)) => go_format::typed(self.value, kind),
            None => go_format::untyped(self.value),
        })
    }

    /// Calls `inspect` with the value's type, if known, and whether its Go field is a pointer.
    fn with_type<T>(&self, inspect: impl FnOnce(Option<(&Type, bool)>) -> T) -> T {
        let steps: Vec<_> = std::iter::successors(Some(self), |cursor| cursor.parent).collect();
        let Some(root) = steps.last().and_then(|root| type_of(root.value)) else { return inspect(None) };
        inspect(
            steps.iter().rev().try_fold((&root.root, false), |(kind, _), cursor| cursor.step.descend(kind)),
        )
    }
}

/// The value at a dotted path. Most paths are short or absent, and `str::split` would cost more than the lookup.
fn lookup<'v>(value: &'v Value, path: &str) -> Option<&'v Value> {
    let fields = value.as_object()?;
    match path.bytes().position(|byte| byte == b'.') {
        Some(dot) => lookup(fields.get(&path[..dot])?, &path[dot + 1..]),
        None => fields.get(path),
    }
}

fn type_of(object: &Value) -> Option<Arc<Schema>> {
    let version = object["apiVersion"].as_str()?;
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    schema::builtin(group, version, object["kind"].as_str()?)
}

impl Step<'_> {
    /// The type reached by this step from `kind`, and whether its Go field is a pointer.
    fn descend<'t>(&self, kind: &'t Type) -> Option<(&'t Type, bool)> {
        match (self, &kind.shape) {
            (Self::Root | Self::NameOnly(_), _) => Some((kind, false)),
            (Self::Index(_), Shape::List(list)) => Some((&list.item, false)),
            // Some of upstream's field paths omit the list index.
            (_, Shape::List(list)) => self.descend(&list.item),
            (Self::Field(path) | Self::Renamed(path, _), _) => match path.split_once('.') {
                Some((first, rest)) => Step::Field(rest).descend(Step::Field(first).descend(kind)?.0),
                None => match &kind.shape {
                    Shape::Struct(fields) => {
                        fields.get().field(path).map(|field| (&field.kind, field.optional))
                    }
                    _ => kind.member(path).map(|kind| (kind, false)),
                },
            },
            (Self::Key(key), _) => kind.member(key).map(|kind| (kind, false)),
            (Self::Index(_), _) => None,
        }
    }
}

/// Common rules for one field.
impl FieldCursor<'_, '_> {
    /// Requires a non-empty value, and returns whether there is one.
    pub(super) fn must_be_set(&self, errs: &mut ErrorList) -> bool {
        if self.is_empty() {
            self.required(errs, "");
        }
        !self.is_empty()
    }

    /// Checks the format of the value, if it is set.
    pub(super) fn may_be(&self, format: Format, errs: &mut ErrorList) {
        if self.is_set() {
            for msg in format(self.str()) {
                self.invalid(errs, &msg);
            }
        }
    }

    /// Checks the format of the value, unless it is absent or empty.
    pub(super) fn may_be_empty_or(&self, format: Format, errs: &mut ErrorList) {
        if !self.is_empty() {
            self.may_be(format, errs);
        }
    }

    /// Requires a non-empty value in the format.
    pub(super) fn must_be(&self, format: Format, errs: &mut ErrorList) {
        if self.must_be_set(errs) {
            self.may_be(format, errs);
        }
    }

    /// Checks the value against `allowed`, if it is set.
    pub(super) fn may_be_one_of(&self, allowed: &[&str], errs: &mut ErrorList) {
        if self.is_set() && !allowed.contains(&self.str()) {
            self.not_supported(errs, allowed);
        }
    }

    /// Checks the value against `allowed`; an absent value is `Unsupported`.
    pub(super) fn must_be_supported(&self, allowed: &[&str], errs: &mut ErrorList) {
        if !allowed.contains(&self.str()) {
            self.not_supported(errs, allowed);
        }
    }

    /// Checks the value against `allowed`; an absent value is `Required`, an empty one `Unsupported`.
    pub(super) fn must_be_set_to(&self, allowed: &[&str], errs: &mut ErrorList) {
        if self.is_set() { self.may_be_one_of(allowed, errs) } else { self.required(errs, "") }
    }

    /// Checks the value against `allowed`; an absent or empty value is `Required`.
    pub(super) fn must_be_one_of(&self, allowed: &[&str], errs: &mut ErrorList) {
        if self.must_be_set(errs) {
            self.may_be_one_of(allowed, errs);
        }
    }

    pub(super) fn required_if_empty(&self, errs: &mut ErrorList, msg: &str) {
        if self.is_empty() {
            self.required(errs, msg);
        }
    }

    pub(super) fn required_if_unset(&self, errs: &mut ErrorList, msg: &str) {
        if !self.is_set() {
            self.required(errs, msg);
        }
    }

    pub(super) fn forbidden_if_set(&self, errs: &mut ErrorList, msg: &str) {
        if self.is_set() {
            self.forbidden(errs, msg);
        }
    }

    pub(super) fn max_length(&self, max: usize, errs: &mut ErrorList) {
        if self.len() > max {
            self.too_long(errs, max);
        }
    }

    pub(super) fn max_items(&self, max: usize, errs: &mut ErrorList) {
        if self.len() > max {
            self.too_many(errs, max);
        }
    }

    pub(super) fn not_negative(&self, errs: &mut ErrorList) {
        if self.int() < 0 {
            self.invalid(errs, "must be greater than or equal to 0");
        }
    }

    pub(super) fn positive(&self, errs: &mut ErrorList) {
        if self.int() <= 0 {
            self.or_zero().invalid(errs, "must be greater than zero");
        }
    }

    /// Checks that the value is in the inclusive range, if it is set.
    pub(super) fn within(&self, min: i64, max: i64, errs: &mut ErrorList) {
        if self.is_set() && !(min..=max).contains(&self.int()) {
            self.invalid(errs, &format!("must be between {min} and {max}, inclusive"));
        }
    }

    /// Requires the value to equal `old`.
    pub(super) fn immutable(&self, old: &Value, errs: &mut ErrorList) {
        if !self.is_same_as(old) {
            self.invalid(errs, "field is immutable");
        }
    }

    /// Semantic equality (upstream's `apiequality.Semantic`): an absent list or map equals an empty one, at any depth.
    pub(super) fn is_same_as(&self, old: &Value) -> bool {
        self.value == old || self.with_type(|kind| semantic_eq(self.value, old, kind.map(|(kind, _)| kind)))
    }

    /// The fields that differ from `old`, as a hunk of a unified diff; empty if none do.
    pub(super) fn diff(&self, old: &Value) -> String {
        let mut lines = vec!["@@ -1 +1 @@".to_owned()];
        let keys = old.as_object().into_iter().chain(self.value.as_object()).flat_map(|map| map.keys());
        let keys: BTreeSet<_> = keys.collect();
        for key in keys.into_iter().filter(|key| !self.member(key).is_same_as(&old[*key])) {
            lines.push(format!("- {key}: {}", old[key]));
            lines.push(format!("+ {key}: {}", self.value[key]));
        }
        if lines.len() > 1 { lines.join("\n") } else { String::new() }
    }
}

/// The detail of a `Too long` error.
pub(super) fn too_long_detail(max: usize) -> String {
    format!("may not be more than {max} {}", if max == 1 { "byte" } else { "bytes" })
}

impl fmt::Display for FieldCursor<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        match self.step {
            Step::Root => Ok(()),
            Step::Field(name) | Step::NameOnly(name) | Step::Renamed(_, name)
                if self.parent.is_some_and(|parent| matches!(parent.step, Step::Root)) =>
            {
                f.write_str(name)
            }
            Step::Field(name) | Step::NameOnly(name) | Step::Renamed(_, name) => write!(f, ".{name}"),
            Step::Index(index) => write!(f, "[{index}]"),
            Step::Key(key) => write!(f, "[{key}]"),
        }
    }
}
