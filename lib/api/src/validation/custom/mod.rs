//! Validation of CRDs and of custom resources: the counterpart of apiextensions-apiserver's validation packages.

mod crd;
mod crd_warnings;
mod defaults;
mod embedded;
mod formats;
mod internal;
mod keywords;
mod list_types;
mod messages;
mod paths;
mod rules;
mod scale;
mod structural;
mod value;
mod versions;

use std::collections::BTreeSet;

use serde_json::Value;

pub(crate) use crd::validate_crd;
pub(crate) use crd_warnings::crd_warnings;

use super::field::{ErrorList, FieldCursor, add, add_all};
use super::formats::{dns_subdomain, qualified_name};
use super::metadata::{self, FINALIZERS};
use super::{limits, warnings};
use crate::json::JsonExt;
use crate::{Cause, FieldError, Resource};

/// Validates a custom resource against its schema and CEL rules. Errors in unchanged values are ratcheted; for CEL
/// rules they go to `warn`. An object past the size limits, which [`validate`](super::validate) rejects, is not
/// checked.
pub fn check(
    resource: &Resource,
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
    warn: &mut dyn FnMut(String),
) -> Vec<FieldError> {
    let mut errs = ErrorList::new();
    let Some(schema) = resource.schema.source.as_deref() else { return errs };
    if !limits::check_sizes(resource, new, old).is_empty() {
        // `validate` reports that, and the object may lack defaults.
        return errs;
    }
    let (object, mut steps) = (FieldCursor::root(new), value::MAX_STEPS);
    match old {
        Some(old) => metadata::validate_generic_update(&object, old, &mut errs),
        None => metadata::validate_generic(&object, dns_subdomain, &mut errs),
    }
    let is_status = subresource == "status";
    if !is_status {
        if old.is_some() {
            value::validate_type_meta(schema, &object, &mut steps, &mut errs);
        }
        value::validate(schema, new, old, &"", &mut steps, &mut errs);
    } else if let Some(status) = new.get("status") {
        let old = old.and_then(|old| old.get("status"));
        value::validate(&schema["properties"]["status"], status, old, &"status", &mut steps, &mut errs);
    }
    if let Some(paths) = &resource.schema.scale {
        add_all(&mut errs, scale::validate(paths, new, is_status));
    }
    if !is_status {
        embedded::validate(&object, schema, &mut errs);
    }
    if old.is_none_or(|old| list_types::validate(schema, old).is_empty()) {
        add_all(&mut errs, list_types::validate(schema, new));
    }
    let blocks = |error: &FieldError| {
        matches!(
            error.cause,
            Cause::NotSupported | Cause::Required | Cause::TooLong | Cause::TooMany | Cause::TypeInvalid
        )
    };
    if errs.iter().any(blocks) && resource.schema.rules.any(schema) {
        let msg = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
        add(&mut errs, || FieldError::new(Cause::Invalid, "<nil>", Some(&Value::Null), msg));
    } else {
        resource.schema.rules.check(schema, new, old, &mut errs, warn);
    }
    errs
}

/// Warns about new finalizers that are invalid or not domain-qualified.
pub(crate) fn finalizer_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let names = |object: &Value| -> BTreeSet<String> {
        let names = object["metadata"]["finalizers"].items().iter();
        names.filter_map(|name| name.as_str().map(str::to_owned)).collect()
    };
    let mut warnings = Vec::new();
    for name in names(new).difference(&old.map(names).unwrap_or_default()) {
        let mut warn =
            |msg: &str| warnings::add(&mut warnings, || format!("metadata.finalizers: {name:?}: {msg}"));
        qualified_name(name).iter().for_each(|msg| warn(msg));
        if !name.contains('/') && !FINALIZERS.contains(&name.as_str()) {
            let path = if name.contains('.') { " including a path (/)" } else { "" };
            warn(&format!(
                "prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
            ));
        }
    }
    warnings
}
