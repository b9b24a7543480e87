//! Validation of ResourceClaims, ResourceClaimTemplates and DeviceClasses (DRA).

use serde_json::Value;

use super::field::{ErrorList, FieldCursor, is_full};
use super::formats::{c_identifier, dns_label, dns_subdomain, label_value};
use super::metadata::{self, validate_label_key};
use super::resources::is_extended;
use super::volumes::{validate_driver_name, validate_template_metadata};
use super::{device_selectors, resource_claim_status};
use crate::json::JsonExt;

pub(super) const MAX_LIST_ITEMS: usize = 32;
const MAX_SUBREQUESTS: usize = 8;
const MAX_EXPRESSION_BYTES: usize = 10 * 1024;
const MAX_RAW_BYTES: usize = 10 * 1024;
/// The maximum length of an attribute or capacity name, without its domain.
const MAX_ID_LENGTH: usize = 32;
/// The effects of device taints.
pub(super) const EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];
const ONE_ATTRIBUTE: &str =
    "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set";
const REQUEST: &str =
    "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";

pub(crate) fn validate_claim(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let spec = object.field("spec");
    let Some(old) = old else {
        metadata::validate(&object, dns_subdomain, errs);
        validate_claim_spec(&spec, errs);
        return;
    };
    if subresource == "status" {
        metadata::validate_update(&object, old, errs);
        resource_claim_status::validate(&object, &old["status"], errs);
        return;
    }
    metadata::validate(&object, dns_subdomain, errs);
    metadata::validate_update(&object, old, errs);
    spec.immutable(&old["spec"], errs);
}

pub(crate) fn validate_template(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let spec = object.field("spec");
    metadata::validate(&object, dns_subdomain, errs);
    validate_template_metadata(&spec.field("metadata"), errs);
    validate_claim_spec(&spec.field("spec"), errs);
    if let Some(old) = old {
        device_selectors::ratchet_cost(errs);
        metadata::validate_update(&object, old, errs);
        spec.immutable(&old["spec"], errs);
    }
}

/// Validates each item of a list of at most `max`. For a longer list, reports only its length and returns false.
pub(super) fn validate_list<'v>(
    list: &FieldCursor<'v, '_>,
    max: usize,
    errs: &mut ErrorList,
    rule: impl Fn(&FieldCursor<'v, '_>, &mut ErrorList),
) -> bool {
    if list.len() > max {
        list.too_many(errs, max);
        return false;
    }
    list.items().for_each(|item| rule(&item, errs));
    true
}

/// Like [`validate_list`], and requires the items' `key` fields to be unique, or the items themselves if `key` is
/// empty.
pub(super) fn validate_set<'v>(
    items: &FieldCursor<'v, '_>,
    max: usize,
    key: &str,
    errs: &mut ErrorList,
    rule: impl Fn(&FieldCursor<'v, '_>, &mut ErrorList),
) {
    if !validate_list(items, max, errs, rule) {
        return;
    }
    let mut seen = Vec::new();
    for item in items.items() {
        let name = if key.is_empty() { item.str() } else { item.field(key).str() };
        if seen.contains(&name) {
            item.with_value(&name.into()).duplicate(errs);
        }
        seen.push(name);
    }
}

fn validate_claim_spec(spec: &FieldCursor, errs: &mut ErrorList) {
    let devices = spec.field("devices");
    let requests = devices.field("requests");
    validate_set(&requests, MAX_LIST_ITEMS, "name", errs, validate_request);
    let names = request_names(devices.value);
    let check_requests = |holder: &FieldCursor, errs: &mut ErrorList| {
        validate_set(&holder.field("requests"), MAX_LIST_ITEMS, "", errs, |it, errs| {
            validate_request_name(it, &names, errs)
        });
    };
    validate_list(&devices.field("constraints"), MAX_LIST_ITEMS, errs, |constraint, errs| {
        check_requests(constraint, errs);
        let (same, different) = (constraint.field("matchAttribute"), constraint.field("distinctAttribute"));
        match [same, different].iter().find(|attribute| attribute.is_set()) {
            Some(name) => validate_full_name(name, errs),
            None => constraint.required(errs, ONE_ATTRIBUTE),
        }
    });
    validate_list(&devices.field("config"), MAX_LIST_ITEMS, errs, |config, errs| {
        check_requests(config, errs);
        validate_configuration(config, errs);
    });
}

/// All requests of a claim, and the alternatives of each as `request/alternative`. Lists far past their
/// limits, which are errors already, are cut short.
pub(super) fn request_names(devices: &Value) -> Vec<String> {
    let mut names = Vec::new();
    for request in devices["requests"].items().iter().take(2 * MAX_LIST_ITEMS) {
        let name = request["name"].str();
        names.push(name.to_owned());
        for alternative in request["firstAvailable"].items().iter().take(2 * MAX_SUBREQUESTS) {
            names.push(format!("{name}/{}", alternative["name"].str()));
        }
    }
    names
}

pub(super) fn validate_request_name(cursor: &FieldCursor, names: &[String], errs: &mut ErrorList) {
    if cursor.str().matches('/').count() <= 1 {
        cursor.str().split('/').for_each(|part| cursor.with_value(&part.into()).may_be(dns_label, errs));
    }
    if !names.iter().any(|name| name == cursor.str()) {
        cursor.invalid(errs, REQUEST);
    }
}

