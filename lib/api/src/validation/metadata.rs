//! Validation of `ObjectMeta`, labels, annotations and label selectors.

use serde_json::Value;

use super::compare::string_set;
use super::field::{ErrorList, FieldCursor, is_full};
use super::formats::{self, Format, label_value, long_name, qualified_name};
use crate::json::JsonExt;

pub(super) const MAX_ANNOTATION_BYTES: usize = 256 * 1024;
const MAX_MANAGER_LENGTH: usize = 128;
const MAX_SUBRESOURCE_LENGTH: usize = 256;
/// Finalizers that need no domain.
pub(super) const FINALIZERS: [&str; 3] = ["kubernetes", "orphan", "foregroundDeletion"];

/// Validates an object's metadata, with `names` as the kind's name format (core's `ValidateObjectMeta`).
pub(super) fn validate(object: &FieldCursor, names: Format, errs: &mut ErrorList) {
    let metadata = object.field("metadata");
    validate_meta(&metadata, names, errs);
    validate_kube_finalizers(&metadata, errs);
}

/// Calls [`validate`] for a create and [`validate_update`] for an update.
pub(super) fn validate_write(object: &FieldCursor, old: Option<&Value>, names: Format, errs: &mut ErrorList) {
    match old {
        None => validate(object, names, errs),
        Some(old) => validate_update(object, old, errs),
    }
}

/// Like [`validate`], for kinds with declarative validation, which does not check `generateName`.
pub(super) fn validate_declarative(object: &FieldCursor, errs: &mut ErrorList) {
    let metadata = object.field("metadata");
    validate_name(&metadata, long_name, errs);
    validate_other_fields(&metadata, errs);
    validate_kube_finalizers(&metadata, errs);
}

/// Like [`validate`], without the rule for unqualified finalizers (apimachinery's `ValidateObjectMeta`).
pub(super) fn validate_generic(
    object: &FieldCursor,
    names: impl Fn(&str) -> Vec<String>,
    errs: &mut ErrorList,
) {
    validate_meta(&object.field("metadata"), names, errs);
}

/// Validates an `ObjectMeta` value with the name format `names`.
pub(super) fn validate_meta(
    metadata: &FieldCursor,
    names: impl Fn(&str) -> Vec<String>,
    errs: &mut ErrorList,
) {
    validate_generate_name(metadata, &names, errs);
    validate_name(metadata, names, errs);
    validate_other_fields(metadata, errs);
}

/// Validates the metadata of an embedded object, which need not have a name.
pub(super) fn validate_embedded(metadata: &FieldCursor, errs: &mut ErrorList) {
    validate_generate_name(metadata, formats::path_segment, errs);
    if !metadata.field("name").is_empty() {
        validate_name(metadata, formats::path_segment, errs);
    }
    validate_other_fields(metadata, errs);
}

fn validate_generate_name(metadata: &FieldCursor, names: impl Fn(&str) -> Vec<String>, errs: &mut ErrorList) {
    let prefix = metadata.field("generateName");
    if !prefix.is_empty() {
        names(&formats::mask_trailing_dash(prefix.str())).iter().for_each(|msg| prefix.invalid(errs, msg));
    }
}

fn validate_name(metadata: &FieldCursor, names: impl Fn(&str) -> Vec<String>, errs: &mut ErrorList) {
    let name = metadata.field("name");
    if name.is_empty() {
        name.required(errs, "name or generateName is required");
    } else {
        names(name.str()).iter().for_each(|msg| name.invalid(errs, msg));
    }
}

fn validate_other_fields(metadata: &FieldCursor, errs: &mut ErrorList) {
    let namespace = metadata.field("namespace");
    if !namespace.is_empty() {
        namespace.may_be(formats::dns_label, errs);
    }
    metadata.field("generation").not_negative(errs);
    validate_common(metadata, errs);
    validate_finalizers(&metadata.field("finalizers"), errs);
    validate_managed_fields(&metadata.field("managedFields"), errs);
}

