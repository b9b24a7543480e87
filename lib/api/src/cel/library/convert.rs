//! CEL's type conversion functions.

use jiff::{SignedDuration, Timestamp};

use super::operators::overflow;
use super::{EvalResult, Function, Opaque, time};
use crate::cel::value::Value;

pub(super) const FUNCTIONS: &[(&str, Function)] = &[
    ("type", |args| Ok(Value::Type(args[0].type_name().into()))),
    ("dyn", |args| Ok(args[0].clone())),
    ("bool", |args| match &args[0] {
        value @ Value::Bool(_) => Ok(value.clone()),
        Value::String(text) => match text.as_ref() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
            _ => conversion_error(&args[0], "bool"),
        },
        other => conversion_error(other, "bool"),
    }),
    ("bytes", |args| match &args[0] {
        value @ Value::Bytes(_) => Ok(value.clone()),
        Value::String(text) => Ok(Value::Bytes(text.as_bytes().into())),
        other => conversion_error(other, "bytes"),
    }),
    ("double", |args| match &args[0] {
        value @ Value::Double(_) => Ok(value.clone()),
        Value::Int(number) => Ok(Value::Double(*number as f64)),
        Value::Uint(number) => Ok(Value::Double(*number as f64)),
        Value::String(text) => {
            text.parse().map(Value::Double).or_else(|_| conversion_error(&args[0], "double"))
        }
        other => conversion_error(other, "double"),
    }),
    ("int", |args| match &args[0] {
        value @ Value::Int(_) => Ok(value.clone()),
        Value::Uint(number) => i64::try_from(*number).map(Value::Int).map_err(|_| overflow()),
        Value::Double(number) if number.abs() < i64::MAX as f64 => Ok(Value::Int(*number as i64)),
        Value::Double(_) => Err(overflow()),
        Value::Timestamp(time) => Ok(Value::Int(time.as_second())),
        Value::Duration(length) => i64::try_from(length.as_nanos()).map(Value::Int).map_err(|_| overflow()),
        Value::String(text) => text.parse().map(Value::Int).or_else(|_| conversion_error(&args[0], "int")),
        other => conversion_error(other, "int"),
    }),
    ("uint", |args| match &args[0] {
        value @ Value::Uint(_) => Ok(value.clone()),
        Value::Int(number) => u64::try_from(*number).map(Value::Uint).map_err(|_| overflow()),
        Value::Double(number) if (0.0..u64::MAX as f64).contains(number) => Ok(Value::Uint(*number as u64)),
        Value::Double(_) => Err(overflow()),
        Value::String(text) => text.parse().map(Value::Uint).or_else(|_| conversion_error(&args[0], "uint")),
        other => conversion_error(other, "uint"),
    }),
    ("string", |args| match &args[0] {
        value @ Value::String(_) => Ok(value.clone()),
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(Value::text(text.to_owned())),
            Err(_) => Err("invalid UTF-8 in bytes, cannot convert to string".to_owned()),
        },
        Value::Null | Value::List(_) | Value::Map(_) | Value::Optional(_) | Value::Type(_) => {
            conversion_error(&args[0], "string")
        }
        Value::Thing(opaque) => match &**opaque {
            Opaque::Ip(address) => Ok(Value::text(address.to_string())),
            Opaque::Cidr(network) => Ok(Value::text(network.to_string())),
            _ => conversion_error(&args[0], "string"),
        },
        other => Ok(Value::text(to_string(other))),
    }),
    ("duration", |args| match &args[0] {
        value @ Value::Duration(_) => Ok(value.clone()),
        Value::Int(nanoseconds) => Ok(Value::Duration(SignedDuration::from_nanos(*nanoseconds))),
        Value::String(text) => crate::duration::parse(text)
            .map(Value::Duration)
            .ok_or_else(|| conversion_message(&args[0], "duration")),
        other => conversion_error(other, "duration"),
    }),
    ("timestamp", |args| match &args[0] {
        value @ Value::Timestamp(_) => Ok(value.clone()),
        Value::Int(seconds) => Timestamp::from_second(*seconds)
            .map(Value::Timestamp)
            .map_err(|_| "timestamp overflow".to_owned()),
        Value::String(text) => {
            time::parse(text).map(Value::Timestamp).ok_or_else(|| conversion_message(&args[0], "timestamp"))
        }
        other => conversion_error(other, "timestamp"),
    }),
];

fn conversion_message(from: &Value<'_>, to: &str) -> String {
    let to = match to {
        "duration" => "google.protobuf.Duration",
        "timestamp" => "google.protobuf.Timestamp",
        other => other,
    };
    format!("type conversion error from '{}' to '{to}'", from.type_name())
}

pub(super) fn conversion_error<'a>(from: &Value<'_>, to: &str) -> EvalResult<'a> {
    Err(conversion_message(from, to))
}

/// Formats a value as `string()` and error messages do.
pub(in crate::cel) fn to_string(value: &Value<'_>) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Int(number) => number.to_string(),
        Value::Uint(number) => number.to_string(),
        Value::Double(number) => format_double(*number),
        Value::String(text) => text.to_string(),
        Value::Duration(length) => time::format_duration(*length),
        Value::Timestamp(time) => time::format_timestamp(*time),
        Value::Type(name) => name.to_string(),
        other => other.to_json().map_or_else(|_| other.type_name().to_owned(), |json| json.to_string()),
    }
}

/// Formats a double as Go does, with an exponent if it is very large or small.
pub(super) fn format_double(number: f64) -> String {
    let size = number.abs();
    match () {
        () if number.is_nan() => "NaN".to_owned(),
        () if number.is_infinite() => if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned(),
        () if size != 0.0 && !(1e-4..1e21).contains(&size) => {
            let text = format!("{number:e}");
            let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |rest| ('-', rest));
            format!("{digits}e{sign}{exponent:0>2}")
        }
        () => number.to_string(),
    }
}