/// Validates an attribute or capacity name with an optional domain: `example.com/model`.
pub(super) fn validate_qualified_name(cursor: &FieldCursor, errs: &mut ErrorList) {
    let whole = Value::from(cursor.str());
    let (cursor, empty) = (cursor.with_value(&whole), Value::from(""));
    let name = match cursor.str().split('/').collect::<Vec<_>>()[..] {
        [name] => name,
        [domain, name] => {
            if domain.is_empty() {
                cursor.with_value(&empty).invalid(errs, "the domain must not be empty");
            } else {
                validate_driver_name(&cursor.with_value(&domain.into()), errs);
            }
            if name.is_empty() {
                cursor.with_value(&empty).invalid(errs, "the name must not be empty");
                return;
            }
            name
        }
        _ => return,
    };
    if name.len() > MAX_ID_LENGTH {
        cursor.too_long(errs, MAX_ID_LENGTH);
    }
    cursor.with_value(&name.into()).may_be(c_identifier, errs);
}

fn validate_full_name(cursor: &FieldCursor, errs: &mut ErrorList) {
    validate_qualified_name(cursor, errs);
    if !cursor.str().contains('/') {
        cursor.invalid(errs, "a fully qualified name must be a domain and a name separated by a slash");
    }
}

fn validate_request(request: &FieldCursor, errs: &mut ErrorList) {
    let (name, exactly, first) =
        (request.field("name"), request.field("exactly"), request.field("firstAvailable"));
    name.or_empty().may_be(dns_label, errs);
    match (exactly.is_set(), !first.is_empty()) {
        (false, false) => request.required(errs, "exactly one of `exactly` or `firstAvailable` is required"),
        (true, true) => {
            let msg = "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set";
            request.invalid_as(errs, "null", msg);
        }
        (true, false) => validate_device_request(&exactly, errs),
        (false, true) => validate_set(&first, MAX_SUBREQUESTS, "name", errs, |it, errs| {
            it.field("name").or_empty().may_be(dns_label, errs);
            validate_device_request(it, errs);
        }),
    }
}

/// Validates the class, selectors, count and tolerations of a request or subrequest.
fn validate_device_request(request: &FieldCursor, errs: &mut ErrorList) {
    request.field("deviceClassName").must_be(dns_subdomain, errs);
    validate_selectors(&request.field("selectors"), errs);
    let (mode, count) = (request.field("allocationMode"), request.field("count"));
    match mode.str() {
        "All" if count.int() != 0 => {
            count.invalid(errs, "must not be specified when allocationMode is 'All'");
        }
        "All" => {}
        "ExactCount" => count.positive(errs),
        _ => mode.not_supported(errs, &["All", "ExactCount"]),
    }
    request.field("tolerations").items().for_each(|toleration| validate_toleration(&toleration, errs));
}

fn validate_toleration(toleration: &FieldCursor, errs: &mut ErrorList) {
    let (key, value, operator) =
        (toleration.field("key"), toleration.field("value"), toleration.field("operator"));
    if !key.is_empty() {
        validate_label_key(&key, errs);
    }
    match operator.str() {
        "Exists" if !value.is_empty() => value.invalid(errs, "must be empty for operator `Exists`"),
        "Equal" => value.may_be(label_value, errs),
        _ => operator.must_be_one_of(&["Equal", "Exists"], errs),
    }
    if !toleration.field("effect").is_empty() {
        toleration.field("effect").may_be_one_of(EFFECTS, errs);
    }
}

fn validate_selectors(selectors: &FieldCursor, errs: &mut ErrorList) {
    validate_list(selectors, MAX_LIST_ITEMS, errs, |selector, errs| {
        let (cel, expression) = (selector.field("cel"), selector.field("cel.expression"));
        if !cel.is_set() {
            cel.required(errs, "");
        } else if expression.len() > MAX_EXPRESSION_BYTES {
            expression.too_long(errs, MAX_EXPRESSION_BYTES);
        } else if !is_full(errs) {
            device_selectors::validate(&expression, errs);
        }
    });
}

pub(super) fn validate_configuration(config: &FieldCursor, errs: &mut ErrorList) {
    let opaque = config.field("opaque");
    if !opaque.is_set() {
        opaque.required(errs, "");
        return;
    }
    validate_driver_name(&opaque.field("driver"), errs);
    validate_raw_extension(&opaque.field("parameters"), errs);
}

/// Validates a `RawExtension` that only its driver interprets.
pub(super) fn validate_raw_extension(object: &FieldCursor, errs: &mut ErrorList) {
    if !object.is_set() {
        object.required(errs, "");
    } else if object.value.to_string().len() > MAX_RAW_BYTES {
        object.too_long(errs, MAX_RAW_BYTES);
    } else if !object.value.is_object() {
        object.with_value(&"<value omitted>".into()).invalid(errs, "must be a valid JSON object");
    }
}

pub(super) fn validate_pool_name(name: &FieldCursor, errs: &mut ErrorList) {
    if name.must_be_set(errs) {
        name.max_length(253, errs);
        name.str().split('/').for_each(|part| name.with_value(&part.into()).may_be(dns_subdomain, errs));
    }
}

pub(crate) fn validate_class(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_declarative(&object, errs);
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
    }
    let spec = object.field("spec");
    validate_selectors(&spec.field("selectors"), errs);
    if old.is_some_and(|old| old["spec"]["selectors"] == new["spec"]["selectors"]) {
        device_selectors::ratchet_cost(errs);
    }
    validate_list(&spec.field("config"), MAX_LIST_ITEMS, errs, validate_configuration);
    let resource = spec.field("extendedResourceName");
    if resource.is_set() && !is_extended(resource.str()) {
        resource.invalid(errs, "must be a valid extended resource name");
    }
}
