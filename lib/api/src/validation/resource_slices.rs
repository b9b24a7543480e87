//! Validation of ResourceSlices (DRA).

use std::collections::BTreeSet;

use release::{Gate, Release};
use serde_json::Value;

use super::compare::string_set;
use super::device_taints::validate_taint;
use super::devices::{validate_list, validate_pool_name, validate_qualified_name, validate_set};
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain};
use super::metadata::validate_label_key;
use super::resources::amount;
use super::volumes::validate_driver_name;
use super::{metadata, scheduling};
use crate::quantity::Quantity;

const MAX_DEVICES: usize = 128;
/// The limit for a slice in which any device has taints or consumes counters.
const MAX_ADVANCED_DEVICES: usize = 64;
const MAX_PROPERTIES: usize = 32;
const MAX_TAINTS: usize = 16;
const MAX_COUNTER_SETS: usize = 8;
const MAX_CONSUMPTIONS: usize = 2;
const MAX_CONDITIONS: usize = 4;
const MAX_TEXT_LENGTH: usize = 64;
const MAX_VALID_VALUES: usize = 10;

pub(crate) fn validate_slice(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    let spec = object.field("spec");
    validate_driver_name(&spec.field("driver"), errs);
    let pool = spec.field("pool");
    validate_pool_name(&pool.field("name"), errs);
    pool.field("resourceSliceCount").positive(errs);
    if pool.field("generation").int() < 0 {
        pool.field("generation").invalid(errs, "must be greater than or equal to zero");
    }
    if let Some(old) = old {
        pool.field("name").immutable(&old["spec"]["pool"]["name"], errs);
        spec.field("driver").immutable(&old["spec"]["driver"], errs);
        spec.field("nodeName").immutable(&old["spec"]["nodeName"], errs);
    }
    validate_node_selection(&spec, errs);
    let (devices, counters) = (spec.field("devices"), spec.field("sharedCounters"));
    if devices.is_set() && counters.is_set() {
        spec.invalid_as(errs, "\"\"", "only one of `sharedCounters` or `devices` is allowed");
    }
    let is_advanced = |device: FieldCursor<'_, '_>| {
        !device.field("taints").is_empty() || !device.field("consumesCounters").is_empty()
    };
    let max = if devices.items().any(is_advanced) { MAX_ADVANCED_DEVICES } else { MAX_DEVICES };
    let is_per_device = spec.field("perDeviceNodeSelection").is_true();
    validate_set(&devices, max, "name", errs, |device, errs| validate_device(device, is_per_device, errs));
    validate_set(&counters, MAX_COUNTER_SETS, "name", errs, |counters, errs| {
        counters.field("name").must_be(dns_label, errs);
        validate_counters(&counters.field("counters"), errs);
    });
}

/// Requires exactly one way of selecting the slice's nodes.
fn validate_node_selection(spec: &FieldCursor, errs: &mut ErrorList) {
    const ONE: &str =
        "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut named = Vec::new();
    validate_node_name(spec, "must be either unset or set to a non-empty string", &mut named, errs);
    let selector = spec.field("nodeSelector");
    if selector.is_set() {
        named.push("`nodeSelector`");
        scheduling::validate_node_selector(&selector, errs);
        let terms = selector.field("nodeSelectorTerms");
        if terms.len() != 1 {
            terms.invalid(errs, "must have exactly one node selector term");
        }
    }
    validate_true_or_unset(&spec.field("allNodes"), "`allNodes`", &mut named, errs);
    validate_true_or_unset(
        &spec.field("perDeviceNodeSelection"),
        "`perDeviceNodeSelection`",
        &mut named,
        errs,
    );
    match named.len() {
        0 => spec.required(errs, ONE),
        1 => {}
        _ => report_multiple(spec, &named, &format!("{ONE}, but multiple fields are set"), errs),
    }
}

fn validate_node_name(cursor: &FieldCursor, if_empty: &str, named: &mut Vec<&str>, errs: &mut ErrorList) {
    let node = cursor.field("nodeName");
    if node.is_set() && node.is_empty() {
        node.invalid(errs, if_empty);
    } else if node.is_set() {
        named.push("`nodeName`");
        node.may_be(dns_subdomain, errs);
    }
}

