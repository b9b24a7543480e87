//! Validation of StorageVersionMigrations (KEP-4192).

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{Format, dns_1035_label, dns_subdomain};
use super::{conditions, metadata};
use crate::json::JsonExt;

pub(crate) fn validate_migration(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let Some(old) = old.filter(|_| subresource == "status") {
        metadata::validate_update(&object, old, errs);
        validate_status(&object.field("status"), &old["status"], errs);
        return;
    }

    metadata::validate(&object, dns_subdomain, errs);
    let resource = object.field("spec.resource.resource");
    resource.required_if_empty(errs, "resource is required to be set");
    validate_name(&resource, dns_1035_label, errs);
    validate_name(&object.field("spec.resource.group"), dns_subdomain, errs);

    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        object.field("spec").immutable(&old["spec"], errs);
    }
}

/// Reports all that is wrong with a non-empty name in one error.
fn validate_name(name: &FieldCursor, format: Format, errs: &mut ErrorList) {
    let msgs = format(name.str());
    if !name.is_empty() && !msgs.is_empty() {
        name.invalid(errs, &msgs.join(","));
    }
}

fn validate_status(status: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let version = status.field("resourceVersion");
    let conditions = status.field("conditions");
    if version.str().starts_with('0') || !version.str().bytes().all(|byte| byte.is_ascii_digit()) {
        version.invalid(errs, &format!("resource version is not well formed: {}", version.str()));
    }
    conditions::validate(&conditions, errs);
    if !old["resourceVersion"].is_null() {
        version.immutable(&old["resourceVersion"], errs);
    }

    if is_true(status.value, "Succeeded") && is_true(status.value, "Failed") {
        conditions.invalid(errs, "Both success and failed conditions cannot be true at the same time");
    }
    for (kind, name) in [("Succeeded", "Success"), ("Failed", "Failed")] {
        if is_true(old, kind) && !is_true(status.value, kind) {
            conditions.invalid(errs, &format!("{name} condition cannot be set to false once it is true"));
        }
    }
}

fn is_true(status: &Value, kind: &str) -> bool {
    let found = status["conditions"].items().iter().find(|condition| condition["type"] == kind);
    found.is_some_and(|condition| condition["status"] == "True")
}
