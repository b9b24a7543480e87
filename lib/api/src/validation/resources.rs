//! Validation of resource names, quantities and `ResourceRequirements`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::field::{ErrorList, FieldCursor, is_full};
use super::formats::{dns_label, qualified_name};
use crate::pod::{self, Side};
use crate::quantity::{Notation, Quantity};

const COUNTED_RESOURCES: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const COMPUTE_RESOURCES: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];

fn is_hugepages(name: &str) -> bool {
    name.starts_with("hugepages-")
}

/// Whether a resource name has no domain, or one under `kubernetes.io`.
pub(super) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether a container's request may be lower than its limit.
pub(super) fn allows_overcommit(name: &str) -> bool {
    is_native(name) && !is_hugepages(name)
}

pub(super) fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && qualified_name(&format!("requests.{name}")).is_empty()
}

/// Whether a name is a standard quota resource.
pub(super) fn is_quota(name: &str) -> bool {
    COUNTED_RESOURCES.contains(&name)
        || COMPUTE_RESOURCES.contains(&name)
        || is_hugepages(name)
        || name.starts_with("requests.hugepages-")
}

pub(super) fn validate_name(name: &FieldCursor, errs: &mut ErrorList) {
    let text = name.str();
    let before = errs.len();
    name.may_be(qualified_name, errs);
    if errs.len() == before && !text.contains('/') && text != "storage" && !is_quota(text) {
        name.invalid(errs, "must be a standard resource type or fully qualified");
    }
}

pub(super) fn validate_container_resource_name(it: &FieldCursor, errs: &mut ErrorList) {
    validate_name(it, errs);
    let text = it.str();
    if !text.contains('/') {
        if !matches!(text, "cpu" | "memory" | "ephemeral-storage") && !is_hugepages(text) {
            it.invalid(errs, "must be a standard resource for containers");
        }
    } else if !is_native(text) && !is_extended(text) {
        it.invalid(errs, "doesn't follow extended resource name standard");
    }
}

fn validate_pod_resource_name(it: &FieldCursor, errs: &mut ErrorList) {
    let before = errs.len();
    validate_name(it, errs);
    if errs.len() == before && !matches!(it.str(), "cpu" | "memory") && !is_hugepages(it.str()) {
        it.not_supported(errs, &["cpu", "hugepages-", "memory"]);
    }
}

/// Parses the value as a quantity; zero if it is absent.
pub(super) fn amount(cursor: &FieldCursor) -> Quantity {
    Quantity::parse(cursor.str()).unwrap_or_default()
}

/// Requires a non-negative quantity, and an integer for counted and extended resources.
pub(super) fn validate_quantity(name: &str, cursor: &FieldCursor, errs: &mut ErrorList) {
    let amount = amount(cursor);
    if amount < Quantity::default() {
        cursor.invalid(errs, "must be greater than or equal to 0");
    }
    if (COUNTED_RESOURCES.contains(&name) || is_extended(name))
        && amount != Quantity::from_value(amount.value())
    {
        cursor.invalid(errs, "must be an integer");
    }
}

pub(super) fn validate_positive(cursor: &FieldCursor, errs: &mut ErrorList) {
    if amount(cursor) <= Quantity::default() {
        cursor.invalid(errs, "must be greater than zero");
    }
}

type NameValidator = fn(&FieldCursor, &mut ErrorList);

fn validate_entry(name: &str, cursor: &FieldCursor, names: NameValidator, errs: &mut ErrorList) {
    names(&cursor.with_value(&name.into()), errs);
    validate_quantity(name, cursor, errs);
}

/// Requires hugepages to be a multiple of the page size.
fn validate_hugepages(name: &str, cursor: &FieldCursor, errs: &mut ErrorList) {
    let Some(size) = name.strip_prefix("hugepages-") else { return };
    let size = Quantity::parse(size).unwrap_or_default().value();
    if size <= 0 || amount(cursor).value() % size != 0 {
        cursor.invalid(errs, &format!("{} is not positive integer multiple of {name}", cursor.str()));
    }
}

/// Validates a container's resources. `claims` are the names in the pod's `resourceClaims`.
pub(super) fn validate_container(resources: &FieldCursor, claims: &BTreeSet<&str>, errs: &mut ErrorList) {
    validate_requirements(
        resources,
        [&resources.field("limits"), &resources.field("requests")],
        validate_container_resource_name,
        errs,
    );
    validate_claims(&resources.field("claims"), claims, errs);
}

/// Validates pod overhead. Upstream checks it as a container's limits, and its paths say so.
pub(super) fn validate_overhead<'v>(
    overhead: &FieldCursor<'v, '_>,
    amounts: &'v Value,
    errs: &mut ErrorList,
) {
    let limits = overhead.field("limits");
    let none = overhead.field("requests").with_value(&Value::Null);
    validate_requirements(
        overhead,
        [&limits.with_value(amounts), &none],
        validate_container_resource_name,
        errs,
    );
}