fn validate_true_or_unset<'n>(
    cursor: &FieldCursor,
    name: &'n str,
    named: &mut Vec<&'n str>,
    errs: &mut ErrorList,
) {
    if cursor.is_true() {
        named.push(name);
    } else if cursor.is_set() {
        cursor.invalid(errs, "must be either unset or set to true");
    }
}

fn report_multiple(cursor: &FieldCursor, named: &[&str], msg: &str, errs: &mut ErrorList) {
    cursor.invalid_as(errs, &format!("\"{{{}}}\"", named.join(", ")), msg);
}

/// Validates a device. `is_per_device` is the slice's `perDeviceNodeSelection`.
fn validate_device(device: &FieldCursor, is_per_device: bool, errs: &mut ErrorList) {
    let (attributes, capacity) = (device.field("attributes"), device.field("capacity"));
    device.field("name").or_empty().may_be(dns_label, errs);
    let size = attributes.len() + capacity.len();
    if size > MAX_PROPERTIES {
        let msg = format!("the total number of attributes and capacities must not exceed {MAX_PROPERTIES}");
        device.invalid_as(errs, &size.to_string(), &msg);
    }
    for (name, attribute) in attributes.entries() {
        validate_qualified_name(&attributes.with_value(&name.into()), errs);
        validate_attribute(&attribute, errs);
    }
    for (name, amount) in capacity.entries() {
        validate_qualified_name(&capacity.with_value(&name.into()), errs);
        let policy = amount.field("requestPolicy");
        if policy.is_set() && !device.field("allowMultipleAllocations").is_true() {
            policy.forbidden(errs, "allowMultipleAllocations must be true");
        } else if policy.is_set() {
            validate_request_policy(&amount.field("value"), &policy, errs);
        }
    }
    validate_list(&device.field("taints"), MAX_TAINTS, errs, |taint, errs| {
        validate_taint(taint, None, errs);
    });
    validate_set(
        &device.field("consumesCounters"),
        MAX_CONSUMPTIONS,
        "counterSet",
        errs,
        |consumed, errs| {
            consumed.field("counterSet").must_be(dns_label, errs);
            validate_counters(&consumed.field("counters"), errs);
        },
    );
    validate_device_node_selection(device, is_per_device, errs);
    validate_binding_conditions(device, errs);
}

fn validate_counters(counters: &FieldCursor, errs: &mut ErrorList) {
    if counters.len() > MAX_PROPERTIES {
        counters.too_many(errs, MAX_PROPERTIES);
    } else if counters.must_be_set(errs) {
        for (name, _) in counters.entries() {
            counters.with_value(&name.into()).may_be(dns_label, errs);
        }
    }
}

/// Requires exactly one value in a device attribute.
fn validate_attribute(attribute: &FieldCursor, errs: &mut ErrorList) {
    let (text, version) = (attribute.field("string"), attribute.field("version"));
    if version.is_set() && !is_semver(version.str()) {
        version.invalid(errs, "must be a string compatible with semver.org spec 2.0.0");
    }
    for text in [text, version].iter().filter(|text| text.len() > MAX_TEXT_LENGTH) {
        text.too_long(errs, MAX_TEXT_LENGTH);
    }
    match attribute.len() {
        0 => attribute.invalid_as(errs, "\"\"", "exactly one value must be specified"),
        1 => {}
        _ => attribute.invalid(errs, "exactly one value must be specified"),
    }
}

fn validate_device_node_selection(device: &FieldCursor, is_per_device: bool, errs: &mut ErrorList) {
    const ONE: &str = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    const NONE: &str = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
    let selector = device.field("nodeSelector");
    if !is_per_device {
        if device.field("nodeName").is_set() || selector.is_set() || device.field("allNodes").is_set() {
            device.invalid_as(errs, "null", NONE);
        }
        return;
    }
    let mut named = Vec::new();
    validate_node_name(device, "must not be empty", &mut named, errs);
    if selector.is_set() {
        named.push("`nodeSelector`");
        scheduling::validate_node_selector(&selector, errs);
    }
    validate_true_or_unset(&device.field("allNodes"), "`allNodes`", &mut named, errs);
    match named.len() {
        0 => device.required(errs, ONE),
        1 => {}
        _ => report_multiple(device, &named, ONE, errs),
    }
}

