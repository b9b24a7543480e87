//! Validation of CSIDrivers, CSINodes, CSIStorageCapacities and VolumeAttachments.

use std::collections::BTreeSet;

use serde_json::Value;

use super::compare::index_by;
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_subdomain, qualified_name};
use super::metadata::{self, validate_selector};
use super::volumes::validate_driver_name;
use super::{persistent_volumes, resources};

const MAX_NODE_ID_LENGTH: usize = 256;
const MAX_METADATA_BYTES: usize = 256 * 1024;
const MAX_ERROR_LENGTH: usize = 1024;

pub(crate) fn validate_csi_driver(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    let spec = object.field("spec");
    // Upstream's message misspells the field.
    let attach = spec.field_as("attachRequired", "attachedRequired");
    for needed in [&attach, &spec.field("podInfoOnMount"), &spec.field("storageCapacity")] {
        needed.required_if_unset(errs, "");
    }
    spec.field("fsGroupPolicy").may_be_one_of(&["File", "None", "ReadWriteOnceWithFSType"], errs);
    validate_token_requests(&spec.field("tokenRequests"), errs);
    let modes = spec.field("volumeLifecycleModes");
    for mode in modes.items().filter(|mode| !matches!(mode.str(), "Persistent" | "Ephemeral")) {
        modes.with_value(mode.value).not_supported(errs, &["Persistent", "Ephemeral"]);
    }
    spec.field("seLinuxMount").required_if_unset(errs, "");
    let period = spec.field("nodeAllocatableUpdatePeriodSeconds");
    if period.is_set() && period.int() < 10 {
        period.invalid(errs, "must be greater than or equal to 10 seconds");
    }
    let secrets = spec.field("serviceAccountTokenInSecrets");
    if secrets.is_set() && spec.field("tokenRequests").is_empty() {
        secrets.invalid(errs, "serviceAccountTokenInSecrets is set but no tokenRequests are specified");
    }
    if let Some(old) = old {
        attach.immutable(&old["spec"]["attachRequired"], errs);
        modes.immutable(&old["spec"]["volumeLifecycleModes"], errs);
    }
}

fn validate_token_requests(requests: &FieldCursor, errs: &mut ErrorList) {
    let mut audiences = BTreeSet::new();
    for request in requests.items() {
        let (audience, expiration) = (request.field("audience"), request.field("expirationSeconds"));
        if !audiences.insert(audience.str()) {
            audience.or_empty().duplicate(errs);
            continue;
        }
        if expiration.is_set() && expiration.int() < 600 {
            expiration.invalid(errs, "may not specify a duration less than 10 minutes");
        }
        if expiration.int() > 1 << 32 {
            expiration.invalid(errs, "may not specify a duration larger than 2^32 seconds");
        }
    }
}

pub(crate) fn validate_csi_node(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate(&object, dns_subdomain, errs);
    let drivers = object.field("spec.drivers");
    let mut names = BTreeSet::new();
    for driver in drivers.items() {
        let (name, id, count) =
            (driver.field("name"), driver.field("nodeID"), driver.field("allocatable.count"));
        validate_driver_name(&name, errs);
        id.must_be_set(errs);
        if id.len() > MAX_NODE_ID_LENGTH {
            id.invalid(errs, &format!("must be {MAX_NODE_ID_LENGTH} characters or less"));
        }
        count.not_negative(errs);
        name.must_be_unique(&mut names, errs);
        for (key, is_repeat) in driver.field("topologyKeys").items_with_repeats() {
            let cursor = driver.with_value(key.value);
            cursor.must_be_set(errs);
            if is_repeat {
                cursor.duplicate(errs);
            }
            cursor.may_be(qualified_name, errs);
        }
    }
    let without_count = |driver: &Value| {
        let mut driver = driver.clone();
        driver.as_object_mut().map(|fields| fields.remove("allocatable"));
        driver
    };
    let mut before = old.map(|old| index_by(&old["spec"]["drivers"], "name")).unwrap_or_default();
    for driver in drivers.items() {
        if let Some(old) = before.remove(driver.field("name").str()) {
            drivers.with_value(&without_count(driver.value)).immutable(&without_count(old), errs);
        }
    }
}

pub(crate) fn validate_capacity(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate(&object, dns_subdomain, errs);
    validate_selector(&object.field("nodeTopology"), errs);
    let class = object.field("storageClassName");
    class.or_empty().may_be(dns_subdomain, errs);
    if object.field("capacity").is_set() {
        resources::validate_quantity("", &object.field("capacity"), errs);
    }
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        for field in ["nodeTopology", "storageClassName"] {
            object.field(field).immutable(&old[field], errs);
        }
    }
}

pub(crate) fn validate_attachment(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate(&object, dns_subdomain, errs);
    let spec = object.field("spec");
    validate_driver_name(&spec.field("attacher"), errs);
    let source = spec.field("source");
    let (name, inline) = (source.field("persistentVolumeName"), source.field("inlineVolumeSpec"));
    const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (inline.is_set(), name.is_set()) {
        (false, false) => source.required(errs, ONE),
        (true, true) => source.forbidden(errs, ONE),
        (false, true) if name.is_empty() => {
            name.required(errs, "must specify non empty persistentVolumeName")
        }
        (false, true) => {}
        (true, false) => persistent_volumes::validate_volume_spec(&inline, true, errs),
    }
    let node = spec.field("nodeName");
    node.or_empty().may_be(dns_subdomain, errs);
    let status = object.field("status");
    let size =
        |cursor: &FieldCursor| cursor.entries().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    if size(&status.field("attachmentMetadata")) > MAX_METADATA_BYTES {
        status.field("attachmentMetadata").too_long(errs, MAX_METADATA_BYTES);
    }
    for field in ["attachError", "detachError"] {
        let error = status.field(field);
        if error.field("message").len() > MAX_ERROR_LENGTH {
            // 1.36 names the wrong limit.
            let limit =
                if crate::Release::V1_37.is_reached() { MAX_ERROR_LENGTH } else { MAX_METADATA_BYTES };
            error.field("message").too_long(errs, limit);
        }
        error.field("errorCode").within(0, i32::MAX.into(), errs);
    }
    if name.is_set() {
        name.may_be(dns_subdomain, errs);
    }
    if old.is_some_and(|old| !spec.is_same_as(&old["spec"])) {
        spec.invalid(errs, "field is immutable");
    }
}
