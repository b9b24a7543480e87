//! Validation of PersistentVolumes and PersistentVolumeClaims.

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain, qualified_name};
use super::metadata::{self, validate_selector};
use super::{resources, scheduling, volumes};
use crate::json::JsonExt;

const ACCESS_MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
const RESIZE_STATUSES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];
const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];

pub(crate) fn validate_claim(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let claim = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_update(&claim, old, errs);
    }
    if subresource == "status" {
        validate_claim_status(&claim.field("status"), errs);
        return;
    }
    metadata::validate(&claim, dns_subdomain, errs);
    // Ratcheting: `apiGroup` was once not validated, so a claim that has one may keep any.
    let any_group = |old: &Value| {
        ["dataSource", "dataSourceRef"].iter().any(|source| !old["spec"][source]["apiGroup"].is_null())
    };
    check_spec(&claim.field("spec"), old.is_some_and(any_group), errs);
    if let Some(old) = old {
        validate_claim_update(&claim, old, errs);
    }
}

fn validate_claim_status(status: &FieldCursor, errs: &mut ErrorList) {
    for (_, amount) in status.field("capacity").entries() {
        validate_non_negative(&amount, errs);
    }
    let resource = |cursor: &FieldCursor, name: &str, errs: &mut ErrorList| {
        let (name, before) = (Value::from(name), errs.len());
        let cursor = cursor.with_value(&name);
        cursor.may_be(qualified_name, errs);
        if errs.len() == before && resources::is_native(cursor.str()) && cursor.str() != "storage" {
            cursor.not_supported(errs, &["storage"]);
        }
        errs.len() == before
    };
    let phases = status.field("allocatedResourceStatuses");
    for (name, phase) in phases.entries() {
        resource(&phases, name, errs);
        if !RESIZE_STATUSES.contains(&phase.str()) {
            phases.with_value(&name.into()).not_supported(errs, RESIZE_STATUSES);
        }
    }
    let sizes = status.field("allocatedResources");
    for (name, size) in sizes.entries() {
        if resource(&sizes, name, errs) && validate_non_negative(&size, errs) {
            resources::validate_quantity("storage", &size, errs);
        }
    }
}

/// Requires a non-negative quantity, and returns whether it is one.
fn validate_non_negative(amount: &FieldCursor, errs: &mut ErrorList) -> bool {
    let value = resources::amount(amount).value();
    if value < 0 {
        amount.with_value(&value.into()).invalid(errs, "must be a valid resource quantity");
    }
    value >= 0
}

/// Validates the claim template of an ephemeral volume.
pub(super) fn validate_claim_template(template: &FieldCursor, errs: &mut ErrorList) {
    volumes::validate_template_metadata(&template.field("metadata"), errs);
    validate_claim_spec(&template.field("spec"), errs);
}

/// Validates a `PersistentVolumeClaimSpec`.
pub(super) fn validate_claim_spec(spec: &FieldCursor, errs: &mut ErrorList) {
    check_spec(spec, false, errs);
}

fn check_spec(spec: &FieldCursor, any_group: bool, errs: &mut ErrorList) {
    let modes = spec.field("accessModes");
    modes.required_if_empty(errs, "at least 1 access mode is required");
    validate_selector(&spec.field("selector"), errs);
    validate_access_modes(&modes, errs);
    let requirements = spec.field("resources");
    let size = requirements.key("storage").with_value(spec.field("resources.requests.storage").value);
    if size.must_be_set(errs) {
        resources::validate_positive(&size, errs);
    }
    validate_class_name(&spec.field("storageClassName"), errs);
    spec.field("volumeMode").may_be_one_of(VOLUME_MODES, errs);
    let (source, reference) = (spec.field("dataSource"), spec.field("dataSourceRef"));
    for source in [&source, &reference].into_iter().filter(|source| source.is_set()) {
        validate_data_source(source, any_group, errs);
    }
    if !reference.field("namespace").is_empty() && source.is_set() {
        spec.invalid_as(errs, "{}", "may not be specified when dataSourceRef.namespace is specified");
    } else if source.is_set() && reference.is_set() {
        let differs =
            ["apiGroup", "kind", "name"].iter().any(|field| source.value[*field] != reference.value[*field]);
        if differs {
            spec.invalid_as(errs, "{}", "must match dataSourceRef");
        }
    }
    validate_class_name(&spec.field("volumeAttributesClassName"), errs);
}