/// Validates an update of the metadata (apimachinery's `ValidateObjectMetaUpdate`).
pub(super) fn validate_generic_update(object: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let metadata = object.field("metadata");
    validate_changes(&metadata, &old["metadata"], errs);
    validate_common(&metadata, errs);
    validate_managed_fields(&metadata.field("managedFields"), errs);
}

/// Validates an update's metadata before the kind's own rules (upstream's `validateCommonFields`).
pub(super) fn validate_before_update(object: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let metadata = object.field("metadata");
    validate_meta(&metadata, formats::path_segment, errs);
    // The other rules of an update only report the same errors a second time.
    if errs.is_empty() {
        validate_changes(&metadata, &old["metadata"], errs);
    } else {
        validate_generic_update(object, old, errs);
    }
}

fn validate_changes(metadata: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    if !old["deletionTimestamp"].is_null() {
        validate_no_new_finalizers(&metadata.field("finalizers"), &old["finalizers"], errs);
    }
    let version = metadata.field("resourceVersion");
    if version.is_empty() {
        version.with_value(&Value::from("")).invalid(errs, "must be specified for an update");
    }
    let generation = metadata.field("generation");
    if generation.int() < old["generation"].as_i64().unwrap_or_default() {
        generation.invalid(errs, "must not be decremented");
    }
    for name in
        ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"]
    {
        metadata.field(name).immutable(&old[name], errs);
    }
}

/// Like [`validate_generic_update`], with the rule for unqualified finalizers.
pub(super) fn validate_update(object: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    validate_generic_update(object, old, errs);
    validate_kube_finalizers(&object.field("metadata"), errs);
}

fn validate_common(metadata: &FieldCursor, errs: &mut ErrorList) {
    validate_labels(&metadata.field("labels"), errs);
    validate_annotations(&metadata.field("annotations"), errs);
    validate_owners(&metadata.field("ownerReferences"), errs);
}

/// Validates labels. Errors name the map, not the entry.
pub(super) fn validate_labels(labels: &FieldCursor, errs: &mut ErrorList) {
    for (key, value) in labels.entries() {
        for msg in qualified_name(key) {
            labels.with_value(&Value::from(key)).invalid(errs, &msg);
        }
        labels.with_value(value.value).may_be(label_value, errs);
    }
}

pub(super) fn validate_label_key(key: &FieldCursor, errs: &mut ErrorList) {
    for msg in qualified_name(key.str()) {
        key.or_empty().invalid(errs, &msg);
    }
}

pub(super) fn validate_annotations(annotations: &FieldCursor, errs: &mut ErrorList) {
    let mut size = 0;
    for (key, value) in annotations.entries() {
        for msg in qualified_name(&key.to_lowercase()) {
            annotations.with_value(&Value::from(key)).invalid(errs, &msg);
        }
        size += key.len() + value.len();
    }
    if size > MAX_ANNOTATION_BYTES {
        annotations.too_long(errs, MAX_ANNOTATION_BYTES);
    }
}

fn validate_owners(owners: &FieldCursor, errs: &mut ErrorList) {
    let mut controller: Option<&Value> = None;
    for owner in owners.value.items() {
        if is_full(errs) {
            break;
        }
        // The path omits the index, as upstream's does.
        let owner = owners.with_value(owner);
        let api_version = owner.field("apiVersion");
        let version = api_version.str().split_once('/').map_or(api_version.str(), |(_, version)| version);
        if version.is_empty() || version.contains('/') {
            api_version.invalid(errs, "version must not be empty");
        }
        for name in ["kind", "name", "uid"] {
            let field = owner.field(name);
            if field.is_empty() {
                field.invalid(errs, "must not be empty");
            }
        }
        if api_version.str() == "v1" && owner.field("kind").str() == "Event" {
            owner.invalid(errs, "/v1, Kind=Event is disallowed from being an owner");
        }
        if owner.field("controller").is_true() {
            let Some(first) = controller else {
                controller = Some(owner.value);
                continue;
            };
            let [controller, name] =
                [first, owner.value].map(|owner| format!("{}/{}", owner["kind"].str(), owner["name"].str()));
            let msg = format!(
                "Only one reference can have Controller set to true. Found \"true\" in references for {controller} and {name}"
            );
            owners.invalid(errs, &msg);
        }
    }
}

