//! Field errors (upstream's `field.Error`), from which all validation messages are built.

use std::fmt;

use serde_json::Value;

pub use crate::cause::Cause;
use crate::go_format::{self, MAX_SHOWN_BYTES, truncated};

/// A validation error of one field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The type of error.
    pub cause: Cause,
    /// The path, as `spec.containers[0].image`.
    pub field: String,
    /// The text after the path, as `Invalid value: 70000: must be between 1 and 65535, inclusive`.
    pub message: String,
}

impl FieldError {
    /// Creates an error. The message includes `value` if there is one, and `detail` unless it is empty.
    /// Each part is truncated at 64 KiB.
    pub fn new(cause: Cause, field: impl Into<String>, value: Option<&Value>, detail: &str) -> Self {
        Self::with_formatted(cause, field, &value.map(go_format::untyped).unwrap_or_default(), detail)
    }

    /// Like [`Self::new`], with a value that is already formatted.
    pub(crate) fn with_formatted(cause: Cause, field: impl Into<String>, shown: &str, detail: &str) -> Self {
        let mut message = cause.title().to_owned();
        for part in [shown, detail].into_iter().filter(|part| !part.is_empty()) {
            message.push_str(": ");
            message.push_str(&truncated(part, MAX_SHOWN_BYTES));
        }
        Self { cause, field: truncated(&field.into(), MAX_SHOWN_BYTES).into_owned(), message }
    }

    /// Creates an `Unsupported value` error that lists the allowed values.
    pub fn not_supported(field: impl Into<String>, value: &Value, allowed: &[&str]) -> Self {
        Self::new(Cause::NotSupported, field, Some(value), &supported_values(allowed))
    }
}

/// Formats the `supported values: ...` detail.
pub(crate) fn supported_values(allowed: &[&str]) -> String {
    let allowed: Vec<_> = allowed.iter().map(|allowed| crate::formats::quoted(allowed)).collect();
    if allowed.is_empty() { String::new() } else { format!("supported values: {}", allowed.join(", ")) }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.message)
    }
}
