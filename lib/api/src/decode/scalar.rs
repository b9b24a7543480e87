//! Decodes scalars: checks their type, and canonicalizes them as upstream's Go types do.

use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use base64::{DecodeError, Engine, alphabet};
use serde_json::Value;

use crate::json::type_name;
use crate::quantity;
use crate::schema::Shape;
use crate::time::{Time, canonical_seconds};

/// Accepts trailing bits after the last byte, as Go does.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// Why a scalar cannot be decoded.
pub(super) enum ScalarError {
    /// The wrong type, with the type found. Decoding continues.
    Type(String),
    /// An invalid value, with the message. Decoding continues.
    Value(String),
    /// An invalid value at which upstream stops decoding.
    Fatal(String),
    /// The wrong type, at which upstream stops: the types found and expected.
    FatalType(String, &'static str),
}

/// Checks a scalar against `shape` and returns its canonical form.
pub(super) fn convert(shape: &Shape, value: Value) -> Result<Value, ScalarError> {
    match (shape, &value) {
        (Shape::Json | Shape::Raw, _) => Ok(normalize_number(value)),
        // Upstream ignores a scalar in place of a schema or a list.
        (Shape::SchemaOr(_), _) => Ok(Value::Null),
        (Shape::String, Value::String(_)) | (Shape::Bool, Value::Bool(_)) => Ok(value),
        (Shape::Int64, Value::Number(number)) if number.is_i64() => Ok(value),
        (Shape::Int32, Value::Number(number)) if is_int32(number) => Ok(value),
        (Shape::Float, Value::Number(_)) => Ok(normalize_number(value)),
        (Shape::Int32 | Shape::Int64, Value::Number(number)) => {
            Err(ScalarError::Type(format!("number {number}")))
        }
        (Shape::Bytes, Value::String(text)) => canonical_base64(text),
        (Shape::Quantity, Value::String(text)) => canonical_quantity(text.trim()),
        (Shape::Quantity, other) => canonical_quantity(&other.to_string()),
        (Shape::IntOrString, Value::String(_)) => Ok(value),
        (Shape::IntOrString, Value::Number(number)) if is_int32(number) => Ok(value),
        (Shape::IntOrString, Value::Number(number)) => {
            Err(ScalarError::FatalType(format!("number {number}"), "int32"))
        }
        (Shape::IntOrString, _) => Err(ScalarError::FatalType(type_name(&value).to_owned(), "int32")),
        (Shape::Time, Value::String(text)) if canonical_seconds(text.as_bytes()).is_some() => Ok(value),
        (Shape::Time | Shape::MicroTime, Value::String(text)) => {
            canonical_time(text, matches!(shape, Shape::MicroTime))
        }
        (Shape::Time | Shape::MicroTime, _) => {
            Err(ScalarError::FatalType(type_name(&value).to_owned(), "string"))
        }
        _ => Err(ScalarError::Type(type_name(&value).to_owned())),
    }
}

/// Truncates an integer to an `int32` field, as a Go conversion does.
pub(super) fn narrow(shape: &Shape, value: Value) -> Value {
    match (shape, value.as_i64()) {
        (Shape::Int32, Some(number)) => (number as i32).into(),
        _ => value,
    }
}

/// Whether Go's `omitempty` omits the value.
pub(super) fn is_empty(shape: &Shape, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0) && !matches!(shape, Shape::IntOrString),
        Value::String(text) => text.is_empty() && !matches!(shape, Shape::IntOrString),
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.is_empty() && matches!(shape, Shape::Map(_)),
    }
}

fn is_int32(number: &serde_json::Number) -> bool {
    number.as_i64().is_some_and(|number| i32::try_from(number).is_ok())
}

/// Turns a whole float into an integer: Go writes 1.0 as 1.
fn normalize_number(value: Value) -> Value {
    const EXACT: f64 = 9_007_199_254_740_992.0;
    match value.as_f64() {
        Some(number) if value.is_f64() && number.fract() == 0.0 && number.abs() <= EXACT => {
            (number as i64).into()
        }
        _ => value,
    }
}

fn canonical_quantity(text: &str) -> Result<Value, ScalarError> {
    quantity::canonical(text).map(Value::from).map_err(|error| ScalarError::Fatal(error.to_string()))
}

/// Canonicalizes base64, which may contain line breaks and trailing bits.
fn canonical_base64(text: &str) -> Result<Value, ScalarError> {
    let unbroken = text.contains(['\r', '\n']).then(|| text.replace(['\r', '\n'], ""));
    let plain = unbroken.as_deref().unwrap_or(text);
    match STANDARD.decode(plain) {
        Ok(_) => Ok(plain.into()),
        Err(DecodeError::InvalidLastSymbol { .. }) => {
            let bytes = LENIENT.decode(plain).unwrap_or_default();
            Ok(STANDARD.encode(bytes).into())
        }
        Err(_) => Err(ScalarError::Value(format!(
            "illegal base64 data at input byte {}",
            base64_error_offset(text.as_bytes())
        ))),
    }
}

/// The offset that Go's decoder reports for malformed base64.
fn base64_error_offset(text: &[u8]) -> usize {
    let next = |from: usize| (from..text.len()).find(|at| !matches!(text[*at], b'\r' | b'\n'));
    let (mut at, mut digits) = (0, 0);
    while let Some(offset) = next(at) {
        at = offset + 1;
        match (text[offset], digits % 4) {
            (b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/', _) => digits += 1,
            (b'=', 2) => {
                return match next(at) {
                    None => text.len(),
                    Some(second) if text[second] == b'=' => next(second + 1).unwrap_or(text.len()),
                    Some(other) => other - 1,
                };
            }
            (b'=', 3) => return next(at).unwrap_or(text.len()),
            _ => return offset,
        }
    }
    text.len() - digits % 4
}

/// Go's parse error for an RFC 3339 time; `None` if it is valid.
pub fn time_error(text: &str) -> Option<String> {
    match canonical_time(text, false) {
        Err(ScalarError::Fatal(msg)) => Some(msg),
        _ => None,
    }
}

/// Canonicalizes an RFC 3339 time to UTC.
fn canonical_time(text: &str, micro: bool) -> Result<Value, ScalarError> {
    let written = Time::parse(text, micro).map_err(ScalarError::Fatal)?.text(micro);
    written.map(Value::from).ok_or_else(|| {
        ScalarError::Fatal(format!(
            "parsing time {text:?}: year out of range: it must be 0000 to 9999 in UTC"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_read_as_go_does() {
        for (text, plain) in [("YQ==", "YQ=="), ("YR==", "YQ=="), ("YW\r\nJj\n", "YWJj"), ("", "")] {
            assert!(matches!(canonical_base64(text), Ok(value) if value == plain), "{text:?}");
        }
        for (text, offset) in
            [("-bad-", 0), ("YQ", 0), ("YWJjY", 4), ("YQ=", 3), ("YQ=x", 2), ("YQ==YQ==", 4), ("Y\nW!j", 3)]
        {
            assert_eq!(base64_error_offset(text.as_bytes()), offset, "{text:?}");
        }
    }
}
