//! Validation of `meta.k8s.io/v1` Conditions.

use std::collections::BTreeSet;

use super::field::{ErrorList, FieldCursor};
use super::formats::regex_error;
use super::metadata::validate_label_key;

const MAX_REASON_LENGTH: usize = 1024;
const MAX_MESSAGE_LENGTH: usize = 32 * 1024;

/// Validates a list of conditions, whose types must be unique.
pub(super) fn validate(conditions: &FieldCursor, errs: &mut ErrorList) {
    let mut types = BTreeSet::new();
    for condition in conditions.items() {
        let [kind, status, reason] = ["type", "status", "reason"].map(|name| condition.field(name));
        kind.must_be_unique(&mut types, errs);
        validate_label_key(&kind, errs);
        status.must_be_supported(&["False", "True", "Unknown"], errs);
        if condition.field("observedGeneration").int() < 0 {
            condition.field("observedGeneration").invalid(errs, "must be greater than or equal to zero");
        }
        condition.field("lastTransitionTime").must_be_set(errs);
        reason.must_be(self::reason_format, errs);
        reason.max_length(MAX_REASON_LENGTH, errs);
        condition.field("message").max_length(MAX_MESSAGE_LENGTH, errs);
    }
}

fn reason_format(text: &str) -> Vec<String> {
    let is_word = |ch: char| ch.is_ascii_alphanumeric() || ch == '_';
    let is_valid = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.ends_with(is_word)
        && text.chars().all(|ch| is_word(ch) || matches!(ch, ',' | ':'));
    if is_valid {
        return Vec::new();
    }
    let what = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'";
    let examples = ["my_name", "MY_NAME", "MyName", "ReasonA,ReasonB", "ReasonA:ReasonB"];
    vec![regex_error(what, "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?", &examples)]
}
