//! Meters the work that an evaluation really does.
//!
//! cel-go's cost model omits much: the contents of compared or copied values, the results of `replace` and `join`, and
//! compiling a pattern. This meter charges for such work before it is done. A unit is one value or 32 bytes visited;
//! what stays in memory counts twice.

use serde_json::Value as Json;

use super::containers::{List, Map};
use super::library::pattern;
use super::value::{Key, Value};

/// The units of work that count as one of cost.
pub(super) const WORK_PER_COST: u64 = 4;
/// The maximum depth of a value that an expression builds: an object's, plus a margin.
pub(super) const MAX_VALUE_DEPTH: usize = 160;

const BYTES_PER_UNIT: usize = 32;
/// The bytes per unit of a plain scan, such as `memcmp`.
const SCANNED_BYTES_PER_UNIT: usize = 128;
/// The bytes per unit of a function that decodes characters.
const DECODED_BYTES_PER_UNIT: usize = 8;
/// The work of a time zone lookup, which reads and parses a file.
const TIME_ZONE: u64 = 1024;
/// How many times larger than a value its formatted string can be.
const FORMAT_GROWTH: u64 = 32;

/// The limit that ended an evaluation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum LimitExceeded {
    TooMuchWork,
    TooDeep,
}

/// Counts the work of one evaluation.
pub(super) struct Meter {
    spent: u64,
    limit: u64,
}

impl Meter {
    pub(super) fn new(cost_limit: u64) -> Self {
        Self { spent: 0, limit: cost_limit.saturating_mul(WORK_PER_COST) }
    }

    /// The work so far in cost units, capped just past the limit.
    pub(super) fn cost(&self) -> u64 {
        self.spent.min(self.limit.saturating_add(WORK_PER_COST)) / WORK_PER_COST
    }

    pub(super) fn spend(&mut self, units: u64) -> Result<(), LimitExceeded> {
        self.spent = self.spent.saturating_add(units);
        if self.spent > self.limit { Err(LimitExceeded::TooMuchWork) } else { Ok(()) }
    }

    /// Charges for copying or hashing bytes.
    pub(super) fn bytes(&mut self, length: usize) -> Result<(), LimitExceeded> {
        self.spend((length / BYTES_PER_UNIT) as u64)
    }

    /// Charges for a value that was just copied or decoded. Lists, maps and borrowed strings are shared, and free.
    pub(super) fn copied(&mut self, value: &Value<'_>) -> Result<(), LimitExceeded> {
        match value {
            Value::String(std::borrow::Cow::Owned(text)) => self.bytes(text.len()),
            Value::Bytes(bytes) => self.bytes(bytes.len()),
            Value::Optional(Some(inner)) => self.copied(inner),
            _ => Ok(()),
        }
    }

    /// Charges for storing a value in another. A shared value counts each time, so no value is larger than the work
    /// that made it, nor deeper than [`MAX_VALUE_DEPTH`].
    pub(super) fn keep(&mut self, value: &Value<'_>) -> Result<(), LimitExceeded> {
        let weight = self.visit(value)?;
        self.spend(weight)
    }

