//! Validation of Events. The core and `events.k8s.io` versions are one object with different field names.

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_subdomain, qualified_name};
use super::metadata;

const MAX_TEXT_LENGTH: usize = 128;
const MAX_NOTE_LENGTH: usize = 1024;

pub(crate) fn validate_core_event(_: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let event = FieldCursor::root(new);
    validate_common(
        &event,
        &event.field("involvedObject.namespace"),
        &event.field("reportingComponent"),
        &event.field("message"),
        errs,
    );
}

pub(crate) fn validate_event(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let event = FieldCursor::root(new);
    let namespace = event.field_as("regarding.namespace", "involvedObject.namespace");
    let note = event.field_as("note", "message");
    validate_common(&event, &namespace, &event.field("reportingController"), &note, errs);
    if let Some(old) = old {
        metadata::validate_update(&event, old, errs);
        if new["series"] != old["series"] {
            validate_series(&event, errs);
        }
        validate_update(&event, old, errs);
        return;
    }
    metadata::validate(&event, dns_subdomain, errs);
    validate_series(&event, errs);
    event.field("eventTime").required_if_unset(errs, "");
    let kind = event.field("type");
    if !matches!(kind.str(), "Normal" | "Warning") {
        kind.with_value(&"".into()).invalid(errs, &format!("has invalid value: {}", kind.str()));
    }
    for (field, name) in
        [("deprecatedFirstTimestamp", "firstTimestamp"), ("deprecatedLastTimestamp", "lastTimestamp")]
    {
        if event.field(field).is_set() {
            event.field_as(field, name).with_value(&"".into()).invalid(errs, "needs to be unset");
        }
    }
    if event.field("deprecatedCount").int() != 0 {
        event.field_as("deprecatedCount", "count").with_value(&"".into()).invalid(errs, "needs to be unset");
    }
    if !event.field("deprecatedSource").is_empty() {
        event
            .field_as("deprecatedSource", "source")
            .with_value(&"".into())
            .invalid(errs, "needs to be unset");
    }
}

fn validate_update(event: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    const FIELDS: &[(&str, &str)] = &[
        ("regarding", "involvedObject"),
        ("reason", "reason"),
        ("note", "message"),
        ("deprecatedSource", "source"),
        ("deprecatedFirstTimestamp", "firstTimestamp"),
        ("deprecatedLastTimestamp", "lastTimestamp"),
        ("deprecatedCount", "count"),
        ("reason", "reason"),
        ("type", "type"),
        ("eventTime", "eventTime"),
        ("action", "action"),
        ("related", "related"),
        ("reportingController", "reportingController"),
        ("reportingInstance", "reportingInstance"),
    ];
    for (field, name) in FIELDS {
        event.field_as(field, name).immutable(&old[*field], errs);
    }
}

fn validate_series(event: &FieldCursor, errs: &mut ErrorList) {
    let series = event.field("series");
    if series.is_set() {
        if series.field("count").int() < 2 {
            series.field("count").with_value(&"".into()).invalid(errs, "should be at least 2");
        }
        series.field("lastObservedTime").required_if_unset(errs, "");
    }
}

fn validate_common(
    event: &FieldCursor,
    object_namespace: &FieldCursor,
    reporter: &FieldCursor,
    note: &FieldCursor,
    errs: &mut ErrorList,
) {
    let namespace = event.field("metadata.namespace");
    let text = Value::from(object_namespace.str());
    let mismatch = |errs: &mut ErrorList| {
        object_namespace.with_value(&text).invalid(errs, "does not match event.namespace")
    };
    let is_new = event.field("eventTime").is_set();
    let matches = match (object_namespace.str(), is_new) {
        ("", false) => matches!(namespace.str(), "" | "default"),
        ("", true) => matches!(namespace.str(), "default" | "kube-system"),
        (object_namespace, false) => object_namespace == namespace.str(),
        (_, true) => true,
    };
    if !matches {
        mismatch(errs);
    }
    if is_new {
        reporter.must_be_set(errs);
        reporter.or_empty().may_be(qualified_name, errs);
        let limits = [
            ("reportingInstance", MAX_TEXT_LENGTH),
            ("action", MAX_TEXT_LENGTH),
            ("reason", MAX_TEXT_LENGTH),
        ];
        for (field, max) in limits.map(|(field, max)| (event.field(field), max)) {
            field.must_be_set(errs);
            if field.len() > max {
                field.with_value(&"".into()).invalid(errs, &format!("can have at most {max} characters"));
            }
        }
        if note.len() > MAX_NOTE_LENGTH {
            note.with_value(&"".into())
                .invalid(errs, &format!("can have at most {MAX_NOTE_LENGTH} characters"));
        }
    }
    event.field_as("metadata.namespace", "namespace").may_be(dns_subdomain, errs);
}
