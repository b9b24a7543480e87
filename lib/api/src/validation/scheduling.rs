//! Validation of node selectors, affinity, taints, tolerations and topology spread constraints.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::compare::string_set;
use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain, label_value};
use super::metadata::validate_operands;
use super::metadata::{validate_label_key, validate_selector};
use crate::json::JsonExt;

const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(super) fn validate_affinity(affinity: &FieldCursor, errs: &mut ErrorList) {
    let nodes = affinity.field("nodeAffinity");
    let (required, preferred) =
        ("requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution");
    if nodes.field(required).is_set() {
        validate_node_selector(&nodes.field(required), errs);
    }
    for term in nodes.field(preferred).items() {
        validate_weight(&term, errs);
        validate_node_term(&term.field("preference"), false, errs);
    }
    for pods in ["podAffinity", "podAntiAffinity"] {
        let pods = affinity.field(pods);
        pods.field(required).items().for_each(|term| validate_pod_term(&term, errs));
        for term in pods.field(preferred).items() {
            validate_weight(&term, errs);
            validate_pod_term(&term.field("podAffinityTerm"), errs);
        }
    }
}

fn validate_weight(term: &FieldCursor, errs: &mut ErrorList) {
    let weight = term.field("weight");
    if !(1..=100).contains(&weight.int()) {
        weight.or_zero().invalid(errs, "must be in the range 1-100");
    }
}

pub(super) fn validate_node_selector(selector: &FieldCursor, errs: &mut ErrorList) {
    let terms = selector.field("nodeSelectorTerms");
    terms.required_if_empty(errs, "must have at least one node selector term");
    terms.items().for_each(|term| validate_node_term(&term, true, errs));
}

fn validate_node_term(term: &FieldCursor, check_values: bool, errs: &mut ErrorList) {
    for expression in term.field("matchExpressions").items() {
        let (operator, values) = (expression.field("operator"), expression.field("values"));
        match operator.str() {
            "Gt" | "Lt" if values.len() != 1 => {
                values.required(errs, "must be specified single value when `operator` is 'Lt' or 'Gt'");
            }
            "Gt" | "Lt" => {}
            _ if validate_operands(&expression, errs) => {}
            _ => operator.or_empty().invalid(errs, "not a valid selector operator"),
        }
        validate_label_key(&expression.field("key"), errs);
        if check_values {
            values.items().for_each(|value| value.may_be(label_value, errs));
        }
    }
    for field in term.field("matchFields").items() {
        let (operator, values, key) = (field.field("operator"), field.field("values"), field.field("key"));
        if !matches!(operator.str(), "In" | "NotIn") {
            operator.or_empty().invalid(errs, "not a valid selector operator");
        } else if values.len() != 1 {
            let msg = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            values.required(errs, msg);
        }
        if key.str() == "metadata.name" {
            values.items().for_each(|value| value.may_be(dns_subdomain, errs));
        } else {
            key.or_empty().invalid(errs, "not a valid field selector key");
        }
    }
}

