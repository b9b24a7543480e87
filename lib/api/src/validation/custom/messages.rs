//! kube-openapi's messages for values that violate their schema.

use std::fmt::Display;

use serde_json::Value;

use super::super::field::FieldCursor;
use crate::{Cause, FieldError};

/// Builds the field errors of the value at `prefix`.
#[derive(Clone, Copy)]
pub(super) struct ErrorBuilder<'w> {
    pub(super) prefix: &'w dyn Display,
}

impl ErrorBuilder<'_> {
    /// Builds an error at a path relative to the prefix.
    pub(super) fn error(
        &self,
        path: &str,
        cause: Cause,
        bad_value: Option<&Value>,
        detail: &str,
    ) -> FieldError {
        let path = path.trim_start_matches('.');
        let field = match (self.prefix.to_string().as_str(), path) {
            ("", "") => "<nil>".to_owned(),
            (prefix, "") => prefix.to_owned(),
            ("", path) => path.to_owned(),
            (prefix, path) => format!("{prefix}.{path}"),
        };
        FieldError::new(cause, field, bad_value, detail)
    }

    pub(super) fn invalid(&self, cursor: &FieldCursor, bad_value: &Value, rule: &str) -> FieldError {
        let name = cursor.to_string();
        self.error(&name, Cause::Invalid, Some(bad_value), &format!("{name} in body {rule}"))
    }

    pub(super) fn type_invalid(&self, cursor: &FieldCursor, expected: &str, given: &str) -> FieldError {
        let name = cursor.to_string();
        let detail = format!("{name} in body must be of type {expected}: {given:?}");
        self.error(&name, Cause::TypeInvalid, Some(&given.into()), &detail)
    }

    /// Builds an error that has no path of its own.
    pub(super) fn at_root(&self, msg: String) -> FieldError {
        self.error("", Cause::Invalid, Some(&"".into()), &msg)
    }

    pub(super) fn too_many(&self, cursor: &FieldCursor, size: usize, max: u64) -> FieldError {
        let items = if max == 1 { "item" } else { "items" };
        let detail = format!("must have at most {max} {items}");
        self.error(&cursor.to_string(), Cause::TooMany, Some(&size.into()), &detail)
    }

    pub(super) fn not_supported(&self, cursor: &FieldCursor, choices: &[Value]) -> FieldError {
        let text = |choice: &Value| choice.as_str().map_or_else(|| choice.to_string(), str::to_owned);
        let formatted: Vec<_> = choices.iter().map(text).collect();
        let allowed: Vec<_> = formatted.iter().map(String::as_str).collect();
        let field = self.error(&cursor.to_string(), Cause::NotSupported, None, "").field;
        FieldError::not_supported(field, cursor.value, &allowed)
    }
}
