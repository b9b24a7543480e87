//! Validates a value against an `openAPIV3Schema` (kube-openapi's `validate`), with ratcheting and a step limit.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::sync::Arc;

use serde_json::Value;

use super::super::field::{ErrorList, FieldCursor, add, is_full, too_long_detail};
use super::formats;
use super::list_types::{OldItems, is_unchanged};
use super::messages::ErrorBuilder;
use crate::cel::{self, Pattern};
use crate::defaults::size::Size;
use crate::json::JsonExt;
use crate::{Cause, FieldError};

/// The maximum steps for one object, or for all defaults of a schema. A step is one value checked against one schema;
/// `allOf` and its kin, `required` and `pattern` multiply them.
pub(super) const MAX_STEPS: u64 = 5_000_000;
const BYTES_PER_STEP: usize = 64;
/// An `enum` with more values than this is looked up in a hash set.
const SHORT_ENUM: usize = 8;

/// Validates a value, charging `steps`. A value that equals `old` is not checked. `prefix` is the value's path;
/// messages name paths relative to it.
pub(super) fn validate(
    schema: &Value,
    new: &Value,
    old: Option<&Value>,
    prefix: &dyn Display,
    steps: &mut u64,
    errs: &mut ErrorList,
) {
    if !schema.is_object() {
        return;
    }
    let (patterns, enums) = (HashMap::new(), HashMap::new());
    let mut validator = Validator { prefix, errs, steps, is_quiet: false, patterns, enums };
    validator.check_value(&FieldCursor::root(new), schema, old.filter(|old| !old.is_null()));
    if *validator.steps == 0 && !old.is_some_and(|old| differs_in_metadata_only(new, old)) {
        let msg = format!("checking it against the schema takes more than {MAX_STEPS} steps");
        add(validator.errs, || ErrorBuilder { prefix }.error("", Cause::TooMany, None, &msg));
    }
}

/// Validates `apiVersion` and `kind` in an update. They are not ratcheted, since conversion gave them to the old object.
pub(super) fn validate_type_meta(
    schema: &Value,
    object: &FieldCursor,
    steps: &mut u64,
    errs: &mut ErrorList,
) {
    let mut validator = Validator {
        prefix: &"",
        errs,
        steps,
        is_quiet: false,
        patterns: HashMap::new(),
        enums: HashMap::new(),
    };
    for name in ["apiVersion", "kind"] {
        if let Some(schema) = schema["properties"].get(name) {
            validator.check_value(&object.member(name), schema, None);
        }
    }
}

/// Whether an update changes only metadata. It may exceed [`MAX_STEPS`], so that finalizers can be removed.
fn differs_in_metadata_only(new: &Value, old: &Value) -> bool {
    let mut names = [new, old].into_iter().filter_map(Value::as_object).flat_map(|fields| fields.keys());
    new.is_object() && names.all(|name| name == "metadata" || new.get(name) == old.get(name))
}

struct Validator<'c, 's> {
    prefix: &'c dyn Display,
    errs: &'c mut ErrorList,
    /// The remaining steps.
    steps: &'c mut u64,
    /// Errors are only counted while an alternative is tried.
    is_quiet: bool,
    /// The compiled patterns; `None` for one that does not compile.
    patterns: HashMap<&'s str, Option<Arc<Pattern>>>,
    /// The values of long enums, by the address of their schema.
    enums: HashMap<*const Value, HashSet<&'s Value>>,
}

/// The numbers of failed and passed checks. Of several failing alternatives, the one with most matches is reported.
#[derive(Clone, Copy, Default)]
struct Tally {
    errors: usize,
    matches: usize,
}

impl Tally {
    fn add(&mut self, other: Self) {
        self.errors += other.errors;
        self.matches += other.matches;
    }
}

/// Whether a value is an integer, or a whole float within the exactly representable range.
fn is_integer(value: &Value) -> bool {
    const EXACT: f64 = 9_007_199_254_740_991.0;
    value.is_i64() || value.as_f64().is_some_and(|number| number.fract() == 0.0 && number.abs() <= EXACT)
}

/// The types that a schema allows.
fn allowed_types(schema: &Value) -> Vec<&str> {
    if schema["x-kubernetes-int-or-string"] == true {
        return vec!["integer", "string"];
    }
    schema["type"].as_str().filter(|name| !name.is_empty()).into_iter().collect()
}

