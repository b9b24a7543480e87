//! The `format` function of CEL strings: `'%s is %d'.format([..])`.

use super::{EvalResult, convert, no_overload};
use crate::cel::value::Value;

/// The default number of digits after the decimal point.
const DEFAULT_PRECISION: usize = 6;
const MAX_PRECISION: usize = 100;

pub(super) fn format<'a>(args: &mut [Value<'a>]) -> EvalResult<'a> {
    let [Value::String(template), Value::List(values)] = args else { return no_overload() };
    let (mut text, mut rest, mut next) = (String::new(), &**template, 0);
    while let Some((before, after)) = rest.split_once('%') {
        text.push_str(before);
        if let Some(after) = after.strip_prefix('%') {
            text.push('%');
            rest = after;
            continue;
        }
        let (precision, after) = parse_precision(after)?;
        let mut chars = after.chars();
        let clause = chars.next().ok_or("unexpected end of string")?;
        rest = chars.as_str();
        let value = values.get(next).ok_or_else(|| format!("index {next} out of range"))?;
        next += 1;
        text.push_str(&format_clause(clause, precision, &value)?);
    }
    text.push_str(rest);
    Ok(Value::text(text))
}

fn parse_precision(text: &str) -> Result<(Option<usize>, &str), String> {
    let Some(rest) = text.strip_prefix('.') else { return Ok((None, text)) };
    let (digits, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
    let number = digits.parse().ok().filter(|number| *number <= MAX_PRECISION);
    let number = number.ok_or_else(|| format!("error while parsing precision: {digits:?}"))?;
    Ok((Some(number), rest))
}

fn format_clause(clause: char, precision: Option<usize>, value: &Value<'_>) -> Result<String, String> {
    let integer = match value {
        Value::Int(number) => Some(i128::from(*number)),
        Value::Uint(number) => Some(i128::from(*number)),
        _ => None,
    };
    let signed = |number: i128, digits: String| if number < 0 { format!("-{digits}") } else { digits };
    let (digits, given) = (precision.unwrap_or(DEFAULT_PRECISION), value.type_name());
    Ok(match (clause, value, integer) {
        ('s', _, _) => format_string(value),
        ('d', _, Some(number)) => number.to_string(),
        ('d', Value::Double(number), _) if !number.is_finite() => convert::to_string(value),
        ('f', Value::Double(number), _) => format!("{number:.digits$}"),
        ('f', _, Some(number)) => format!("{:.digits$}", number as f64),
        ('e', Value::Double(number), _) => scientific(*number, digits),
        ('e', _, Some(number)) => scientific(number as f64, digits),
        ('b', Value::Bool(value), _) => u8::from(*value).to_string(),
        ('b', _, Some(number)) => signed(number, format!("{:b}", number.unsigned_abs())),
        ('o', _, Some(number)) => signed(number, format!("{:o}", number.unsigned_abs())),
        ('x' | 'X', _, _) => {
            let hex = match (value, integer) {
                (_, Some(number)) => signed(number, format!("{:x}", number.unsigned_abs())),
                (Value::String(text), _) => text.bytes().map(|byte| format!("{byte:02x}")).collect(),
                (Value::Bytes(bytes), _) => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
                _ => {
                    return Err(clause_error(
                        "only integers, byte buffers, and strings can be formatted as hex",
                        given,
                    ));
                }
            };
            if clause == 'X' { hex.to_uppercase() } else { hex }
        }
        ('d', ..) => return Err(clause_error("decimal clause can only be used on integers", given)),
        ('f', ..) => return Err(clause_error("fixed-point clause can only be used on doubles", given)),
        ('e', ..) => return Err(clause_error("scientific clause can only be used on doubles", given)),
        ('b', ..) => return Err(clause_error("only integers and bools can be formatted as binary", given)),
        ('o', ..) => return Err(clause_error("octal clause can only be used on integers", given)),
        _ => return Err(format!("unrecognized formatting clause \"{clause}\"")),
    })
}

fn clause_error(rule: &str, given: &str) -> String {
    format!("{rule}, was given {given}")
}

fn scientific(number: f64, digits: usize) -> String {
    let text = format!("{number:.digits$e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |rest| ('-', rest));
    format!("{mantissa}e{sign}{exponent:0>2}")
}

/// Formats a value for `%s`, including the contents of lists and maps.
fn format_string(value: &Value<'_>) -> String {
    match value {
        Value::List(list) => {
            let items: Vec<_> = list.iter().map(|item| format_string(&item)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Map(map) => {
            let entries: Vec<_> = map
                .iter()
                .map(|(key, value)| format!("{}: {}", format_string(&key.value()), format_string(&value)))
                .collect();
            format!("{{{}}}", entries.join(", "))
        }
        Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => convert::to_string(other),
    }
}
