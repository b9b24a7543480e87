//! Decodes files that may hold credentials. Unlike upstream's, an error names the line or the field, and no value.

use serde::de::{DeserializeOwned, Error as _};
use serde_json::Value;

use super::YamlError;

/// How the syntax errors that quote their input or name no line begin, and what is said instead.
const QUOTING: [(&str, &str); 5] = [
    ("unknown anchor", "unknown anchor; quote a value that starts with *"),
    ("anchor '", "an anchor contains itself"),
    ("cannot decode", "the value does not have the type of its tag"),
    ("invalid map key", "invalid map key; quote a value that starts with { or ["),
    ("control characters", "a control character; if the file is in UTF-16 or UTF-32, save it as UTF-8"),
];

/// Parses a stream like [`super::documents`].
pub fn documents(text: &str) -> Result<Vec<Value>, YamlError> {
    super::documents(text).map_err(|error| unquoted(error, text, super::documents))
}

/// Deserializes a document. An error starts with the field's path.
pub fn from_value<T: DeserializeOwned>(document: &Value) -> Result<T, serde_json::Error> {
    T::deserialize(document).map_err(|error| {
        // serde_json reports a position only in text, and indented text has one value on each line.
        let located = serde_json::from_str::<T>(&format!("{document:#}")).err();
        let path = located.and_then(|error| path_at(document, &mut error.line())).unwrap_or_default();
        let message = without_values(&error.to_string());
        let message = match path.trim_start_matches('.') {
            "" => message,
            path => format!("{path}: {message}"),
        };
        serde_json::Error::custom(without_bare_keys(message, document))
    })
}

/// Hides the unknown fields that have no value in `document`: in `{password: ab,cd}`, `cd` is such a key.
pub fn without_bare_keys(message: String, document: &Value) -> String {
    const PLACES: [(&str, &str); 6] = [
        ("unknown field `", "`"),
        ("field \"", "\""),
        (".", "\""),
        ("", ": unknown field"),
        ("", ": field not"),
        (" '", "'"),
    ];
    match document {
        Value::Array(items) => items.iter().fold(message, without_bare_keys),
        Value::Object(fields) => fields.iter().fold(message, |message, (key, field)| match field {
            Value::Null => PLACES.iter().fold(message, |message, (before, after)| {
                let hidden = format!("{before}<key without a value>{after}");
                message.replace(&format!("{before}{key}{after}"), &hidden)
            }),
            _ => without_bare_keys(message, field),
        }),
        _ => message,
    }
}

/// Reduces the input that a message of serde quotes to its type.
pub fn without_values(message: &str) -> String {
    let starts = ["invalid type: ", "invalid value: ", "unknown field `", "unknown variant `"];
    let Some(start) = starts.iter().filter_map(|start| message.find(start)).min() else {
        return message.to_owned();
    };
    let (path, rest) = message.split_at(start);
    let end = rest.rfind(", expected ").max(rest.rfind(", there are no ")).unwrap_or(rest.len());
    let (found, expected) = rest.split_at(end);
    match found.split_once(['`', '"']) {
        Some((what, quoted)) if what.starts_with("invalid") || !is_name(quoted.trim_end_matches('`')) => {
            format!("{path}{}{expected}", what.trim_end())
        }
        _ => message.to_owned(),
    }
}

/// Whether a key is spelled like a field. A typo such as `{password:x}` makes a value part of a key.
pub fn is_name(key: &str) -> bool {
    key.chars().all(|one| one.is_ascii_alphabetic() || matches!(one, '-' | '_'))
        && !key.chars().nth(1).is_some_and(char::is_uppercase)
}

/// Replaces a syntax error that quotes `text` with one that names the line. `parse` has returned the error.
pub(super) fn unquoted<T>(
    error: YamlError,
    text: &str,
    parse: fn(&str) -> Result<T, YamlError>,
) -> YamlError {
    let YamlError::Syntax(message) = &error else { return error };
    let Some((_, cause)) = QUOTING.iter().find(|(start, _)| message.starts_with(start)) else { return error };
    let fails_alike = |part: &str| matches!(parse(part), Err(YamlError::Syntax(other)) if other == *message);
    let ends: Vec<_> = text.match_indices('\n').map(|(at, _)| at + 1).collect();
    let line = 1 + ends.partition_point(|&end| !fails_alike(&text[..end]));
    YamlError::Syntax(format!("line {line}: {cause}"))
}

/// The path of the value on a line of the indented JSON of `value`. Subtracts the lines that it passes.
fn path_at(value: &Value, line: &mut usize) -> Option<String> {
    let next_line = |line: &mut usize| {
        *line = line.saturating_sub(1);
        (*line == 0).then(String::new)
    };
    if let Some(own) = next_line(line) {
        return Some(own);
    }
    let inner = match value {
        Value::Array(items) if !items.is_empty() => {
            items.iter().enumerate().find_map(|(at, item)| Some(format!("[{at}]{}", path_at(item, line)?)))
        }
        Value::Object(fields) if !fields.is_empty() => fields.iter().find_map(|(key, field)| {
            let below = path_at(field, line)?;
            Some(if is_name(key) { format!(".{key}{below}") } else { String::new() })
        }),
        _ => return None,
    };
    inner.or_else(|| next_line(line))
}