fn validate_pod_term(term: &FieldCursor, errs: &mut ErrorList) {
    validate_selector(&term.field("labelSelector"), errs);
    validate_selector(&term.field("namespaceSelector"), errs);
    for namespace in term.field("namespaces").value.items() {
        term.field("namespace").with_value(namespace).may_be(dns_label, errs);
    }
    validate_label_keys(term, errs);
    let key = term.field("topologyKey");
    key.required_if_empty(errs, "can not be empty");
    validate_label_key(&key, errs);
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys` against the term's label selector.
fn validate_label_keys(term: &FieldCursor, errs: &mut ErrorList) {
    let selected = term.field("labelSelector");
    let (same, other) = (term.field("matchLabelKeys"), term.field("mismatchLabelKeys"));
    for keys in [&same, &other].into_iter().filter(|keys| !keys.is_empty()) {
        if selected.is_set() {
            keys.items().for_each(|key| validate_label_key(&key, errs));
        } else {
            keys.forbidden(errs, "must not be specified when labelSelector is not set");
        }
    }
    let mut indices = BTreeMap::new();
    for (index, key) in same.strs().enumerate() {
        indices.entry(key).or_insert(index);
    }
    let mut seen: BTreeSet<_> = selected
        .field("matchLabels")
        .value
        .as_object()
        .into_iter()
        .flat_map(|map| map.keys())
        .map(String::as_str)
        .collect();
    for expression in selected.value["matchExpressions"].items() {
        let key = expression["key"].str();
        if let Some(&index) = indices.get(key).filter(|_| seen.contains(&key)) {
            term.item(index)
                .with_value(&key.into())
                .invalid(errs, "exists in both matchLabelKeys and labelSelector");
        }
        seen.insert(key);
    }
    let mismatched = string_set(other.value);
    for key in same.items().filter(|key| mismatched.contains(key.str())) {
        key.invalid(errs, "exists in both matchLabelKeys and mismatchLabelKeys");
    }
}

pub(super) fn validate_topology_spread(constraints: &FieldCursor, errs: &mut ErrorList) {
    const POLICIES: &[&str] = &["Honor", "Ignore"];
    let mut last = BTreeMap::new();
    for (index, constraint) in constraints.items().enumerate() {
        last.insert(["topologyKey", "whenUnsatisfiable"].map(|name| constraint.field(name).str()), index);
    }
    for (index, constraint) in constraints.items().enumerate() {
        let (key, action) = (constraint.field("topologyKey"), constraint.field("whenUnsatisfiable"));
        constraint.field("maxSkew").positive(errs);
        key.required_if_empty(errs, "can not be empty");
        action.must_be_supported(&["DoNotSchedule", "ScheduleAnyway"], errs);
        if last[&[key.str(), action.str()]] > index {
            let bad_value = Value::from(format!("{{{}, {}}}", key.str(), action.str()));
            constraint.field("{topologyKey, whenUnsatisfiable}").with_value(&bad_value).duplicate(errs);
        }
        let domains = constraint.field("minDomains");
        if domains.is_set() {
            domains.positive(errs);
            if action.str() != "DoNotSchedule" {
                let msg = format!(
                    "can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {}",
                    action.str()
                );
                domains.invalid(errs, &msg);
            }
        }
        constraint.field("nodeAffinityPolicy").may_be_one_of(POLICIES, errs);
        constraint.field("nodeTaintsPolicy").may_be_one_of(POLICIES, errs);
        validate_label_keys(&constraint, errs);
        validate_selector(&constraint.field("labelSelector"), errs);
    }
}

pub(super) fn validate_tolerations(tolerations: &FieldCursor, errs: &mut ErrorList) {
    for toleration in tolerations.items() {
        let [key, operator, value, effect] =
            ["key", "operator", "value", "effect"].map(|name| toleration.field(name));
        if !key.is_empty() {
            validate_label_key(&key, errs);
        } else if operator.str() != "Exists" {
            let msg =
                "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            operator.or_empty().invalid(errs, msg);
        }
        if toleration.field("tolerationSeconds").is_set() && effect.str() != "NoExecute" {
            let msg = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            effect.or_empty().invalid(errs, msg);
        }
        match operator.str() {
            "" | "Equal" => {
                let msgs = label_value(value.str());
                if !msgs.is_empty() {
                    operator.with_value(value.value).invalid(errs, &msgs.join(";"));
                }
            }
            "Exists" if !value.is_empty() => {
                operator
                    .with_value(value.value)
                    .invalid(errs, "value must be empty when `operator` is 'Exists'");
            }
            "Exists" => {}
            "Lt" | "Gt" => operator.not_supported(errs, &["Equal", "Exists", "Lt", "Gt"]),
            _ => operator.not_supported(errs, &["Equal", "Exists"]),
        }
        if !effect.is_empty() {
            effect.may_be_one_of(EFFECTS, errs);
        }
    }
}

pub(super) fn validate_taints(taints: &FieldCursor, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for taint in taints.items() {
        let [key, value, effect] = ["key", "value", "effect"].map(|name| taint.field(name));
        validate_label_key(&key, errs);
        let msgs = label_value(value.str());
        if !msgs.is_empty() {
            value.invalid(errs, &msgs.join(";"));
        }
        effect.must_be_one_of(EFFECTS, errs);
        if !seen.insert((key.str(), effect.str())) {
            taint.duplicate_because(errs, "taints must be unique by key and effect pair");
        }
    }
}