/// Validates `bindingConditions` and `bindingFailureConditions`.
pub(super) fn validate_binding_conditions(device: &FieldCursor, errs: &mut ErrorList) {
    let (good, bad) = (device.field("bindingConditions"), device.field("bindingFailureConditions"));
    for conditions in [&good, &bad] {
        validate_list(conditions, MAX_CONDITIONS, errs, validate_label_key);
    }
    let required = string_set(good.value);
    for conditions in [&good, &bad] {
        let mut seen = BTreeSet::new();
        for condition in conditions.items() {
            condition.must_be_unique(&mut seen, errs);
            if std::ptr::eq(conditions, &bad) && required.contains(condition.str()) {
                condition.invalid(errs, "bindingFailureConditions must not overlap with bindingConditions");
            }
        }
    }
    if good.is_empty() && !bad.is_empty() {
        good.invalid(errs, "bindingConditions are required to use bindingFailureConditions");
    }
    if bad.is_empty() && !good.is_empty() {
        bad.invalid(errs, "bindingFailureConditions are required to use bindingConditions");
    }
}

/// Validates the `requestPolicy` of a consumable capacity.
fn validate_request_policy(capacity: &FieldCursor, policy: &FieldCursor, errs: &mut ErrorList) {
    const ONE: &str = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time";
    let (default, values, range) =
        (policy.field("default"), policy.field("validValues"), policy.field("validRange"));
    match (!values.is_empty(), range.is_set()) {
        (true, true) => policy.forbidden(errs, ONE),
        (true, _) if !default.is_set() => default.required(errs, "required when validValues is defined"),
        (_, true) if !default.is_set() => default.required(errs, "required when validRange is defined"),
        (true, _) => validate_valid_values(capacity, &default, &values, errs),
        (_, true) => validate_valid_range(capacity, &default, &range, errs),
        _ => {}
    }
}

fn validate_valid_values(
    capacity: &FieldCursor,
    default: &FieldCursor,
    values: &FieldCursor,
    errs: &mut ErrorList,
) {
    for (one, next) in values.items().zip(values.items().skip(1)) {
        if amount(&one) > amount(&next) {
            next.invalid(errs, "values must be sorted in ascending order");
        }
    }
    let is_whole = validate_list(values, MAX_VALID_VALUES, errs, |option, errs| {
        if amount(option) > amount(capacity) {
            let msg = format!("option is larger than capacity value: {}", capacity.str());
            option.invalid(errs, &msg);
        }
    });
    let mut seen = BTreeSet::new();
    for option in values.items().filter(|_| is_whole) {
        let counted = match Gate::DRAFractionalCapacityRange.is_enabled() {
            true => amount(&option).to_string(),
            false => amount(&option).value().to_string(),
        };
        if !seen.insert(counted.clone()) {
            option.with_value(&counted.into()).duplicate(errs);
        }
    }
    if !is_whole || !values.items().any(|option| amount(&option) == amount(default)) {
        values
            .with_value(default.value)
            .invalid(errs, "default value is not valid according to the requestPolicy");
    }
}

