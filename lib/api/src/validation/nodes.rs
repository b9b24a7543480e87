//! Validation of Nodes and Leases.

use std::collections::HashSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{MAX_SUBDOMAIN_LENGTH, cidr, dns_subdomain};
use super::{metadata, resources, scheduling};
use crate::cel;
use crate::json::JsonExt;

const POD_CIDR_IMMUTABLE: &str = "node updates may not change podCIDR except from \"\" to valid";

pub(crate) fn validate_node(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let node = FieldCursor::root(new);
    if subresource.is_empty() {
        metadata::validate(&node, dns_subdomain, errs);
        scheduling::validate_taints(&node.field_as("spec.taints", "metadata.taints"), errs);
        validate_resources(&node, errs);
        let swap = node.field_as("status.nodeInfo.swap.capacity", "metadata.nodeSwapStatus.capacity");
        if swap.is_set() {
            swap.positive(errs);
        }
        validate_features(&node.field("status.declaredFeatures"), errs);
        let ranges = node.field("spec.podCIDRs");
        ranges.items().for_each(|range| range.may_be(cidr, errs));
        if let (Some((index, msgs)), 2..) =
            (ranges.strs().enumerate().find(|(_, range)| !cidr(range).is_empty()), ranges.len())
        {
            let msg = format!(
                "invalid PodCIDRs. failed to check with dual stack with error:invalid CIDR[{index}]: <nil> (invalid CIDR address: {msgs})"
            );
            ranges.internal(errs, &msg);
        }
        // An invalid CIDR has no family.
        let family = |range: &str| cidr(range).is_empty().then(|| range.contains(':'));
        let families: Vec<_> = ranges.strs().map(family).collect();
        let are_two = matches!(families[..], [Some(one), Some(other)] if one != other);
        if families.len() > 1 && !are_two {
            ranges.invalid(errs, "may specify no more than one CIDR for each IP family");
        }
    }
    if let Some(old) = old {
        validate_update(&node, old, errs);
    }
}

fn validate_resources(node: &FieldCursor, errs: &mut ErrorList) {
    for list in ["capacity", "allocatable"] {
        let status = node.field("status");
        let amounts = status.field(list);
        for (name, amount) in amounts.entries() {
            resources::validate_quantity(name, &amounts.field(name).with_value(amount.value), errs);
        }
    }
}

/// Validates `status.declaredFeatures`, which must be sorted and unique.
fn validate_features(names: &FieldCursor, errs: &mut ErrorList) {
    const FORM: &str = "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes";
    let mut last = "";
    for (index, name) in names.items().enumerate() {
        let text = name.str();
        if index > 0 && last == text {
            name.duplicate(errs);
        } else if last > text {
            name.invalid(errs, "list must be sorted alphabetically");
        }
        last = text;
        if text.len() > MAX_SUBDOMAIN_LENGTH {
            let msg = format!(
                "invalid feature name {text:?}: must be no more than {MAX_SUBDOMAIN_LENGTH} characters"
            );
            name.invalid(errs, &msg);
        } else if !cel::matches("^[A-Z][a-zA-Z0-9]*(/[a-zA-Z][a-zA-Z0-9]*)*$", text) {
            name.invalid(errs, &format!("invalid feature name {text:?}: {FORM}"));
        }
    }
}

fn validate_update(node: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    metadata::validate_update(node, old, errs);
    validate_resources(node, errs);
    validate_features(&node.field("status.declaredFeatures"), errs);
    let addresses = node.field("status.addresses");
    let mut seen = HashSet::new();
    for address in addresses.items().filter(|address| !seen.insert(address.value)) {
        address.duplicate(errs);
    }
    let (ranges, provider) = (node.field("spec.podCIDRs"), node.field("spec.providerID"));
    let before = old["spec"]["podCIDRs"].items();
    if !before.is_empty() && before.len() != ranges.len() {
        ranges.forbidden(errs, POD_CIDR_IMMUTABLE);
    } else {
        let differing = before.iter().zip(ranges.items()).filter(|(before, now)| *before != now.value);
        differing.for_each(|_| ranges.forbidden(errs, POD_CIDR_IMMUTABLE));
    }
    if !old["spec"]["providerID"].str().is_empty() && *provider.value != old["spec"]["providerID"] {
        provider.forbidden(errs, "node updates may not change providerID except from \"\" to valid");
    }
    scheduling::validate_taints(&node.field_as("spec.taints", "metadata.taints"), errs);
    let external = node.field("spec.externalID");
    if external.str() != old["spec"]["externalID"].str() {
        external.forbidden(errs, "may not be updated");
    }
}

pub(crate) fn validate_lease(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let lease = FieldCursor::root(new);
    match old {
        None => metadata::validate_generic(&lease, dns_subdomain, errs),
        Some(old) => metadata::validate_generic_update(&lease, old, errs),
    }
    let duration = lease.field("spec.leaseDurationSeconds");
    if duration.is_set() && duration.int() <= 0 {
        duration.invalid(errs, "must be greater than 0");
    }
    lease.field("spec.leaseTransitions").not_negative(errs);
}