/// Validates pod-level resources against those of the containers.
pub(super) fn validate_pod(spec: &FieldCursor, claims: &BTreeSet<&str>, errs: &mut ErrorList) {
    let resources = spec.field("resources");
    if !resources.is_set() {
        return;
    }
    if spec.field("os.name").str() == "windows" {
        resources.forbidden(errs, "may not be set for a windows pod");
        return;
    }
    resources.field("claims").forbidden_if_set(errs, "claims may not be set for Resources at pod-level");
    let (limits, requests) = (resources.field("limits"), resources.field("requests"));
    validate_requirements(&resources, [&limits, &requests], validate_pod_resource_name, errs);
    validate_claims(&resources.field("claims"), claims, errs);
    for (side, level, what) in [(Side::Requests, &requests, "requests"), (Side::Limits, &limits, "limits")] {
        for (name, total) in aggregate(spec.value, side) {
            let level = level.key(&name);
            let is_bound = side == Side::Requests || is_hugepages(&name);
            if level.is_set() && total > amount(&level) && is_bound && !is_full(errs) {
                let total = total.text(notation(spec.value, what, &name));
                let msg = format!("must be greater than or equal to aggregate container {what} of {total}");
                level.invalid(errs, &msg);
            }
        }
    }
    for (parent, container) in spec.field("containers").items().enumerate() {
        for (name, limit) in container.field("resources.limits").entries() {
            let max = limits.key(name);
            if max.is_set() && amount(&limit) > amount(&max) {
                let path = format!("containers[{parent}][{name}].limits");
                let msg = format!("must be less than or equal to pod limits of {}", max.str());
                resources.member(&path).with_value(limit.value).invalid(errs, &msg);
            }
        }
    }
}

/// The notation of the first container that sets a resource.
fn notation(spec: &Value, side: &str, name: &str) -> Notation {
    let containers =
        ["containers", "initContainers"].iter().filter_map(|list| spec[*list].as_array()).flatten();
    let mut texts = containers.filter_map(|container| container["resources"][side][name].as_str());
    let first = texts.next().and_then(|text| Quantity::parse_with_notation(text).ok());
    first.map_or(Notation::Decimal, |(_, notation)| notation)
}

/// The aggregate requests or limits of a pod's containers.
fn aggregate(spec: &Value, side: Side) -> pod::Amounts {
    let mut spec = spec.clone();
    for field in ["resources", "overhead"] {
        spec.as_object_mut().map(|spec| spec.remove(field));
    }
    crate::decode::from_value(&spec).map(|spec| pod::total(&spec, side)).unwrap_or_default()
}

fn validate_requirements(
    parent: &FieldCursor,
    [limits, requests]: [&FieldCursor; 2],
    names: NameValidator,
    errs: &mut ErrorList,
) {
    for (name, limit) in limits.entries() {
        validate_entry(name, &limit, names, errs);
        validate_hugepages(name, &limit, errs);
    }
    for (name, request) in requests.entries() {
        validate_entry(name, &request, names, errs);
        let limit = limits.key(name);
        let reported = requests.with_value(request.value);
        if !limit.is_set() {
            if !allows_overcommit(name) {
                limits.required(errs, "Limit must be set for non overcommitable resources");
            }
        } else if amount(&request) != amount(&limit) && !allows_overcommit(name) {
            reported.invalid(errs, &format!("must be equal to {name} limit of {}", limit.str()));
        } else if amount(&request) > amount(&limit) {
            reported.invalid(errs, &format!("must be less than or equal to {name} limit of {}", limit.str()));
        }
        validate_hugepages(name, &request, errs);
    }
    let has = |expected: fn(&str) -> bool| {
        limits.entries().chain(requests.entries()).any(|(name, _)| expected(name))
    };
    if has(is_hugepages) && !has(|name| matches!(name, "cpu" | "memory")) {
        parent.forbidden(errs, "HugePages require cpu or memory");
    }
}

fn validate_claims(used: &FieldCursor, claims: &BTreeSet<&str>, errs: &mut ErrorList) {
    let mut requests: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for claim in used.items() {
        if is_full(errs) {
            break;
        }
        let (name, request) = (claim.field("name").str(), claim.field("request").str());
        if name.is_empty() {
            claim.required(errs, "");
            continue;
        }
        let seen = requests.entry(name).or_default();
        if seen.contains("") {
            claim.with_value(&name.into()).duplicate(errs);
        } else if request.is_empty() {
            let reported = Value::from(name);
            seen.iter().for_each(|_| claim.with_value(&reported).duplicate(errs));
            seen.insert("");
        } else {
            claim.field("request").may_be(dns_label, errs);
            if !seen.insert(request) {
                claim.with_value(&format!("{name}/{request}").into()).duplicate(errs);
            }
        }
        if !claims.contains(name) {
            let known: Vec<_> = claims.iter().copied().collect();
            let known = if known.is_empty() {
                " which is empty".to_owned()
            } else {
                format!(": {}", known.join(", "))
            };
            let msg = format!("must be one of the names in pod.spec.resourceClaims{known}");
            claim.with_value(&name.into()).not_found(errs, &msg);
        }
    }
}
