//! Validation of PriorityClasses, RuntimeClasses, StorageClasses and VolumeAttributesClasses.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::field::{ErrorList, FieldCursor, is_full};
use super::formats::{dns_label, dns_subdomain, qualified_name};
use super::metadata::{self, validate_label_key};
use super::{resources, scheduling};
use crate::json::JsonExt;

const MAX_USER_PRIORITY: i64 = 1_000_000_000;
const SYSTEM_PRIORITIES: &[(&str, i64)] =
    &[("system-node-critical", 2_000_001_000), ("system-cluster-critical", 2_000_000_000)];
const MAX_PARAMETERS: usize = 512;
const MAX_PARAMETERS_BYTES: usize = 256 * 1024;

pub(crate) fn validate_priority_class(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let class = FieldCursor::root(new);
    let (value, policy) = (class.field("value"), class.field("preemptionPolicy"));
    if let Some(old) = old {
        metadata::validate_update(&class, old, errs);
        if value.int() != old["value"].as_i64().unwrap_or(0) {
            value.forbidden(errs, "may not be changed in an update.");
        }
        policy.immutable(&old["preemptionPolicy"], errs);
        return;
    }
    metadata::validate(&class, dns_subdomain, errs);
    let name = class.field("metadata.name");
    if name.str().starts_with("system-") {
        let msg = match SYSTEM_PRIORITIES.iter().find(|(known, _)| *known == name.str()) {
            None => Some(format!("{} is not a known system priority class", name.str())),
            Some((known, fixed)) if *fixed != value.int() => {
                Some(format!("value of {known} PriorityClass must be {fixed}"))
            }
            Some((known, _)) if class.field("globalDefault").is_true() => {
                Some(format!("globalDefault of {known} PriorityClass must be false"))
            }
            Some(_) => None,
        };
        if let Some(msg) = msg {
            let reserved =
                "priority class names with 'system-' prefix are reserved for system use only. error: ";
            name.forbidden(errs, &format!("{reserved}{msg}"));
        }
    } else if value.int() > MAX_USER_PRIORITY {
        value.forbidden(
            errs,
            &format!("maximum allowed value of a user defined priority is {MAX_USER_PRIORITY}"),
        );
    }
    if policy.is_set() {
        policy.must_be_one_of(&["PreemptLowerPriority", "Never"], errs);
    }
}

pub(crate) fn validate_runtime_class(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let class = FieldCursor::root(new);
    let handler = class.field("handler");
    metadata::validate_generic(&class, dns_subdomain, errs);
    handler.must_be(dns_label, errs);
    resources::validate_overhead(&class.field("overhead"), &new["overhead"]["podFixed"], errs);
    let scheduling = class.field("scheduling");
    metadata::validate_labels(&scheduling.field("nodeSelector"), errs);
    let tolerations = scheduling.field("tolerations");
    scheduling::validate_tolerations(&tolerations, errs);
    let mut seen = BTreeSet::new();
    for toleration in tolerations.items() {
        let key = ["key", "operator", "value", "effect"].map(|field| toleration.value[field].str());
        if !seen.insert(key) {
            toleration.duplicate(errs);
        }
    }
    if let Some(old) = old {
        metadata::validate_update(&class, old, errs);
        handler.immutable(&old["handler"], errs);
    }
}

pub(crate) fn validate_storage_class(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let class = FieldCursor::root(new);
    metadata::validate(&class, dns_subdomain, errs);
    validate_provisioner(&class.field("provisioner"), errs);
    validate_parameters(&class.field("parameters"), errs);
    if !class.field("reclaimPolicy").is_empty() {
        class.field("reclaimPolicy").may_be_one_of(&["Delete", "Retain"], errs);
    }
    class.field("volumeBindingMode").must_be_set_to(&["Immediate", "WaitForFirstConsumer"], errs);
    // Upstream's list of seen terms starts with one empty term for each term.
    let mut seen = BTreeMap::from([(BTreeMap::new(), class.field("allowedTopologies").len())]);
    for term in class.field("allowedTopologies").items() {
        validate_topology(&term, errs);
        let expressions = term.field("matchLabelExpressions");
        let requirements: BTreeMap<_, BTreeSet<_>> = expressions
            .items()
            .map(|it| (it.field("key").str(), it.field("values").strs().collect()))
            .collect();
        let times = seen.entry(requirements).or_default();
        for _ in 0..*times {
            if is_full(errs) {
                break;
            }
            expressions.with_value(&"".into()).duplicate(errs);
        }
        *times += 1;
    }
    if let Some(old) = old {
        metadata::validate_update(&class, old, errs);
        for field in ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"] {
            class.field(field).immutable(&old[field], errs);
        }
    }
}

fn validate_topology(term: &FieldCursor, errs: &mut ErrorList) {
    let mut keys = BTreeSet::new();
    for expression in term.field("matchLabelExpressions").items() {
        let (key, values) = (expression.field("key"), expression.field("values"));
        values.must_be_set(errs);
        for (value, _) in values.items_with_repeats().filter(|(_, is_repeat)| *is_repeat) {
            value.duplicate(errs);
        }
        validate_label_key(&key, errs);
        key.must_be_unique(&mut keys, errs);
    }
}

fn validate_provisioner(name: &FieldCursor, errs: &mut ErrorList) {
    if name.must_be_set(errs) {
        name.with_value(&name.str().to_lowercase().into()).may_be(qualified_name, errs);
    }
}

fn validate_parameters(parameters: &FieldCursor, errs: &mut ErrorList) {
    if parameters.len() > MAX_PARAMETERS {
        parameters.too_long(errs, MAX_PARAMETERS);
        return;
    }
    let mut size = 0;
    for (key, value) in parameters.entries() {
        if key.is_empty() {
            parameters.with_value(&"".into()).invalid(errs, "field can not be empty.");
        }
        size += key.len() + value.len();
    }
    if size > MAX_PARAMETERS_BYTES {
        parameters.too_long(errs, MAX_PARAMETERS_BYTES);
    }
}

pub(crate) fn validate_attributes_class(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let class = FieldCursor::root(new);
    metadata::validate_write(&class, old, dns_subdomain, errs);
    if let Some(old) = old {
        for field in ["driverName", "parameters"] {
            if class.value[field] != old[field] {
                class.field(field).forbidden(errs, &format!("updates to {field} are forbidden."));
            }
        }
    }
    validate_provisioner(&class.field("driverName"), errs);
    validate_parameters(&class.field("parameters"), errs);
    class.field("parameters").required_if_empty(errs, "must contain at least one key/value pair");
}