/// The value's type in OpenAPI.
fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_i64() => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

impl<'s> Validator<'_, 's> {
    /// Charges steps, and returns whether validation continues.
    fn spend(&mut self, steps: u64) -> bool {
        *self.steps = self.steps.saturating_sub(steps);
        *self.steps > 0 && !is_full(self.errs)
    }

    /// Counts an error, and builds it only if it will be reported. Results are unreliable once the steps have run out.
    fn report(&mut self, tally: &mut Tally, build: impl FnOnce(ErrorBuilder<'_>) -> FieldError) {
        tally.errors += 1;
        if !self.is_quiet && *self.steps > 0 {
            let prefix = self.prefix;
            add(self.errs, || build(ErrorBuilder { prefix }));
        }
    }

    fn check_value(&mut self, cursor: &FieldCursor, schema: &'s Value, old: Option<&Value>) -> Tally {
        let mut tally = Tally::default();
        let (value, types) = (cursor.value, allowed_types(schema));
        if old == Some(value) || !self.spend(1) {
            return tally;
        }
        if value.is_null() {
            if !types.is_empty() && schema["nullable"] != true {
                self.report(&mut tally, |error| error.type_invalid(cursor, &types.join(","), "null"));
            }
            return tally;
        }
        let known_errors = self.errs.len();
        let given = type_of(value);
        let is_valid = types.is_empty()
            || types.contains(&given)
            || is_integer(value) && types.contains(&"integer")
            || given == "integer" && types.contains(&"number");
        if is_valid {
            tally.matches += 2;
        } else {
            self.report(&mut tally, |error| error.type_invalid(cursor, &types.join(","), given));
        }
        self.check_junctors(cursor, schema, &mut tally);
        match value {
            Value::String(text) => self.check_string(cursor, schema, text, &types, &mut tally),
            Value::Number(_) => self.check_number(cursor, schema, &mut tally),
            Value::Array(items) => self.check_array(cursor, schema, items, old, &mut tally),
            Value::Object(fields) => self.check_object(cursor, schema, fields, old, &mut tally),
            _ => {}
        }
        if let Some(choices) = schema["enum"].as_array().filter(|choices| !choices.is_empty())
            && !self.is_in_enum(value, schema, choices)
        {
            self.report(&mut tally, |error| error.not_supported(cursor, choices));
        }

        if tally.errors > 0 && old.is_some_and(|old| is_unchanged(schema, value, old)) {
            self.errs.truncate(known_errors);
            tally.errors = 0;
        }
        tally.matches += 3;
        tally
    }

    fn is_in_enum(&mut self, value: &Value, schema: &Value, choices: &'s [Value]) -> bool {
        self.spend((Size::of(value).bytes / BYTES_PER_STEP) as u64);
        if choices.len() <= SHORT_ENUM {
            return choices.contains(value);
        }
        self.enums
            .entry(std::ptr::from_ref(schema))
            .or_insert_with(|| choices.iter().collect())
            .contains(value)
    }

    /// Whether a string matches a pattern; a malformed pattern matches nothing.
    fn matches(&mut self, pattern: &'s str, text: &str) -> bool {
        if !self.patterns.contains_key(pattern) {
            // Charged even if another request has left it in the cache: it stays in memory until the check ends.
            let compiled = cel::cached_pattern(pattern, &mut 0).ok();
            self.spend(
                compiled.as_ref().map_or_else(|| cel::pattern_cost(pattern), |compiled| compiled.cost),
            );
            self.patterns.insert(pattern, compiled);
        }
        let compiled = self.patterns[pattern].clone();
        self.spend((pattern.len() / BYTES_PER_STEP) as u64);
        compiled.is_some_and(|it| self.spend(it.search_cost(text.len())) && it.is_match(text))
    }

    fn check_string(
        &mut self,
        cursor: &FieldCursor,
        schema: &'s Value,
        text: &str,
        types: &[&str],
        tally: &mut Tally,
    ) {
        self.spend((text.len() / BYTES_PER_STEP) as u64);
        let length = text.chars().count() as u64;
        if let Some(max) = schema["maxLength"].as_u64().filter(|max| length > *max) {
            self.report(tally, |error| {
                error.error(&cursor.to_string(), Cause::TooLong, None, &too_long_detail(max as usize))
            });
        } else if let Some(min) = schema["minLength"].as_u64().filter(|min| length < *min) {
            self.report(tally, |error| {
                error.invalid(cursor, cursor.value, &format!("should be at least {min} chars long"))
            });
        } else if let Some(pattern) = schema["pattern"].as_str().filter(|pattern| !pattern.is_empty())
            && !self.matches(pattern, text)
        {
            self.report(tally, |error| {
                error.invalid(cursor, cursor.value, &format!("should match '{pattern}'"))
            });
        }
        if let Some(format) = schema["format"].as_str().filter(|_| types.is_empty() || types == ["string"])
            && self.spend(((format.len() + text.len()) / (BYTES_PER_STEP / 4)) as u64)
            && !formats::has_format(format, text)
        {
            self.report(tally, |error| error.type_invalid(cursor, format, text));
        }
    }

    fn check_number(&mut self, cursor: &FieldCursor, schema: &Value, tally: &mut Tally) {
        let (value, number) = (cursor.value, cursor.value.as_f64().unwrap_or_default());
        if schema["type"] == "integer" {
            let format = schema["format"].as_str().filter(|format| matches!(*format, "int32" | "int64"));
            let is_small = format != Some("int32") || (i32::MIN.into()..=i32::MAX.into()).contains(&number);
            if !is_integer(value) || !is_small {
                let format =
                    format.map_or("(default format)".to_owned(), |format| format!("with format {format}"));
                self.report(tally, |error| {
                    error.at_root(format!("Checked value must be of type integer {format} in {cursor}"))
                });
            }
        }
        if value.is_i64() && schema["multipleOf"].as_f64().is_some_and(|factor| factor < 1.0) {
            // Upstream truncates the factor to an integer, so a fraction becomes zero.
            self.report(tally, |_| {
                let msg = format!("factor MultipleOf declared for {cursor} must be positive: 0");
                FieldError::new(Cause::Invalid, cursor.to_string(), Some(&0.into()), &msg)
            });
        } else if let Some(factor) = schema["multipleOf"].as_f64().filter(|factor| *factor > 0.0) {
            let times = if factor < 1.0 { 1.0 / factor * number } else { number / factor };
            if (times - times.round()).abs() > 1e-9 {
                self.report(tally, |error| {
                    error.invalid(cursor, value, &format!("should be a multiple of {factor}"))
                });
            }
        }
        for (keyword, exclusive, sign, rule) in [
            ("maximum", "exclusiveMaximum", 1.0, "less than"),
            ("minimum", "exclusiveMinimum", -1.0, "greater than"),
        ] {
            let Some(bound) = schema[keyword].as_f64() else { continue };
            let is_exclusive = schema[exclusive] == true;
            if sign * number > sign * bound || is_exclusive && number == bound {
                let or_equal = if is_exclusive { "" } else { " or equal to" };
                self.report(tally, |error| {
                    error.invalid(cursor, value, &format!("should be {rule}{or_equal} {bound}"))
                });
            }
        }
    }

    /// Checks `minItems` and `maxItems`, or `minProperties` and `maxProperties`.
    fn check_count(&mut self, cursor: &FieldCursor, [min, max]: [&Value; 2], what: &str, tally: &mut Tally) {
        let size = cursor.len();
        if let Some(min) = min.as_u64().filter(|min| (size as u64) < *min) {
            self.report(tally, |error| {
                error.invalid(cursor, &size.into(), &format!("should have at least {min} {what}"))
            });
        }
        if let Some(max) = max.as_u64().filter(|max| size as u64 > *max) {
            self.report(tally, |error| error.too_many(cursor, size, max));
        }
    }

    fn check_array(
        &mut self,
        cursor: &FieldCursor,
        schema: &'s Value,
        items: &[Value],
        old: Option<&Value>,
        tally: &mut Tally,
    ) {
        let inner = &schema["items"];
        if inner.is_object() {
            let before = OldItems::new(schema, old);
            for (index, item) in items.iter().enumerate() {
                if !self.spend(0) {
                    return;
                }
                tally.add(self.check_value(&cursor.item(index), inner, before.get(schema, item)));
            }
        }
        self.check_count(cursor, [&schema["minItems"], &schema["maxItems"]], "items", tally);
        tally.matches += 1;
    }

    fn check_object(
        &mut self,
        cursor: &FieldCursor,
        schema: &'s Value,
        fields: &serde_json::Map<String, Value>,
        old: Option<&Value>,
        tally: &mut Tally,
    ) {
        self.check_count(cursor, [&schema["minProperties"], &schema["maxProperties"]], "properties", tally);
        let (properties, others) = (&schema["properties"], &schema["additionalProperties"]);
        // An alternative often has only `required`.
        for name in fields.keys().take_while(|_| properties.is_object() || others.is_object()) {
            let inner = properties.get(name).or(others.is_object().then_some(others));
            if !self.spend(u64::from(inner.is_none()) + (name.len() / BYTES_PER_STEP) as u64) {
                return;
            }
            if let Some(inner) = inner {
                let before = old.and_then(|old| old.get(name)).filter(|old| !old.is_null());
                tally.add(self.check_value(&cursor.member(name), inner, before));
            }
        }
        for name in schema["required"].items().iter().filter_map(Value::as_str) {
            if !self.spend(1 + (name.len() / BYTES_PER_STEP) as u64) {
                return;
            }
            if !fields.contains_key(name) {
                self.report(tally, |error| {
                    error.error(&cursor.member(name).to_string(), Cause::Required, None, "")
                });
            }
        }
    }

    /// Checks a value against an alternative without building errors.
    fn attempt(&mut self, cursor: &FieldCursor, schema: &'s Value) -> Tally {
        let was_quiet = std::mem::replace(&mut self.is_quiet, true);
        let tally = self.check_value(cursor, schema, None);
        self.is_quiet = was_quiet;
        tally
    }

    /// Checks `anyOf` or `oneOf`. If no alternative is valid, reports the errors of the first best one.
    fn check_alternatives(
        &mut self,
        cursor: &FieldCursor,
        schemas: &'s [Value],
        only_one: bool,
        tally: &mut Tally,
    ) {
        let (mut valid, mut best) = (0, None::<(Tally, &'s Value)>);
        for schema in schemas {
            if !self.spend(0) || valid > 0 && !only_one {
                return;
            }
            let result = self.attempt(cursor, schema);
            valid += usize::from(result.errors == 0);
            if best.is_none_or(|(best, _)| result.matches > best.matches) {
                best = Some((result, schema));
            }
        }
        let Some((best, schema)) = best.filter(|_| valid != 1) else { return };
        self.report(tally, |error| {
            let rule = match (only_one, valid) {
                (false, _) => "at least one schema (anyOf)".to_owned(),
                (true, 0) => "one and only one schema (oneOf). Found none valid".to_owned(),
                (true, _) => format!("one and only one schema (oneOf). Found {valid} valid alternatives"),
            };
            error.at_root(format!("{:?} must validate {rule}", cursor.to_string()))
        });
        if valid == 0 {
            tally.add(if self.is_quiet { best } else { self.check_value(cursor, schema, None) });
        }
    }

    /// Checks `allOf`, `anyOf`, `oneOf` and `not`.
    fn check_junctors(&mut self, cursor: &FieldCursor, schema: &'s Value, tally: &mut Tally) {
        tally.matches += 2;
        let listed = |name: &str| schema[name].items();
        self.check_alternatives(cursor, listed("anyOf"), false, tally);
        self.check_alternatives(cursor, listed("oneOf"), true, tally);
        let (all, mut valid) = (listed("allOf"), 0);
        for schema in all {
            if !self.spend(0) {
                return;
            }
            let result = self.check_value(cursor, schema, None);
            valid += usize::from(result.errors == 0);
            tally.add(result);
        }
        if valid != all.len() {
            let none = if valid == 0 { ". None validated" } else { "" };
            self.report(tally, |error| {
                error.at_root(format!("{:?} must validate all the schemas (allOf){none}", cursor.to_string()))
            });
        }
        if schema["not"].is_object() && self.attempt(cursor, &schema["not"]).errors == 0 {
            self.report(tally, |error| {
                error.at_root(format!("{:?} must not validate the schema (not)", cursor.to_string()))
            });
        }
    }
}