fn validate_class_name(name: &FieldCursor, errs: &mut ErrorList) {
    name.may_be_empty_or(dns_subdomain, errs);
}

fn validate_access_modes(modes: &FieldCursor, errs: &mut ErrorList) {
    for mode in modes.value.items() {
        modes.with_value(mode).may_be_one_of(ACCESS_MODES, errs);
    }
    let alone = |mode: &str| mode == "ReadWriteOncePod";
    if modes.strs().any(alone) && modes.strs().any(|mode| !alone(mode) && ACCESS_MODES.contains(&mode)) {
        modes.forbidden(errs, "may not use ReadWriteOncePod with other access modes");
    }
}

fn validate_data_source(source: &FieldCursor, any_group: bool, errs: &mut ErrorList) {
    source.field("name").must_be_set(errs);
    source.field("kind").must_be_set(errs);
    let (group, kind) = (source.field("apiGroup"), source.field("kind"));
    if !group.is_empty() {
        if !any_group {
            group.may_be(dns_subdomain, errs);
        }
    } else if kind.str() != "PersistentVolumeClaim" {
        let msg = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        source.with_value(&kind.str().into()).invalid(errs, msg);
    }
    source.field("namespace").may_be_empty_or(dns_label, errs);
}

/// Validates an update: a bound claim may grow and change its attributes class, and the rest is immutable.
fn validate_claim_update(claim: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let is_bound = claim.field("status.phase").str() == "Bound";
    let (mut rest, mut before) = (claim.value["spec"].clone(), old["spec"].clone());
    if before["volumeName"].str().is_empty() {
        before["volumeName"] = rest["volumeName"].clone();
    }
    if before["storageClassName"].is_null() {
        before["storageClassName"] = rest["storageClassName"].clone();
    }
    if is_bound {
        rest["resources"]["requests"]["storage"] = before["resources"]["requests"]["storage"].clone();
        rest["volumeAttributesClassName"] = before["volumeAttributesClassName"].clone();
    }
    let difference = claim.field("spec").with_value(&rest).diff(&before);
    if !difference.is_empty() {
        let msg = "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        claim.field("spec").forbidden(errs, &format!("{msg}\n{difference}"));
    }
    let new_size = claim.field("spec.resources.requests.storage");
    let old = FieldCursor::root(old);
    let amount = |cursor: &FieldCursor| resources::amount(cursor);
    let is_smaller = amount(&new_size) < amount(&old.field("spec.resources.requests.storage"));
    if is_smaller && amount(&new_size) <= amount(&old.field("status.capacity.storage")) {
        new_size.forbidden(errs, "field can not be less than status.capacity");
    }
    claim.field_as("spec.volumeMode", "volumeMode").immutable(old.field("spec.volumeMode").value, errs);
    let class = claim.field("spec.volumeAttributesClassName");
    if class.is_empty()
        && old.field("status.currentVolumeAttributesClassName").is_set()
        && old.field("spec.volumeAttributesClassName").is_set()
    {
        let to = if class.is_set() { "empty string" } else { "nil" };
        let msg =
            format!("update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil");
        class.forbidden(errs, &msg);
    }
}

pub(crate) fn validate_volume(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let volume = FieldCursor::root(new);
    if let (Some(old), "status") = (old, subresource) {
        metadata::validate_update(&volume, old, errs);
        return;
    }
    // Upstream validates an update twice, and so repeats its errors.
    for _ in 0..if old.is_some() { 2 } else { 1 } {
        metadata::validate(&volume, dns_subdomain, errs);
        validate_volume_spec(&volume.field("spec"), false, errs);
    }
    let Some(old) = old else { return };
    let source = |object: &Value| {
        let mut source = object["spec"].clone();
        if let Some(fields) = source.as_object_mut() {
            fields.retain(|name, _| volumes::PERSISTENT.iter().any(|(field, ..)| field == name));
        }
        source
    };
    let (mut now, before) = (source(new), source(old));
    if !before["csi"].is_null()
        && before["csi"]["controllerExpandSecretRef"].is_null()
        && !now["csi"].is_null()
    {
        now["csi"]["controllerExpandSecretRef"] = Value::Null;
    }
    let difference = volume.field("spec").with_value(&now).diff(&before);
    if !difference.is_empty() {
        let msg = format!("spec.persistentvolumesource is immutable after creation\n{difference}");
        volume.field("spec.persistentvolumesource").forbidden(errs, &msg);
    }
    volume.field_as("spec.volumeMode", "volumeMode").immutable(&old["spec"]["volumeMode"], errs);
    let affinity = volume.field_as("spec.nodeAffinity", "nodeAffinity");
    let before = &old["spec"]["nodeAffinity"];
    if !before.is_null() && !affinity.is_same_as(before) {
        affinity.invalid(errs, "field is immutable, except for updating from beta label to GA");
    }
    let class = volume.field("spec.volumeAttributesClassName");
    if !old["spec"]["volumeAttributesClassName"].is_null() && !class.is_set() {
        class.forbidden(errs, "update from non-nil value to nil is forbidden");
    }
}

