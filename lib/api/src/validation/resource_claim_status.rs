//! Validation of a ResourceClaim's status: its consumers, its allocation and the state of its devices.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::devices::{
    MAX_LIST_ITEMS, request_names, validate_configuration, validate_list, validate_pool_name,
    validate_raw_extension, validate_request_name, validate_set,
};
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, interface_address};
use super::resource_slices::validate_binding_conditions;
use super::volumes::validate_driver_name;
use super::{conditions, scheduling};
use crate::json::JsonExt;

const MAX_RESERVED_FOR: usize = 256;
const MAX_CONDITIONS: usize = 8;
const MAX_ADDRESSES: usize = 16;
const MAX_INTERFACE_NAME: usize = 256;
const MAX_HARDWARE_ADDRESS: usize = 128;

pub(super) fn validate(claim: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let status = claim.field("status");
    let (consumers, allocation) = (status.field("reservedFor"), status.field("allocation"));
    validate_set(&consumers, MAX_RESERVED_FOR, "uid", errs, |consumer, errs| {
        for field in ["resource", "name", "uid"] {
            consumer.field(field).must_be_set(errs);
        }
    });
    validate_device_statuses(&status.field("devices"), &allocation.field("devices.results"), errs);
    let is_new = |consumer: &&Value| !old["reservedFor"].as_array().is_some_and(|old| old.contains(consumer));
    if !consumers.is_empty() && !allocation.is_set() {
        consumers.forbidden(errs, "may not be specified when `allocated` is not set");
    } else if claim.field("metadata.deletionTimestamp").is_set()
        && consumers.value.items().iter().any(|consumer| is_new(&consumer))
    {
        let msg = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        consumers.forbidden(errs, msg);
    }
    if !allocation.is_set() {
        return;
    }
    if !old["allocation"].is_null() {
        allocation.immutable(&old["allocation"], errs);
        return;
    }
    let names = request_names(&claim.value["spec"]["devices"]);
    validate_list(&allocation.field("devices.results"), MAX_LIST_ITEMS, errs, |result, errs| {
        validate_request_name(&result.field("request"), &names, errs);
        validate_device_id(result, errs);
        validate_binding_conditions(result, errs);
        validate_share_id(result, errs);
    });
    validate_list(&allocation.field("devices.config"), 2 * MAX_LIST_ITEMS, errs, |config, errs| {
        config.field("source").must_be_one_of(&["FromClaim", "FromClass"], errs);
        validate_set(&config.field("requests"), MAX_LIST_ITEMS, "", errs, |it, errs| {
            validate_request_name(it, &names, errs)
        });
        validate_configuration(config, errs);
    });
    if allocation.field("nodeSelector").is_set() {
        scheduling::validate_node_selector(&allocation.field("nodeSelector"), errs);
    }
}

/// Validates the driver, pool and device name that identify a device.
fn validate_device_id(of: &FieldCursor, errs: &mut ErrorList) {
    validate_driver_name(&of.field("driver"), errs);
    validate_pool_name(&of.field("pool"), errs);
    of.field("device").or_empty().may_be(dns_label, errs);
}

fn validate_share_id(of: &FieldCursor, errs: &mut ErrorList) {
    const FORM: &str = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters";
    let share = of.field("shareID");
    if !share.is_set() {
        return;
    }
    let text = share.str();
    match uuid::Uuid::try_parse(text) {
        Ok(id) if id.to_string() == text => {}
        Ok(_) => share.invalid(errs, FORM),
        Err(_) if matches!(text.len(), 32 | 36 | 38 | 45) => {
            share.invalid(errs, "error validating uid: invalid UUID format");
        }
        Err(_) => share.invalid(errs, &format!("error validating uid: invalid UUID length: {}", text.len())),
    }
}

/// Validates `status.devices`, which drivers report.
fn validate_device_statuses(devices: &FieldCursor, allocated: &FieldCursor, errs: &mut ErrorList) {
    let key = |device: &FieldCursor| {
        let part = |name: &str| device.field(name).str().to_owned();
        [part("driver"), part("pool"), part("device"), part("shareID")]
    };
    let formatted = |[driver, pool, device, share]: &[String; 4]| {
        let [driver, pool, device, share] = [driver, pool, device, share].map(|part| json!(part));
        format!("{{\"Driver\":{driver},\"Pool\":{pool},\"Device\":{device},\"ShareID\":{share}}}")
    };
    let allocated: HashSet<_> = allocated.items().map(|device| key(&device)).collect();
    for status in devices.items() {
        validate_device_id(&status, errs);
        validate_share_id(&status, errs);
        if !allocated.contains(&key(&status)) {
            status.invalid_as(errs, &formatted(&key(&status)), "must be an allocated device in the claim");
        }
        let list = status.field("conditions");
        list.max_items(MAX_CONDITIONS, errs);
        conditions::validate(&list, errs);
        if status.field("data").is_set() {
            validate_raw_extension(&status.field("data"), errs);
        }
        validate_network_data(&status.field("networkData"), errs);
    }
    let mut seen = HashSet::new();
    for device in devices.items().filter(|device| !seen.insert(key(device))) {
        device.duplicate_as(errs, &formatted(&key(&device)));
    }
}

fn validate_network_data(data: &FieldCursor, errs: &mut ErrorList) {
    for (field, max) in [("interfaceName", MAX_INTERFACE_NAME), ("hardwareAddress", MAX_HARDWARE_ADDRESS)] {
        data.field(field).max_length(max, errs);
    }
    validate_set(&data.field("ips"), MAX_ADDRESSES, "", errs, |address, errs| {
        address.may_be(interface_address, errs);
    });
}
