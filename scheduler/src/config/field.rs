//! Typed access to the file's fields, which reports every mistake with the field's path.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::time::Duration;

use api::decode::FieldValidation;
use api::selector::Labels;
use api::{Cause, FieldError};
use serde_json::Value;

/// What was found in a file.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) errors: RefCell<Vec<String>>,
    pub(super) warnings: RefCell<Vec<String>>,
}

/// A field that may be absent. A getter reports a value of the wrong type, and treats it as absent.
#[derive(Clone, Debug)]
pub(super) struct Field<'a> {
    pub(super) value: &'a Value,
    path: String,
    report: &'a Report,
}

impl<'a> Field<'a> {
    pub(super) fn root(value: &'a Value, report: &'a Report) -> Self {
        Self { value, path: String::new(), report }
    }

    pub(super) fn get(&self, name: &str) -> Self {
        let path = if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) };
        Self { value: &self.value[name], path, report: self.report }
    }

    pub(super) fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    /// An object with no other fields than these, which spaces separate.
    pub(super) fn object(self, known: &str) -> Self {
        for name in self.typed(Value::as_object, "must be an object").into_iter().flat_map(|all| all.keys()) {
            if !known.split_whitespace().any(|one| one == name) {
                let similar = known.split_whitespace().find(|one| one.eq_ignore_ascii_case(name));
                let hint = similar.map(|one| format!(" (did you mean {one:?}?)")).unwrap_or_default();
                self.report
                    .errors
                    .borrow_mut()
                    .push(format!("unknown field {:?}{hint}", self.get(name).path));
            }
        }
        self
    }

    pub(super) fn items(&self) -> Vec<Self> {
        let items = self.typed(Value::as_array, "must be a list").into_iter().flatten().enumerate();
        let item =
            |(index, value)| Self { value, path: format!("{}[{index}]", self.path), report: self.report };
        items.map(item).collect()
    }

    /// The field as a string; `None` if it is absent or empty.
    pub(super) fn text(&self) -> Option<&'a str> {
        self.typed(Value::as_str, "must be a string").filter(|text| !text.is_empty())
    }

    pub(super) fn required_text(&self) -> Option<&'a str> {
        if !self.is_set() || self.value == "" {
            self.error(Cause::Required, "");
        }
        self.text()
    }

    /// A required name with the form of a label's key.
    pub(super) fn qualified_name(&self) -> Option<&'a str> {
        let name = self.required_text()?;
        let is_key = |labels: Labels| matches!(labels.requirements(), [only] if only.key == name);
        if Labels::parse(name).is_ok_and(is_key) {
            return Some(name);
        }
        self.invalid("must be a qualified name, such as cpu or example.com/gpu");
        None
    }

    pub(super) fn one_of(&self, allowed: &[&'static str]) -> Option<&'static str> {
        let text = self.text()?;
        let found = allowed.iter().copied().find(|one| *one == text);
        if found.is_none() {
            self.add(&FieldError::not_supported(&self.path, self.value, allowed));
        }
        found
    }

    pub(super) fn boolean(&self) -> Option<bool> {
        self.typed(Value::as_bool, "must be true or false")
    }

    pub(super) fn number(&self) -> Option<f64> {
        self.typed(Value::as_f64, "must be a number")
    }

    pub(super) fn integer(&self, range: RangeInclusive<u32>) -> Option<u32> {
        let number =
            self.typed(|value| value.as_f64().filter(|one| one.fract() == 0.0), "must be an integer")?;
        if (f64::from(*range.start())..=f64::from(*range.end())).contains(&number) {
            return Some(number as u32);
        }
        self.invalid(&format!("not in valid range [{}, {}]", range.start(), range.end()));
        None
    }

    /// A count of seconds, from `min` on.
    pub(super) fn seconds(&self, min: u32) -> Option<Duration> {
        self.integer(min..=MAX).map(|seconds| Duration::from_secs(seconds.into()))
    }

    pub(super) fn duration(&self) -> Option<Duration> {
        let parse = |value: &Value| Duration::try_from(api::duration::parse(value.as_str()?)?).ok();
        self.typed(parse, "must be a duration that is not negative, such as 30s or 1m30s")
    }

    /// The value as the API server would take it for this type of `core/v1`.
    pub(super) fn core_type(&self, name: &str) -> Option<Value> {
        self.typed(Value::as_object, "must be an object")?;
        let schema = api::schema::named("core.v1", name).expect("the type is built in");
        let decoded = api::decode::json(self.value.to_string().as_bytes(), &schema, FieldValidation::Strict);
        let report = |error| self.report.errors.borrow_mut().push(format!("{}: {error}", self.path));
        decoded.map(|decoded| decoded.object).map_err(report).ok()
    }

    /// Reports what would be wrong with the field at `path` of this pod, as if it were this field.
    pub(super) fn validate_in_pod(&self, pod: &Value, path: &str) {
        let pods = api::resource::find("", "v1", "pods").expect("pods are built in");
        for error in api::validation::validate(pods, "", pod, None) {
            if let Some(rest) = error.field.strip_prefix(path) {
                self.add(&FieldError { field: format!("{}{rest}", self.path), ..error.clone() });
            }
        }
    }

    pub(super) fn invalid(&self, why: &str) {
        self.error(Cause::Invalid, why);
    }

    /// Lists and objects are not shown: they may be long, or hold a key.
    pub(super) fn error(&self, cause: Cause, why: &str) {
        let is_shown = self.is_set() && !self.value.is_object() && !self.value.is_array();
        let shown = (is_shown && matches!(cause, Cause::Invalid | Cause::Duplicate)).then_some(self.value);
        self.add(&FieldError::new(cause, &self.path, shown, why));
    }

    pub(super) fn no_effect(&self, why: &str) {
        self.warn(&format!("has no effect: {why}"));
    }

    /// Returns the errors of `read` instead of reporting them.
    pub(super) fn try_read<T>(&self, read: impl FnOnce(&Field<'_>) -> T) -> Result<T, String> {
        let report = Report::default();
        let value = read(&Field { value: self.value, path: self.path.clone(), report: &report });
        let errors = report.errors.take();
        if errors.is_empty() { Ok(value) } else { Err(errors.join("; ")) }
    }

    pub(super) fn warn(&self, text: &str) {
        self.report.warnings.borrow_mut().push(format!("{} {text}", self.path));
    }

    fn add(&self, error: &FieldError) {
        let (mut errors, error) = (self.report.errors.borrow_mut(), error.to_string());
        if !errors.contains(&error) {
            errors.push(error);
        }
    }

    fn typed<T>(&self, convert: impl FnOnce(&'a Value) -> Option<T>, why: &str) -> Option<T> {
        let found = convert(self.value);
        if found.is_none() && self.is_set() {
            self.invalid(why);
        }
        found
    }
}

/// The largest integer of the file: its fields are 32 bits wide, or count seconds.
pub(super) const MAX: u32 = i32::MAX.unsigned_abs();
