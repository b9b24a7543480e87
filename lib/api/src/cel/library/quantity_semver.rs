//! The CEL libraries for quantities and semantic versions, which share their comparison functions.

use std::cmp::Ordering;

use super::{EvalResult, Function, Opaque, no_overload};
use crate::cel::value::Value;
use crate::quantity::Quantity;

/// A semantic version.
#[derive(Debug, PartialEq, Eq)]
pub struct Version {
    numbers: [u64; 3],
    /// The pre-release identifiers, as in `rc.1`.
    pre_release: Vec<String>,
    build: String,
}

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("quantity", |args| match args {
        [Value::String(text)] => match Quantity::parse(text) {
            Ok(amount) => Ok(Value::opaque(Opaque::Quantity(amount))),
            Err(error) => Err(error.to_string()),
        },
        _ => no_overload(),
    }),
    ("isQuantity", |args| match args {
        [Value::String(text)] => Ok(Value::Bool(Quantity::parse(text).is_ok())),
        _ => no_overload(),
    }),
    ("semver", |args| Ok(Value::opaque(Opaque::Semver(parse_version(args)?)))),
    ("isSemver", |args| match args {
        [Value::String(_), ..] => Ok(Value::Bool(parse_version(args).is_ok())),
        _ => no_overload(),
    }),
    ("isGreaterThan", |args| compare(args, |order| Value::Bool(order.is_gt()))),
    ("isLessThan", |args| compare(args, |order| Value::Bool(order.is_lt()))),
    ("compareTo", |args| compare(args, |order| Value::Int(order as i64))),
    ("sign", |args| with_quantity(args, |amount| Ok(Value::Int(amount.cmp(&Quantity::default()) as i64)))),
    ("isInteger", |args| with_quantity(args, |amount| Ok(Value::Bool(as_integer(amount).is_some())))),
    ("asInteger", |args| {
        with_quantity(args, |amount| {
            as_integer(amount).map(Value::Int).ok_or_else(|| "cannot convert value to integer".to_owned())
        })
    }),
    ("asApproximateFloat", |args| {
        with_quantity(args, |amount| {
            // Thousandths keep the fraction; fall back to whole units when they overflow.
            let milli = amount.milli();
            let fits = milli.unsigned_abs() < i64::MAX as u64;
            Ok(Value::Double(if fits { milli as f64 / 1000.0 } else { amount.value() as f64 }))
        })
    }),
    ("add", |args| calculate(args, |one, other| one + other)),
    ("sub", |args| calculate(args, |one, other| one - other)),
    ("major", |args| version_part(args, 0)),
    ("minor", |args| version_part(args, 1)),
    ("patch", |args| version_part(args, 2)),
];

fn as_integer(amount: Quantity) -> Option<i64> {
    let value = amount.value();
    (Quantity::from_value(value) == amount).then_some(value)
}

fn with_quantity<'a>(args: &[Value<'a>], apply: fn(Quantity) -> EvalResult<'a>) -> EvalResult<'a> {
    match super::receiver(args) {
        Some(Opaque::Quantity(amount)) => apply(*amount),
        _ => no_overload(),
    }
}

fn calculate<'a>(args: &[Value<'a>], apply: fn(Quantity, Quantity) -> Quantity) -> EvalResult<'a> {
    let [Value::Thing(one), other] = args else { return no_overload() };
    let other = match other {
        Value::Int(number) => Quantity::from_value(*number),
        Value::Thing(other) => match **other {
            Opaque::Quantity(amount) => amount,
            _ => return no_overload(),
        },
        _ => return no_overload(),
    };
    match **one {
        Opaque::Quantity(one) => Ok(Value::opaque(Opaque::Quantity(apply(one, other)))),
        _ => no_overload(),
    }
}

fn compare<'a>(args: &[Value<'a>], result: fn(Ordering) -> Value<'a>) -> EvalResult<'a> {
    let [Value::Thing(one), Value::Thing(other)] = args else { return no_overload() };
    match (&**one, &**other) {
        (Opaque::Quantity(one), Opaque::Quantity(other)) => Ok(result(one.cmp(other))),
        (Opaque::Semver(one), Opaque::Semver(other)) => Ok(result(one.compare(other))),
        _ => no_overload(),
    }
}

fn version_part<'a>(args: &[Value<'a>], index: usize) -> EvalResult<'a> {
    match super::receiver(args) {
        Some(Opaque::Semver(version)) => Ok(Value::Int(version.numbers[index] as i64)),
        _ => no_overload(),
    }
}

fn parse_version(args: &[Value<'_>]) -> Result<Version, String> {
    match args {
        [Value::String(text)] | [Value::String(text), Value::Bool(false)] => Version::parse(text),
        [Value::String(text), Value::Bool(true)] => Version::parse(&normalize(text)),
        _ => Err("no such overload".to_owned()),
    }
}

/// Normalizes a version to three numbers, without leading zeros or `v`.
fn normalize(text: &str) -> String {
    let text = text.trim().trim_start_matches('v');
    let (numbers, rest) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
    let mut parts: Vec<_> = numbers
        .split('.')
        .map(|part| match part.trim_start_matches('0') {
            "" if !part.is_empty() => "0",
            stripped => stripped,
        })
        .collect();
    while parts.len() < 3 && rest.is_empty() {
        parts.push("0");
    }
    parts.join(".") + rest
}

impl Version {
    fn parse(text: &str) -> Result<Self, String> {
        let (text, build) = text.split_once('+').unwrap_or((text, ""));
        let (numbers, pre_release) = text.split_once('-').unwrap_or((text, ""));
        let parts: Vec<_> = numbers.split('.').collect();
        let [major, minor, patch] = parts[..] else {
            return Err("No Major.Minor.Patch elements found".to_owned());
        };
        let number = |name: &str, part: &str| {
            if part.is_empty() || !part.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(format!("Invalid character(s) found in {name} number {part:?}"));
            }
            if part.len() > 1 && part.starts_with('0') {
                return Err(format!("{name} number must not contain leading zeroes {part:?}"));
            }
            part.parse::<u64>().map_err(|error| error.to_string())
        };
        let numbers = [number("major", major)?, number("minor", minor)?, number("patch", patch)?];
        let pre_release = if pre_release.is_empty() {
            Vec::new()
        } else {
            pre_release.split('.').map(str::to_owned).collect()
        };
        Ok(Self { numbers, pre_release, build: build.to_owned() })
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.build.len() + self.pre_release.iter().map(|part| size_of::<String>() + part.len()).sum::<usize>()
    }

    /// Compares by semver precedence, which ignores the build metadata.
    fn compare(&self, other: &Self) -> Ordering {
        let pre_releases = || match (self.pre_release.is_empty(), other.pre_release.is_empty()) {
            (true, true) => Ordering::Equal,
            (true, false) => Ordering::Greater,
            (false, true) => Ordering::Less,
            (false, false) => {
                let rank = |part: &String| match part.parse::<u64>() {
                    Ok(number) => (0, number, String::new()),
                    Err(_) => (1, 0, part.clone()),
                };
                self.pre_release.iter().map(rank).cmp(other.pre_release.iter().map(rank))
            }
        };
        self.numbers.cmp(&other.numbers).then_with(pre_releases)
    }
}
