//! Validation of object references and domain-prefixed paths.

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_subdomain, path_segment};

const URL_PATH: &str = "[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+";

/// Validates a reference's kind, name and optional API group.
pub(super) fn validate_object_reference(reference: &FieldCursor, errs: &mut ErrorList) {
    reference.field("apiGroup").may_be(dns_subdomain, errs);
    reference.field("kind").must_be(path_segment, errs);
    reference.field("name").must_be(path_segment, errs);
}

/// Validates a domain-prefixed path, as `acme.io/foo`.
pub(super) fn validate_domain_path(cursor: &FieldCursor, errs: &mut ErrorList) {
    let Some((host, path)) =
        cursor.str().split_once('/').filter(|(host, path)| !host.is_empty() && !path.is_empty())
    else {
        match cursor.str() {
            "" => cursor.required(errs, ""),
            _ => cursor.invalid(errs, "must be a domain-prefixed path (such as \"acme.io/foo\")"),
        }
        return;
    };
    cursor.with_value(&host.into()).may_be(dns_subdomain, errs);
    let is_plain = |ch: char| ch.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(ch);
    if !path.chars().all(is_plain) {
        let msg = format!("Invalid path (regex used for validation is '{URL_PATH}')");
        cursor.with_value(&path.into()).invalid(errs, &msg);
    }
}