/// Validates a `PersistentVolumeSpec`; `inline` is for a VolumeAttachment's `inlineVolumeSpec`.
pub(super) fn validate_volume_spec(spec: &FieldCursor, inline: bool, errs: &mut ErrorList) {
    const INLINE: &str = "may not be specified in the context of inline volumes";
    let [modes, capacity, affinity] =
        ["accessModes", "capacity", "nodeAffinity"].map(|name| spec.field(name));
    let [reclaim, mode, class] =
        ["persistentVolumeReclaimPolicy", "volumeMode", "storageClassName"].map(|name| spec.field(name));
    let reject = |fields: &[&FieldCursor], errs: &mut ErrorList| {
        fields
            .iter()
            .filter(|cursor| inline && cursor.is_set())
            .for_each(|cursor| cursor.forbidden(errs, INLINE));
    };
    reject(&[&spec.field("claimRef")], errs);
    if inline && !capacity.is_empty() {
        capacity.forbidden(errs, INLINE);
    }
    if inline && !spec.field("csi").is_set() {
        spec.field("csi").required(errs, "has to be specified in the context of inline volumes");
    }
    modes.must_be_set(errs);
    validate_access_modes(&modes, errs);
    if !inline {
        capacity.must_be_set(errs);
        if capacity.len() != 1 || !capacity.key("storage").is_set() {
            capacity.not_supported(errs, &["storage"]);
        }
        for (_, amount) in capacity.entries() {
            validate_non_negative(&amount, errs);
            resources::validate_positive(&amount, errs);
        }
        reclaim.may_be_one_of(&["Delete", "Recycle", "Retain"], errs);
        validate_node_affinity(&affinity, errs);
    } else if !matches!(reclaim.str(), "" | "Retain") {
        reclaim.forbidden(errs, "may only be Retain in the context of inline volumes");
    }
    reject(&[&affinity], errs);
    // Upstream does not count `flexVolume` among the mutually exclusive sources.
    volumes::validate_source(spec, volumes::PERSISTENT, "flexVolume", errs);
    if spec.field("hostPath").is_set()
        && is_root(spec.field("hostPath.path").str())
        && reclaim.str() == "Recycle"
    {
        reclaim.forbidden(errs, "may not be 'recycle' for a hostPath mount of '/'");
    }
    reject(&[&class], errs);
    if !inline {
        validate_class_name(&class, errs);
        mode.may_be_one_of(VOLUME_MODES, errs);
    } else if !matches!(mode.str(), "" | "Filesystem") {
        mode.forbidden(
            errs,
            "may not specify volumeMode other than Filesystem in the context of inline volumes",
        );
    }
    let attributes = spec.field("volumeAttributesClassName");
    if attributes.is_set() && !inline {
        attributes.required_if_empty(errs, "an empty string is disallowed");
        validate_class_name(&attributes, errs);
        spec.field("csi").required_if_unset(errs, "has to be specified when using volumeAttributesClassName");
    }
}

fn validate_node_affinity(affinity: &FieldCursor, errs: &mut ErrorList) {
    let required = affinity.field("required");
    if required.is_set() {
        scheduling::validate_node_selector(&required, errs);
    } else if affinity.is_set() {
        required.required(errs, "must specify required node constraints");
    }
}

/// Whether a path resolves to `/`.
fn is_root(path: &str) -> bool {
    let mut depth = 0_usize;
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        depth = if part == ".." { depth.saturating_sub(1) } else { depth + 1 };
    }
    path.starts_with('/') && depth == 0
}
