//! Resolves scalars by YAML 1.1's rules, where `yes` is true and `0644` is octal.

use base64::Engine;
use serde_json::{Number, Value};

use super::YamlError;

pub(super) const TAGS: &str = "tag:yaml.org,2002:";

/// Resolves a scalar by its tag. `plain` means that it has neither quotes nor a tag.
pub(super) fn resolve(tag: Option<&str>, plain: bool, text: String) -> Result<Value, YamlError> {
    let Some(tag) = tag.filter(|tag| !tag.is_empty()) else {
        return if plain { resolve_plain(text) } else { Ok(text.into()) };
    };
    let expected = tag.strip_prefix(TAGS).unwrap_or_default();
    match expected {
        "binary" => {
            let decoded = base64::engine::general_purpose::STANDARD.decode(&text).ok();
            let invalid = || YamlError::syntax("!!binary value contains invalid base64 data".to_owned());
            Ok(String::from_utf8_lossy(&decoded.ok_or_else(invalid)?).into())
        }
        "bool" | "int" | "float" | "null" => {
            let value = resolve_plain(text.clone())?;
            let found = match &value {
                Value::Null => "null",
                Value::Bool(_) => "bool",
                Value::Number(number) if number.is_f64() => "float",
                Value::Number(_) => "int",
                _ => "str",
            };
            if found == expected || (found, expected) == ("int", "float") {
                return Ok(value);
            }
            Err(YamlError::syntax(format!("cannot decode !!{found} `{text}` as a !!{expected}")))
        }
        _ => Ok(text.into()),
    }
}

fn resolve_plain(text: String) -> Result<Value, YamlError> {
    Ok(match text.as_str() {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => true.into(),
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => false.into(),
        ".nan" | ".NaN" | ".NAN" => return Err(YamlError::Value("NaN")),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return Err(YamlError::Value("+Inf")),
        "-.inf" | "-.Inf" | "-.INF" => return Err(YamlError::Value("-Inf")),
        _ => match text.as_bytes()[0] {
            b'.' => parse_float(&text),
            b'0'..=b'9' | b'+' | b'-' => {
                let digits = text.replace('_', "");
                parse_integer(&digits).or_else(|| parse_float(&digits))
            }
            _ => None,
        }
        .map_or_else(|| text.into(), Value::Number),
    })
}

/// Parses `12`, `0x1f`, `0b11`, `0o17` or `017`, with an optional sign.
fn parse_integer(text: &str) -> Option<Number> {
    let (is_negative, digits) = match text.as_bytes()[0] {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let radix = |marks: [&str; 2]| marks.into_iter().find_map(|mark| digits.strip_prefix(mark));
    let (digits, radix) = if let Some(digits) = radix(["0x", "0X"]) {
        (digits, 16)
    } else if let Some(digits) = radix(["0b", "0B"]) {
        (digits, 2)
    } else if let Some(digits) = radix(["0o", "0O"]) {
        (digits, 8)
    } else if digits.len() > 1 && digits.starts_with('0') {
        (&digits[1..], 8)
    } else {
        (digits, 10)
    };
    if !digits.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        return None;
    }
    let size = u64::from_str_radix(digits, radix).ok()?;
    if is_negative { 0i64.checked_sub_unsigned(size).map(Number::from) } else { Some(size.into()) }
}

/// Parses a float. A whole number becomes an integer, as in Go's JSON.
fn parse_float(text: &str) -> Option<Number> {
    if !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-')) {
        return None;
    }
    let value: f64 = text.parse().ok()?;
    const EXACT: f64 = 9_007_199_254_740_992.0;
    if value.fract() == 0.0 && value.abs() < EXACT {
        Some((value as i64).into())
    } else {
        Number::from_f64(value)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plain_scalars_resolve_as_in_yaml_1_1() {
        for (text, value) in [
            ("0644", json!(420)),
            ("0o17", json!(15)),
            ("-0x1F", json!(-31)),
            ("1_000", json!(1000)),
            ("08", json!(8)),
            ("18446744073709551615", json!(u64::MAX)),
            ("-9223372036854775808", json!(i64::MIN)),
            ("1.50", json!(1.5)),
            ("1.0", json!(1)),
            ("1e3", json!(1000)),
            (".5", json!(0.5)),
            ("off", json!(false)),
            ("Y", json!(true)),
            ("~", json!(null)),
            ("yEs", json!("yEs")),
            ("1.2.3", json!("1.2.3")),
            ("2024-01-02", json!("2024-01-02")),
            ("10.0.0.1", json!("10.0.0.1")),
            ("+", json!("+")),
            ("-", json!("-")),
            ("--1", json!("--1")),
            ("1Gi", json!("1Gi")),
            ("infinity", json!("infinity")),
            ("0x", json!("0x")),
        ] {
            assert_eq!(resolve(None, true, text.to_owned()).unwrap(), value, "{text}");
            assert_eq!(resolve(None, false, text.to_owned()).unwrap(), json!(text), "quoted {text}");
        }
        assert_eq!(resolve(Some("tag:yaml.org,2002:str"), false, "12".into()).unwrap(), json!("12"));
        let error = resolve(Some("tag:yaml.org,2002:int"), false, "x".into()).unwrap_err();
        assert_eq!(error.to_string(), "yaml: cannot decode !!str `x` as a !!int");
    }
}