fn validate_valid_range(
    capacity: &FieldCursor,
    default: &FieldCursor,
    range: &FieldCursor,
    errs: &mut ErrorList,
) {
    let (min, max, step) = (range.field("min"), range.field("max"), range.field("step"));
    if !min.is_set() {
        min.required(errs, "required when validRange is defined");
        return;
    }
    let mut rule =
        |cursor: &FieldCursor, violated: bool, formatted: &FieldCursor, what: &str, limit: &str| {
            if violated {
                cursor.with_value(formatted.value).invalid(errs, &format!("{what}: {limit}"));
            }
        };
    let (all, chosen, low) = (amount(capacity), amount(default), amount(&min));
    rule(&min, low > all, &min, "min is larger than capacity value", capacity.str());
    let is_about_default = Release::V1_37.is_reached();
    rule(
        if is_about_default { default } else { &min },
        chosen < low,
        default,
        "default is less than min",
        min.str(),
    );
    if max.is_set() {
        let high = amount(&max);
        rule(&max, low > high, &min, "min is larger than max", max.str());
        rule(&max, high > all, &max, "max is larger than capacity value", capacity.str());
        rule(
            if is_about_default { default } else { &max },
            chosen > high,
            default,
            "default is more than max",
            max.str(),
        );
    }
    if step.is_set()
        && (!Release::V1_37.is_reached() || can_count_steps(&step, &[default, &min, &max, &step], errs))
    {
        validate_steps(capacity, &min, &[default, &max], &step, errs);
    }
}

/// Requires a positive step, and amounts that the allocator can count in 64 bits.
fn can_count_steps(step: &FieldCursor, amounts: &[&FieldCursor], errs: &mut ErrorList) -> bool {
    if amount(step) <= Quantity::default() {
        step.invalid(errs, "must be greater than zero");
        return false;
    }

    let before = errs.len();
    let in_millis = counts_in_millis(amounts);
    let largest = Quantity::parse(&i64::MAX.to_string()).expect("an integer is a quantity");
    for cursor in amounts {
        match amount(cursor) {
            value if value < Quantity::default() => {
                cursor.invalid(errs, "must be greater than or equal to 0")
            }
            value if value > largest => {
                cursor.invalid(errs, &format!("must not be larger than {}", i64::MAX))
            }
            value if in_millis && Quantity::from_milli(value.milli()) != value => {
                cursor.invalid(errs, "value cannot be represented as a milli value");
            }
            _ => {}
        }
    }
    errs.len() == before
}

/// Whether a range with these amounts is counted in thousandths rather than in whole units.
fn counts_in_millis(amounts: &[&FieldCursor]) -> bool {
    let is_fractional = |value: Quantity| value.milli() % 1000 != 0 && value.milli() != i64::MAX;
    Gate::DRAFractionalCapacityRange.is_enabled()
        && amounts.iter().any(|cursor| is_fractional(amount(cursor)))
}

/// Requires each value to be a whole number of steps from the minimum.
fn validate_steps(
    capacity: &FieldCursor,
    min: &FieldCursor,
    amounts: &[&FieldCursor],
    step: &FieldCursor,
    errs: &mut ErrorList,
) {
    let (low, notation) = Quantity::parse_with_notation(min.str()).unwrap_or_default();
    let first = low + amount(step);
    if first > amount(capacity) {
        let first = first.text(notation);
        step.invalid(errs, &format!("one step {first} is larger than capacity value: {}", capacity.str()));
    }
    let in_millis = counts_in_millis(amounts) || counts_in_millis(&[min, step]);
    let count = |value: Quantity| i128::from(if in_millis { value.milli() } else { value.value() });
    for value in amounts.iter().filter(|value| value.is_set()) {
        if (count(amount(value)) - count(low)).checked_rem(count(amount(step))) != Some(0) {
            let msg =
                format!("value is not a multiple of a given step ({}) from ({})", step.str(), min.str());
            step.with_value(value.value).invalid(errs, &msg);
        }
    }
}

/// Whether a string is a semantic version, as `1.2.3-rc.1+5`.
fn is_semver(text: &str) -> bool {
    const NUMBER: &str = r"(0|[1-9]\d*)";
    const PRE_RELEASE: &str = r"(0|[1-9]\d*|\d*[a-zA-Z-][0-9a-zA-Z-]*)";
    const BUILD: &str = "[0-9a-zA-Z-]+";
    let version =
        format!(r"^{NUMBER}\.{NUMBER}\.{NUMBER}(-{PRE_RELEASE}(\.{PRE_RELEASE})*)?(\+{BUILD}(\.{BUILD})*)?$");
    crate::cel::matches(&version, text)
}