fn validate_finalizers(finalizers: &FieldCursor, errs: &mut ErrorList) {
    for name in finalizers.value.items() {
        finalizers.with_value(name).may_be(qualified_name, errs);
    }
    let has = |name: &str| finalizers.strs().any(|it| it == name);
    if has("orphan") && has("foregroundDeletion") {
        finalizers.invalid(errs, "finalizer orphan and foregroundDeletion cannot be both set");
    }
}

/// A finalizer without a domain must be one of [`FINALIZERS`].
pub(super) fn validate_kube_finalizers(metadata: &FieldCursor, errs: &mut ErrorList) {
    for name in metadata.field("finalizers").items() {
        validate_kube_finalizer(&name, errs);
    }
}

pub(super) fn validate_kube_finalizer(name: &FieldCursor, errs: &mut ErrorList) {
    if !name.str().contains('/') && !FINALIZERS.contains(&name.str()) {
        name.invalid(errs, "name is neither a standard finalizer name nor is it fully qualified");
    }
}

fn validate_no_new_finalizers(finalizers: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let old = string_set(old);
    let mut new: Vec<_> = finalizers.strs().filter(|name| !old.contains(name)).collect();
    new.sort_unstable();
    if !new.is_empty() {
        let new: Vec<_> = new.iter().map(|name| format!("{name:?}")).collect();
        let msg =
            "no new finalizers can be added if the object is being deleted, found new finalizers []string";
        finalizers.forbidden(errs, &format!("{msg}{{{}}}", new.join(", ")));
    }
}

fn validate_managed_fields(entries: &FieldCursor, errs: &mut ErrorList) {
    for entry in entries.items() {
        let operation = entry.field("operation");
        if !matches!(operation.str(), "Apply" | "Update") {
            operation.or_empty().invalid(errs, "must be `Apply` or `Update`");
        }
        let kind = entry.field("fieldsType");
        if !matches!(kind.str(), "" | "FieldsV1") {
            kind.invalid(errs, "must be `FieldsV1`");
        }
        validate_field_manager(&entry.field("manager"), errs);
        entry.field("subresource").max_length(MAX_SUBRESOURCE_LENGTH, errs);
    }
}

fn validate_field_manager(manager: &FieldCursor, errs: &mut ErrorList) {
    manager.max_length(MAX_MANAGER_LENGTH, errs);
    for (index, character) in manager.str().char_indices().filter(|(_, character)| character.is_control()) {
        let msg = format!("invalid character U+{:04X} (at position {index})", u32::from(character));
        manager.invalid(errs, &msg);
    }
}

/// Validates a `LabelSelector`.
pub(super) fn validate_selector(selector: &FieldCursor, errs: &mut ErrorList) {
    validate_labels(&selector.field("matchLabels"), errs);
    for expression in selector.field("matchExpressions").items() {
        let (operator, values) = (expression.field("operator"), expression.field("values"));
        if !validate_operands(&expression, errs) {
            operator.or_empty().invalid(errs, "not a valid selector operator");
        }
        validate_label_key(&expression.field("key"), errs);
        values.items().for_each(|value| value.may_be(label_value, errs));
    }
}

/// Checks that a selector requirement has values if its operator needs them, and none otherwise. Returns false for an
/// operator other than the four of label selectors.
pub(super) fn validate_operands(requirement: &FieldCursor, errs: &mut ErrorList) -> bool {
    let values = requirement.field("values");
    match requirement.field("operator").str() {
        "In" | "NotIn" if values.is_empty() => {
            values.required(errs, "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            values.forbidden(errs, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        _ => return false,
    }
    true
}
