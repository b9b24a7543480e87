//! Validation of `env`, `envFrom` and the downward API's selectors.

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{config_key, dns_label, dns_subdomain, env_name, qualified_name};
use super::volumes::validate_no_backsteps;
use crate::quantity;

const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const ENV_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// The field paths that the downward API recognizes in any context.
const KNOWN_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.serviceAccountName",
    "spec.schedulerName",
    "status.phase",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
const SIZES: &[&str] = &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

pub(super) fn validate_env(variables: &FieldCursor, errs: &mut ErrorList) {
    for variable in variables.items() {
        variable.field("name").must_be(env_name, errs);
        validate_value_from(&variable, errs);
    }
}

fn validate_value_from(variable: &FieldCursor, errs: &mut ErrorList) {
    let source = variable.field("valueFrom");
    if !source.is_set() {
        return;
    }
    let mut found = 0;
    for (field, rule) in SOURCES {
        if source.field(field).is_set() {
            found += 1;
            rule(&source.field(field), errs);
        }
    }
    let msg = match found {
        0 => {
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`"
        }
        _ if !variable.field("value").is_empty() => "may not be specified when `value` is not empty",
        1 => return,
        _ => "may not have more than one field specified at a time",
    };
    source.with_value(&Value::from("")).invalid(errs, msg);
}

type Rule = fn(&FieldCursor, &mut ErrorList);

/// The fields of `valueFrom`, each with its validator.
const SOURCES: [(&str, Rule); 5] = [
    ("fieldRef", |it, errs| validate_field_selector(it, ENV_FIELDS, errs)),
    ("resourceFieldRef", |it, errs| validate_resource_selector(it, false, errs)),
    ("configMapKeyRef", validate_key_selector),
    ("secretKeyRef", validate_key_selector),
    ("fileKeyRef", |it, errs| {
        it.field("key").must_be(env_name, errs);
        it.field("volumeName").must_be(dns_label, errs);
        if it.field("path").must_be_set(errs) {
            validate_no_backsteps(&it.field("path"), errs);
        }
    }),
];

fn validate_key_selector(selector: &FieldCursor, errs: &mut ErrorList) {
    let name = selector.field("name");
    name.or_empty().may_be(dns_subdomain, errs);
    selector.field("key").must_be(config_key, errs);
}

pub(super) fn validate_env_from(sources: &FieldCursor, errs: &mut ErrorList) {
    for source in sources.items() {
        source.field("prefix").may_be_empty_or(env_name, errs);
        let maps = ["configMapRef", "secretRef"];
        for map in maps.iter().map(|map| source.field(map)).filter(FieldCursor::is_set) {
            map.field("name").must_be(dns_subdomain, errs);
        }
        let msg = match maps.iter().filter(|map| source.field(map).is_set()).count() {
            0 => "must specify one of: `configMapRef` or `secretRef`",
            1 => continue,
            _ => "may not have more than one field specified at a time",
        };
        sources.with_value(&Value::from("")).invalid(errs, msg);
    }
}

/// Validates an `ObjectFieldSelector` against the `allowed` paths.
pub(super) fn validate_field_selector(selector: &FieldCursor, allowed: &[&str], errs: &mut ErrorList) {
    let (version, path) = (selector.field("apiVersion"), selector.field("fieldPath"));
    if !version.must_be_set(errs) || !path.must_be_set(errs) {
        return;
    }
    let (name, key) = match path.str().strip_suffix("']").and_then(|text| text.split_once("['")) {
        Some((name, key)) if !name.is_empty() => (name, Some(key)),
        _ => (path.str(), None),
    };
    // A legacy alias.
    let name = if name == "spec.host" { "spec.nodeName" } else { name };
    let unknown = match key {
        _ if version.str() != "v1" => format!("unsupported pod version: {}", version.str()),
        Some(key) if name == "metadata.annotations" => {
            return selector.with_value(&key.to_lowercase().into()).may_be(qualified_name, errs);
        }
        Some(key) if name == "metadata.labels" => {
            return selector.with_value(&key.into()).may_be(qualified_name, errs);
        }
        Some(_) => format!("field label does not support subscript: {}", path.str()),
        None if KNOWN_FIELDS.contains(&name) => {
            return path.with_value(&name.into()).may_be_one_of(allowed, errs);
        }
        None => format!("field label not supported: {}", path.str()),
    };
    path.invalid(errs, &format!("error converting fieldPath: {unknown}"));
}

/// Validates a `ResourceFieldSelector`.
pub(super) fn validate_resource_selector(selector: &FieldCursor, in_volume: bool, errs: &mut ErrorList) {
    let resource = selector.field("resource");
    let name = resource.str();
    let is_huge = name.starts_with("requests.hugepages-") || name.starts_with("limits.hugepages-");
    if in_volume && selector.field("containerName").is_empty() {
        selector.field("containerName").required(errs, "");
    } else if resource.must_be_set(errs) && !is_huge {
        resource.may_be_one_of(RESOURCES, errs);
    }
    let divisor = selector.field("divisor");
    let text = quantity::canonical(divisor.str()).unwrap_or_default();
    if matches!(text.as_str(), "" | "0") {
        return;
    }
    let sizes = SIZES.join(", ");
    let (allowed, msg) = match name {
        "limits.cpu" | "requests.cpu" => (
            &["1m", "1"][..],
            "only divisor's values 1m and 1 are supported with the cpu resource".to_owned(),
        ),
        "limits.memory" | "requests.memory" => {
            (SIZES, format!("only divisor's values {sizes} are supported with the memory resource"))
        }
        "limits.ephemeral-storage" | "requests.ephemeral-storage" => (
            SIZES,
            format!("only divisor's values {sizes} are supported with the local ephemeral storage resource"),
        ),
        _ if is_huge => {
            (SIZES, format!("only divisor's values {sizes} are supported with the hugepages resource"))
        }
        _ => return,
    };
    if !allowed.contains(&text.as_str()) {
        divisor.with_value(&name.into()).invalid(errs, &msg);
    }
}
