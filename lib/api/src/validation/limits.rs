//! Limits that upstream does not have: on sizes, and on products of two lists.
//!
//! They are checked before all other rules, and they ratchet: an update passes unless it makes the measure larger, so
//! an object stored past a limit can still be changed and deleted.

use serde_json::Value;

use super::field::FieldCursor;
use crate::defaults::size::{MAX_CUSTOM_BYTES, MAX_CUSTOM_OBJECTS, MAX_OBJECTS, Part, Size};
use crate::json::JsonExt;
use crate::{Cause, FieldError, Resource, cel};

/// The maximum number of entries in all `matchLabelKeys` and `mismatchLabelKeys` of a pod; each becomes an expression.
pub(crate) const MAX_LABEL_KEYS: usize = 10_000;
const MAX_EPHEMERAL_CONTAINERS: usize = 1000;
/// The maximum of external IPs times ports; each pair is an entry in every proxy.
const MAX_EXTERNAL_IP_PORTS: usize = 4096;
/// A Service with at most so many external IPs may have any number of ports.
const FEW_EXTERNAL_IPS: usize = 4;
const MAX_SOURCE_RANGE_PORTS: usize = 16_384;
const MAX_IP_BLOCK_PORTS: usize = 16_384;
const MAX_SELECTOR_BYTES: usize = 128 * 1024;
const MAX_VERSIONS: usize = 128;
const MAX_PRINTER_COLUMNS: usize = 128;
const MAX_SCALE_PATH_SEGMENTS: usize = 100;
const MAX_LIST_MAP_KEYS: usize = 32;
/// The maximum cost of a CRD's patterns, in the units of [`cel::pattern_cost`].
const MAX_PATTERNS_COST: usize = 20_000_000;

const CRD: &str = "CustomResourceDefinition";
const CLAIM_SELECTORS: &str = "bytes of CEL selectors";

/// A limit on the objects of a built-in kind.
struct Limit {
    kind: &'static str,
    /// The field that is measured, and that the error names.
    field: &'static str,
    max: usize,
    /// The unit, for the error message.
    unit: &'static str,
    measure: fn(&FieldCursor) -> usize,
}

#[rustfmt::skip]
const LIMITS: &[Limit] = &[
    Limit { kind: "Pod", field: "spec", max: MAX_LABEL_KEYS, unit: "matchLabelKeys and mismatchLabelKeys", measure: |spec| count_label_keys(spec.value) },
    Limit { kind: "Pod", field: "spec.ephemeralContainers", max: MAX_EPHEMERAL_CONTAINERS, unit: "items", measure: |list| list.len() },
    Limit { kind: "Service", field: "spec.externalIPs", max: MAX_EXTERNAL_IP_PORTS, unit: "pairs of external IP and port", measure: external_ip_ports },
    Limit { kind: "Service", field: "spec.loadBalancerSourceRanges", max: MAX_SOURCE_RANGE_PORTS, unit: "pairs of source range and port", measure: source_range_ports },
    Limit { kind: "NetworkPolicy", field: "spec", max: MAX_IP_BLOCK_PORTS, unit: "pairs of ipBlock range and port in ingress and egress", measure: ip_block_ports },
    Limit { kind: "ResourceClaim", field: "spec.devices.requests", max: MAX_SELECTOR_BYTES, unit: CLAIM_SELECTORS, measure: selector_bytes },
    Limit { kind: "ResourceClaimTemplate", field: "spec.spec.devices.requests", max: MAX_SELECTOR_BYTES, unit: CLAIM_SELECTORS, measure: selector_bytes },
    Limit { kind: CRD, field: "spec.versions", max: MAX_VERSIONS, unit: "items", measure: |list| list.len() },
    Limit { kind: CRD, field: "spec.versions", max: MAX_PRINTER_COLUMNS, unit: "additionalPrinterColumns in a version", measure: printer_columns },
    Limit { kind: CRD, field: "spec.versions", max: MAX_SCALE_PATH_SEGMENTS, unit: "segments in a path of subresources.scale", measure: scale_path_segments },
    Limit { kind: CRD, field: "spec.versions", max: MAX_LIST_MAP_KEYS, unit: "x-kubernetes-list-map-keys in a list", measure: list_map_keys },
    Limit { kind: CRD, field: "spec.versions", max: MAX_PATTERNS_COST, unit: "units of estimated cost to compile all patterns", measure: patterns_cost },
];

/// Returns an error for each limit that a create or update exceeds.
pub(super) fn check(resource: &Resource, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = check_sizes(resource, new, old);
    for limit in LIMITS.iter().filter(|limit| resource.schema.source.is_none() && limit.kind == resource.kind)
    {
        let measure = |object: &Value| (limit.measure)(&FieldCursor::root(object).field(limit.field));
        if let Some(found) = excess(limit.max, new, old, measure) {
            errors.push(error(limit.field, found, limit.max, limit.unit));
        }
    }
    errors
}

/// Checks the size limits that keep defaulting from growing an object without bound.
pub(super) fn check_sizes(resource: &Resource, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    type Measure = fn(Size) -> usize;
    let limits: &[(usize, &str, Measure)] = match resource.schema.source {
        Some(_) => &[
            (MAX_CUSTOM_OBJECTS, "nested objects, defaults included", |size| size.objects),
            (MAX_CUSTOM_BYTES, "bytes, defaults included", |size| size.bytes),
        ],
        None if resource.kind == CRD => &[],
        None => &[(MAX_OBJECTS, "nested objects", |size| size.objects)],
    };
    let mut errors = Vec::new();
    for &(max, unit, measure) in limits {
        for part in Part::ALL {
            if let Some(found) = excess(max, new, old, |object| measure(part.size(object))) {
                errors.push(error(&largest_field(part, new, measure), found, max, unit));
            }
        }
    }
    errors
}

