//! Validation of AppArmor and seccomp profiles, in fields and in the deprecated annotations.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor, is_full};
use super::pods::container_lists;
use super::volumes::validate_descending_path;
use crate::app_armor::PREFIX as APP_ARMOR;
use crate::formats::quoted;

const KINDS: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];
const LOCALHOST_PREFIX: &str = "localhost/";
pub(super) const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub(super) const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

pub(super) fn validate_seccomp(profile: &FieldCursor, errs: &mut ErrorList) {
    if !profile.is_set() {
        return;
    }
    let (kind, path) = (profile.field("type"), profile.field("localhostProfile"));
    if kind.is_empty() {
        kind.required(errs, "type is required when seccompProfile is set");
    } else {
        kind.may_be_one_of(KINDS, errs);
    }
    match (kind.str() == "Localhost", path.is_set()) {
        (true, false) => path.required(errs, "must be set when seccomp type is Localhost"),
        (true, true) => validate_descending_path(&path, errs),
        (false, true) => {
            profile
                .as_field("localhostProfile")
                .invalid(errs, "can only be set when seccomp type is Localhost");
        }
        (false, false) => {}
    }
}

pub(super) fn validate_app_armor(profile: &FieldCursor, errs: &mut ErrorList) {
    const MAX_PROFILE_LENGTH: usize = 4095;
    if !profile.is_set() {
        return;
    }
    let (kind, name) = (profile.field("type"), profile.field("localhostProfile"));
    match kind.str() {
        "Localhost" => {
            if name.str().trim() != name.str() {
                name.invalid(errs, "must not be padded with whitespace");
            } else if name.is_empty() {
                name.required(errs, "must be set when AppArmor type is Localhost");
            }
            name.max_length(MAX_PROFILE_LENGTH, errs);
        }
        "RuntimeDefault" | "Unconfined" => {
            if name.is_set() {
                name.invalid(errs, "can only be set when AppArmor type is Localhost");
            }
        }
        "" => kind.required(errs, "type is required when appArmorProfile is set"),
        _ => kind.not_supported(errs, KINDS),
    }
}

/// Validates the values of the seccomp and AppArmor annotations.
pub(super) fn validate_annotations(annotations: &FieldCursor, spec: &FieldCursor, errs: &mut ErrorList) {
    for (name, value) in annotations.entries() {
        if name == SECCOMP_POD || name.starts_with(SECCOMP_CONTAINER) {
            let cursor = annotations.member(name).with_value(value.value);
            match (cursor.str(), cursor.str().strip_prefix(LOCALHOST_PREFIX)) {
                ("runtime/default" | "docker/default" | "unconfined", _) => {}
                (_, Some(path)) => validate_descending_path(&cursor.with_value(&path.into()), errs),
                _ => cursor.invalid(errs, "must be a valid seccomp profile"),
            }
        }
    }
    let names: LazyCell<BTreeSet<_>, _> = LazyCell::new(|| {
        container_lists(spec).iter().flat_map(FieldCursor::items).map(|it| it.field("name").str()).collect()
    });
    for (name, value) in annotations.entries() {
        let Some(container) = name.strip_prefix(APP_ARMOR) else { continue };
        if !names.contains(container) {
            value.with_value(&container.into()).invalid(errs, "container not found");
        }
        let text = value.str();
        if !matches!(text, "" | "runtime/default" | "unconfined") && !text.starts_with(LOCALHOST_PREFIX) {
            value.invalid(errs, &format!("invalid AppArmor profile name: {}", quoted(text)));
        }
    }
}

/// Annotations and fields must not contradict each other.
pub(super) fn validate_agreement(object: &FieldCursor, spec: &FieldCursor, errs: &mut ErrorList) {
    let annotations = &object.value["metadata"]["annotations"];
    if annotations.is_null() || is_full(errs) {
        return;
    }
    let context = spec.field("securityContext");
    validate_agrees(
        "seccomp",
        &annotations[SECCOMP_POD],
        context.value,
        &context.field("seccompProfile"),
        errs,
    );
    let lists = container_lists(spec);
    let containers = || lists.iter().flat_map(FieldCursor::items);
    for container in containers() {
        let context = container.field("securityContext");
        let annotation = &annotations[format!("{SECCOMP_CONTAINER}{}", container.field("name").str())];
        validate_agrees("seccomp", annotation, context.value, &context.field("seccompProfile"), errs);
    }
    if spec.field("os.name").str() == "windows" {
        return;
    }
    for container in containers() {
        let container_context = container.field("securityContext");
        let annotation = &annotations[format!("{APP_ARMOR}{}", container.field("name").str())];
        let source =
            if container_context.field("appArmorProfile").is_set() { container_context } else { context };
        validate_agrees(
            "apparmor",
            annotation,
            source.value,
            &container_context.field("appArmorProfile"),
            errs,
        );
    }
}

/// Compares one annotation with the profile in `context`, and reports a conflict at `cursor`.
fn validate_agrees(
    what: &str,
    annotation: &Value,
    context: &Value,
    cursor: &FieldCursor,
    errs: &mut ErrorList,
) {
    let is_seccomp = what == "seccomp";
    let profile = &context[if is_seccomp { "seccompProfile" } else { "appArmorProfile" }];
    let (Some(annotation), false) = (annotation.as_str(), profile.is_null()) else { return };
    let agrees = match profile["type"].as_str() {
        Some("Unconfined") => annotation == "unconfined",
        Some("RuntimeDefault") => {
            annotation == "runtime/default" || is_seccomp && annotation == "docker/default"
        }
        Some("Localhost") => annotation.starts_with(LOCALHOST_PREFIX),
        _ => return,
    };
    if !agrees {
        cursor.field("type").forbidden(errs, &format!("{what} type in annotation and field must match"));
    } else if annotation
        .strip_prefix(LOCALHOST_PREFIX)
        .is_some_and(|path| profile["localhostProfile"] != path)
    {
        cursor
            .field("localhostProfile")
            .forbidden(errs, &format!("{what} profile in annotation and field must match"));
    }
}
