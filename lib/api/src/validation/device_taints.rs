//! Validation of device taints and DeviceTaintRules (KEP-5055).

use serde_json::Value;

use super::devices::{EFFECTS, validate_pool_name};
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain, label_value};
use super::volumes::validate_driver_name;
use super::{conditions, metadata};

const MAX_CONDITIONS: usize = 8;

pub(crate) fn validate_rule(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    if subresource == "status" {
        let conditions = object.field("status.conditions");
        conditions::validate(&conditions, errs);
        conditions.max_items(MAX_CONDITIONS, errs);
        return;
    }

    let selector = object.field("spec.deviceSelector");
    if selector.field("driver").is_set() {
        validate_driver_name(&selector.field("driver"), errs);
    }
    if selector.field("pool").is_set() {
        validate_pool_name(&selector.field("pool"), errs);
    }
    selector.field("device").may_be(dns_label, errs);

    // An effect of a later release stays.
    let old_effect = old.map(|old| &old["spec"]["taint"]["effect"]);
    validate_taint(&object.field("spec.taint"), old_effect, errs);
}

pub(super) fn validate_taint(taint: &FieldCursor, old_effect: Option<&Value>, errs: &mut ErrorList) {
    metadata::validate_label_key(&taint.field("key"), errs);
    taint.field("value").may_be(label_value, errs);
    if old_effect != Some(taint.field("effect").value) {
        taint.field("effect").must_be_one_of(EFFECTS, errs);
    }
}