/// The measure of the new object, if it is past the limit and larger than that of the old one.
fn excess(max: usize, new: &Value, old: Option<&Value>, measure: impl Fn(&Value) -> usize) -> Option<usize> {
    Some(measure(new)).filter(|found| *found > max && old.is_none_or(|old| *found > measure(old)))
}

fn error(field: &str, found: usize, max: usize, unit: &str) -> FieldError {
    FieldError::new(Cause::TooMany, field, Some(&found.into()), &format!("must have at most {max} {unit}"))
}

/// The path of the field that holds the bulk of a part.
fn largest_field(part: Part, object: &Value, measure: fn(Size) -> usize) -> String {
    const MAX_SEGMENTS: usize = 8;
    let size = |value: &Value| measure(Size::of(value));
    let largest = part.fields(object).max_by_key(|(_, value)| size(value));
    let path = std::iter::successors(largest, |(_, value)| {
        let half = size(value) / 2;
        value.as_object()?.iter().find(|(_, inner)| size(inner) > half)
    });
    path.take(MAX_SEGMENTS).map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(".")
}

/// How many `matchLabelKeys` and `mismatchLabelKeys` a `PodSpec` has.
pub(crate) fn count_label_keys(spec: &Value) -> usize {
    let spec = FieldCursor::root(spec);
    let keys = |term: FieldCursor<'_, '_>| {
        term.field("matchLabelKeys").len() + term.field("mismatchLabelKeys").len()
    };
    let mut count: usize = spec.field("topologySpreadConstraints").items().map(keys).sum();
    for affinity in ["affinity.podAffinity", "affinity.podAntiAffinity"].map(|path| spec.field(path)) {
        let required = affinity.field("requiredDuringSchedulingIgnoredDuringExecution");
        let preferred = affinity.field("preferredDuringSchedulingIgnoredDuringExecution");
        count += required.items().map(keys).sum::<usize>();
        count += preferred.items().map(|term| keys(term.field("podAffinityTerm"))).sum::<usize>();
    }
    count
}

fn service_ports(field: &FieldCursor) -> usize {
    field.root_value()["spec"]["ports"].items().len()
}

fn external_ip_ports(addresses: &FieldCursor) -> usize {
    if addresses.len() > FEW_EXTERNAL_IPS {
        addresses.len().saturating_mul(service_ports(addresses))
    } else {
        0
    }
}

fn source_range_ports(ranges: &FieldCursor) -> usize {
    let annotation = ranges.root_value()["metadata"]["annotations"][super::services::SOURCE_RANGES].as_str();
    let count =
        if ranges.is_empty() { annotation.map_or(0, |text| text.split(',').count()) } else { ranges.len() };
    count.saturating_mul(service_ports(ranges))
}

fn ip_block_ports(spec: &FieldCursor) -> usize {
    let mut pairs = 0_usize;
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in spec.field(direction).items() {
            let peers = rule.field(peers);
            let blocks = peers.items().filter(|peer| peer.field("ipBlock").is_set());
            let ranges: usize = blocks.map(|peer| 1 + peer.field("ipBlock.except").len()).sum();
            pairs = pairs.saturating_add(ranges.saturating_mul(rule.field("ports").len().max(1)));
        }
    }
    pairs
}

fn selector_bytes(requests: &FieldCursor) -> usize {
    let bytes = |request: FieldCursor<'_, '_>| -> usize {
        request.field("selectors").items().map(|selector| selector.field("cel.expression").len()).sum()
    };
    let alternatives =
        |request: FieldCursor<'_, '_>| request.field("firstAvailable").items().map(bytes).sum::<usize>();
    requests.items().map(|request| bytes(request.field("exactly")) + alternatives(request)).sum()
}

fn printer_columns(versions: &FieldCursor) -> usize {
    versions.items().map(|version| version.field("additionalPrinterColumns").len()).max().unwrap_or_default()
}

fn scale_path_segments(versions: &FieldCursor) -> usize {
    let scales = versions.items().filter_map(|version| version.value["subresources"]["scale"].as_object());
    let paths = scales.flat_map(|scale| scale.values()).filter_map(Value::as_str);
    paths.map(|path| path.matches(['.', '/']).count()).max().unwrap_or_default()
}

fn list_map_keys(versions: &FieldCursor) -> usize {
    let keys = |schema: &Value| schema["x-kubernetes-list-map-keys"].items().len();
    schemas(versions).map(keys).max().unwrap_or_default()
}

fn patterns_cost(versions: &FieldCursor) -> usize {
    let costs = schemas(versions).filter_map(|schema| schema["pattern"].as_str()).map(cel::pattern_cost);
    usize::try_from(costs.sum::<u64>()).unwrap_or(usize::MAX)
}

/// Every schema of a CRD's versions, at any depth.
fn schemas<'v>(versions: &FieldCursor<'v, '_>) -> impl Iterator<Item = &'v Value> + use<'v> {
    let mut pending: Vec<_> =
        versions.items().map(|version| &version.value["schema"]["openAPIV3Schema"]).collect();
    std::iter::from_fn(move || {
        let schema = pending.pop()?;
        for (keyword, value) in schema.as_object().into_iter().flatten() {
            match (keyword.as_str(), value) {
                ("properties", Value::Object(fields)) => pending.extend(fields.values()),
                ("allOf" | "anyOf" | "oneOf", Value::Array(items)) => pending.extend(items),
                ("items" | "additionalProperties" | "not", _) => pending.push(value),
                _ => {}
            }
        }
        Some(schema)
    })
}
