//! Validation of the fields that a custom resource's `scale` subresource exposes.

use serde_json::Value;

use crate::patch::printed;
use crate::schema::ScalePaths;
use crate::{Cause, FieldError};

/// Validates the replicas and the selector; with `is_status`, only those in the status.
pub(super) fn validate(paths: &ScalePaths, object: &Value, is_status: bool) -> Vec<FieldError> {
    let found = [
        (&paths.spec, if is_status { Ok(()) } else { check_replicas(object, &paths.spec) }),
        (&paths.status, check_replicas(object, &paths.status)),
        (&paths.selector, check_selector(object, &paths.selector)),
    ];
    let errs = found.into_iter().filter_map(|(path, result)| Some((path, result.err()?)));
    errs.map(|(path, (formatted, msg))| {
        FieldError::with_formatted(Cause::Invalid, dotted(path), &formatted, &msg)
    })
    .collect()
}

fn check_selector(object: &Value, path: &str) -> Result<(), (String, String)> {
    let error = |msg| Err(("\"\"".to_owned(), msg));
    match find(object, path) {
        _ if path.is_empty() => Ok(()),
        Ok(Some(value)) if !value.is_string() => error(accessor_error(path, value, "string")),
        Ok(_) => Ok(()),
        Err(msg) => error(msg),
    }
}

/// Checks the replicas at `path`. The error is the formatted value and the detail.
fn check_replicas(object: &Value, path: &str) -> Result<(), (String, String)> {
    let Some(value) = find(object, path).map_err(|msg| ("0".to_owned(), msg))? else { return Ok(()) };
    let msg = match value.as_i64() {
        None => return Err(("0".to_owned(), accessor_error(path, value, "int64"))),
        Some(..0) => "should be a non-negative integer".to_owned(),
        Some(count) if count > i32::MAX.into() => format!("should be less than or equal to {}", i32::MAX),
        Some(_) => return Ok(()),
    };
    Err((value.to_string(), msg))
}

/// Looks up a JSON pointer. It is an error if a parent is not an object.
fn find<'v>(object: &'v Value, path: &str) -> Result<Option<&'v Value>, String> {
    let (mut current, mut passed) = (object, String::new());
    for name in path.split('/').skip(1) {
        passed = format!("{passed}/{name}");
        current = match current {
            Value::Null => return Ok(None),
            Value::Object(fields) => match fields.get(name) {
                Some(value) => value,
                None => return Ok(None),
            },
            other => return Err(accessor_error(&passed, other, "map[string]interface{}")),
        };
    }
    Ok(Some(current))
}

fn accessor_error(path: &str, value: &Value, expected: &str) -> String {
    let found = match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    };
    format!("{} accessor error: {} is of the type {found}, expected {expected}", dotted(path), printed(value))
}

/// Converts a JSON pointer to the dotted form of a CRD.
fn dotted(pointer: &str) -> String {
    pointer.replace('/', ".")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn replicas_are_small_whole_numbers() {
        let paths = ["/spec/n", "/status/n", "/status/s"].map(str::to_owned);
        let [spec, status, selector] = paths;
        let paths = ScalePaths { spec, status, selector };
        for (object, expected) in [
            (json!({"spec": {"n": 3}, "status": null}), vec![]),
            (
                json!({"spec": {"n": -1}}),
                vec![".spec.n: Invalid value: -1: should be a non-negative integer"],
            ),
            (
                json!({"spec": [], "status": {"n": "x", "s": 1}}),
                vec![
                    ".spec.n: Invalid value: 0: .spec.n accessor error: [] is of the type []interface {}, expected map[string]interface{}",
                    ".status.n: Invalid value: 0: .status.n accessor error: x is of the type string, expected int64",
                    ".status.s: Invalid value: \"\": .status.s accessor error: 1 is of the type int64, expected string",
                ],
            ),
        ] {
            let errs = validate(&paths, &object, false);
            let texts: Vec<_> = errs.iter().map(|it| format!("{}: {}", it.field, it.message)).collect();
            assert_eq!(texts, expected);
        }
    }
}