    /// Charges for a library call. With `is_accumulating`, the first argument is an accumulator, extended in place.
    pub(super) fn call(
        &mut self,
        name: &str,
        args: &[Value<'_>],
        is_accumulating: bool,
    ) -> Result<(), LimitExceeded> {
        use Value::{List, Map, String};
        match (name, args) {
            // cel-go's cost is accurate for arithmetic.
            (
                _,
                [Value::Bool(_)]
                | [
                    Value::Int(_) | Value::Uint(_) | Value::Double(_),
                    Value::Int(_) | Value::Uint(_) | Value::Double(_),
                ],
            ) => Ok(()),
            ("_+_" | "cel.@mapInsert" | "optional.of" | "optional.ofNonZeroValue", _) => {
                args.iter().skip(is_accumulating.into()).try_for_each(|value| self.keep(value))
            }
            ("_==_" | "_!=_", [one, other]) if is_compared_deeply(one, other) => {
                self.visit_all(args).map(drop)
            }
            ("_==_" | "_!=_" | "_<_" | "_<=_" | "_>_" | "_>=_" | "size" | "startsWith" | "endsWith", _) => {
                self.spend((text_bytes(args) / SCANNED_BYTES_PER_UNIT) as u64)
            }
            ("type" | "dyn" | "hasValue" | "value" | "or" | "orValue" | "first" | "last", _) => Ok(()),
            ("_[_]" | "_[?_]", [_, key]) | ("@in", [key, Map(_)]) => self.visit(key).map(drop),
            ("@in", [item, list @ List(_)])
            | ("includes" | "indexOf" | "lastIndexOf", [list @ List(_), item]) => {
                self.visit(list)?;
                let is_deep = matches!(item, List(_) | Map(_) | Value::Optional(_));
                if is_deep { self.times(item, list.size()) } else { Ok(()) }
            }
            ("sets.contains" | "sets.intersects" | "sets.equivalent", [one, other]) => {
                self.times(one, other.size())?;
                self.times(other, one.size())
            }
            ("distinct", [list]) => self.times(list, list.size()),
            ("sort" | "@sortByAssociatedKeys", [list, ..]) => {
                let rounds = u64::from(list.size().max(1).ilog2()) + 2;
                args.iter().try_for_each(|value| self.times(value, rounds))
            }
            ("format", _) => args.iter().try_for_each(|value| self.times(value, FORMAT_GROWTH)),
            // These allocate a value for every few bytes.
            ("getQuery" | "semver" | "isSemver" | "validate", _) => {
                args.iter().try_for_each(|value| self.times(value, BYTES_PER_UNIT as u64 / 2))
            }
            ("matches" | "find" | "findAll", [String(text), String(pattern), ..]) => {
                self.search(text, pattern, name == "findAll")
            }
            _ => {
                let weight = self.visit_all(args)?;
                self.spend(weight + (text_bytes(args) / DECODED_BYTES_PER_UNIT) as u64)?;
                self.spend(growth(name, args))
            }
        }
    }

    fn search(&mut self, text: &str, pattern: &str, finds_all: bool) -> Result<(), LimitExceeded> {
        let mut compiling = 0;
        let compiled = pattern::cached(pattern, &mut compiling);
        self.bytes(pattern.len())?;
        self.spend(compiling)?;
        let Ok(compiled) = compiled else { return Ok(()) };
        self.spend(compiled.search_cost(text.len()))?;
        // The search for each match may read to the end of the text.
        let spend = |found: std::ops::Range<usize>| {
            self.spend(4 + compiled.search_cost(text.len() - found.start) / 8)
        };
        if finds_all { compiled.for_each_match(text, usize::MAX, spend) } else { Ok(()) }
    }

    /// Charges for visiting a value `times` times.
    fn times(&mut self, value: &Value<'_>, times: u64) -> Result<(), LimitExceeded> {
        let weight = self.visit(value)?;
        self.spend(weight.saturating_mul(times.saturating_sub(1)))
    }

    fn visit_all(&mut self, values: &[Value<'_>]) -> Result<u64, LimitExceeded> {
        values.iter().map(|value| self.visit(value)).sum()
    }

    /// Charges for visiting a value recursively, and returns that charge.
    fn visit(&mut self, value: &Value<'_>) -> Result<u64, LimitExceeded> {
        let before = self.spent;
        self.walk(value, MAX_VALUE_DEPTH)?;
        Ok(self.spent - before)
    }

    fn walk(&mut self, value: &Value<'_>, depth: usize) -> Result<(), LimitExceeded> {
        let depth = depth.checked_sub(1).ok_or(LimitExceeded::TooDeep)?;
        self.spend(1)?;
        match value {
            Value::List(List::Own(items)) => items.iter().try_for_each(|item| self.walk(item, depth)),
            Value::List(List::Json { items, .. }) => items.iter().try_for_each(|item| self.json(item, depth)),
            Value::Map(Map::Own(entries)) => entries.iter().try_for_each(|(key, value)| {
                self.bytes(if let Key::String(key) = key { key.len() } else { 0 })?;
                self.walk(value, depth)
            }),
            Value::Map(Map::Json { fields, .. }) => self.fields(fields, depth),
            Value::Optional(Some(inner)) => self.walk(inner, depth),
            other => self.bytes(text_bytes(std::slice::from_ref(other))),
        }
    }

    fn json(&mut self, json: &Json, depth: usize) -> Result<(), LimitExceeded> {
        let depth = depth.checked_sub(1).ok_or(LimitExceeded::TooDeep)?;
        self.spend(1)?;
        match json {
            Json::String(text) => self.bytes(text.len()),
            Json::Array(items) => items.iter().try_for_each(|item| self.json(item, depth)),
            Json::Object(fields) => self.fields(fields, depth),
            _ => Ok(()),
        }
    }

    fn fields(&mut self, fields: &serde_json::Map<String, Json>, depth: usize) -> Result<(), LimitExceeded> {
        fields.iter().try_for_each(|(name, value)| {
            self.bytes(name.len())?;
            self.json(value, depth)
        })
    }
}

/// Whether `==` looks inside the values.
fn is_compared_deeply(one: &Value<'_>, other: &Value<'_>) -> bool {
    match (one, other) {
        (Value::List(_), Value::List(_)) | (Value::Map(_), Value::Map(_)) => one.size() == other.size(),
        (Value::Optional(Some(_)), Value::Optional(Some(_))) => true,
        _ => false,
    }
}

/// The bytes of the values themselves, excluding their items.
fn text_bytes(values: &[Value<'_>]) -> usize {
    let bytes = |value: &Value<'_>| match value {
        Value::String(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Thing(opaque) => opaque.text_bytes(),
        Value::Optional(Some(inner)) => text_bytes(std::slice::from_ref(&**inner)),
        _ => 0,
    };
    values.iter().map(bytes).sum()
}

/// The work of a function beyond reading and copying its arguments.
fn growth(name: &str, args: &[Value<'_>]) -> u64 {
    let kept = |count: u64, length: usize| count.saturating_mul(length as u64) / (BYTES_PER_UNIT as u64 / 2);
    let occurrences = |text: &str, part: &str, rest: &[Value<'_>]| {
        let max = if let [Value::Int(max)] = rest { usize::try_from(*max).ok() } else { None };
        text.matches(part).take(max.unwrap_or(usize::MAX)).count() as u64
    };
    match (name, args) {
        ("replace", [Value::String(text), Value::String(old), Value::String(new), rest @ ..]) => {
            kept(occurrences(text, old, rest), new.len())
        }
        ("split", [Value::String(text), Value::String(separator), rest @ ..]) => {
            4 * occurrences(text, separator, rest)
        }
        ("join", [list, Value::String(separator)]) => kept(list.size(), separator.len()),
        ("lists.range", [Value::Int(end)]) => 2 * u64::from(u32::try_from(*end).unwrap_or_default()),
        (_, [Value::Timestamp(_), Value::String(zone)]) if !zone.contains(':') => TIME_ZONE,
        _ => 0,
    }
}
