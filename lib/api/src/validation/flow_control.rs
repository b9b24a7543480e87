//! Validation of FlowSchemas and PriorityLevelConfigurations (API Priority and Fairness).

use std::collections::BTreeSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_label, dns_subdomain};
use super::metadata;

const MAX_PRECEDENCE: i64 = 10_000;
const MAX_QUEUES: i64 = 10_000_000;
/// The bits of hash entropy available for shuffle sharding.
const HASH_BITS: f64 = 60.0;
const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(crate) fn validate_flow_schema(subresource: &str, new: &Value, _: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if subresource != "status" {
        metadata::validate(&object, dns_subdomain, errs);
        let spec = object.field("spec");
        let precedence = spec.field("matchingPrecedence");
        let precedence = precedence.or_zero();
        if precedence.int() <= 0 {
            precedence.invalid(errs, "must be a positive value");
        }
        if precedence.int() > MAX_PRECEDENCE {
            precedence.invalid(errs, &format!("must not be greater than {MAX_PRECEDENCE}"));
        }
        if precedence.int() == 1 && object.field("metadata.name").str() != "exempt" {
            precedence.invalid(errs, "only the schema named 'exempt' may have matchingPrecedence 1");
        }
        let method = spec.field("distinguisherMethod");
        if method.is_set() && !matches!(method.field("type").str(), "ByNamespace" | "ByUser") {
            method.as_field("type").not_supported(errs, &["ByNamespace", "ByUser"]);
        }
        let level = spec.field("priorityLevelConfiguration.name");
        level.required_if_empty(errs, "must reference a priority level");
        level.may_be_empty_or(dns_subdomain, errs);
        spec.field("rules").items().for_each(|rule| validate_rule(&rule, errs));
    }
    validate_conditions(&object, errs);
}

/// Requires each condition to have a unique type.
fn validate_conditions(object: &FieldCursor, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for condition in object.field("status.conditions").items() {
        let kind = condition.field("type");
        kind.must_be_unique(&mut seen, errs);
        kind.must_be_set(errs);
    }
}

fn validate_rule(rule: &FieldCursor, errs: &mut ErrorList) {
    let subjects = rule.field("subjects");
    subjects.items().for_each(|it| validate_subject(&it, errs));
    subjects.required_if_empty(errs, "subjects must contain at least one value");
    let (resources, others) = (rule.field("resourceRules"), rule.field("nonResourceRules"));
    if resources.is_empty() && others.is_empty() {
        rule.required(errs, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    for rule in resources.items() {
        validate_verbs(&rule.field("verbs"), errs);
        validate_wildcard_list(
            &rule.field("apiGroups"),
            "resource rules must supply at least one api group",
            "api groups",
            errs,
        );
        validate_wildcard_list(
            &rule.field("resources"),
            "resource rules must supply at least one resource",
            "resources",
            errs,
        );
        validate_namespaces(&rule, errs);
    }
    for rule in others.items() {
        validate_verbs(&rule.field("verbs"), errs);
        let urls = rule.field("nonResourceURLs");
        validate_wildcard_list(
            &urls,
            "nonResourceURLs must contain at least one value",
            "non-resource URLs",
            errs,
        );
        if !has_wildcard(&urls) {
            urls.items().for_each(|url| validate_url_path(&url, errs));
        }
    }
}

fn has_wildcard(list: &FieldCursor) -> bool {
    list.strs().any(|item| item == "*")
}

/// Requires a non-empty list in which a `*` is the only item.
fn validate_wildcard_list(list: &FieldCursor, if_empty: &str, what: &str, errs: &mut ErrorList) {
    if list.is_empty() {
        list.required(errs, if_empty);
    } else if list.len() > 1 && has_wildcard(list) {
        list.invalid(errs, &format!("if '*' is present, must not specify other {what}"));
    }
}

fn validate_verbs(verbs: &FieldCursor, errs: &mut ErrorList) {
    validate_wildcard_list(verbs, "verbs must contain at least one value", "verbs", errs);
    if !has_wildcard(verbs) && !verbs.strs().all(|verb| VERBS.contains(&verb)) {
        verbs.not_supported(errs, VERBS);
    }
}

fn validate_namespaces(rule: &FieldCursor, errs: &mut ErrorList) {
    let namespaces = rule.field("namespaces");
    if namespaces.is_empty() && rule.field("clusterScope").is_true() {
        return;
    }
    let if_empty = "resource rules that are not cluster scoped must supply at least one namespace";
    validate_wildcard_list(&namespaces, if_empty, "namespaces", errs);
    if has_wildcard(&namespaces) {
        return;
    }
    for namespace in namespaces.items() {
        for msg in dns_label(namespace.str()) {
            let msg = format!("each member of this list must be '*' or a DNS-1123 label; {msg}");
            namespace.invalid(errs, &msg);
        }
    }
}

fn validate_url_path(cursor: &FieldCursor, errs: &mut ErrorList) {
    let text = cursor.str();
    let stars = text.matches('*').count();
    let msg = match text {
        "" => "must not be empty",
        "/" => return,
        _ if !text.starts_with('/') => "must start with slash",
        _ if text.contains(' ') => "must not contain white-space",
        _ if text.contains("//") => "must not contain double slash",
        _ if stars > 1 || stars == 1 && !text.ends_with("/*") => "wildcard can only do suffix matching",
        _ => return,
    };
    cursor.invalid(errs, msg);
}

fn validate_subject(subject: &FieldCursor, errs: &mut ErrorList) {
    const KINDS: &[(&str, &str)] =
        &[("ServiceAccount", "serviceAccount"), ("User", "user"), ("Group", "group")];
    let kind = subject.field("kind");
    let Some((_, details)) = KINDS.iter().find(|(name, _)| *name == kind.str()) else {
        kind.or_empty().not_supported(errs, &["Group", "ServiceAccount", "User"]);
        return;
    };
    let details = subject.field(details);
    let name = details.field("name");
    if !details.is_set() {
        let msg = format!("{} is required when subject kind is '{}'", subject_field(kind.str()), kind.str());
        details.required(errs, &msg);
    } else if name.must_be_set(errs) && kind.str() == "ServiceAccount" && name.str() != "*" {
        name.may_be(dns_subdomain, errs);
    }
    if details.is_set() && kind.str() == "ServiceAccount" {
        let namespace = details.field("namespace");
        namespace.required_if_empty(errs, "must specify namespace for service account");
        namespace.may_be_empty_or(dns_label, errs);
    }
    for (other, field) in KINDS.iter().filter(|(name, _)| *name != kind.str()) {
        if subject.field(field).is_set() {
            subject
                .field(field)
                .forbidden(errs, &format!("{field} is forbidden when subject kind is not '{other}'"));
        }
    }
}

fn subject_field(kind: &str) -> &'static str {
    match kind {
        "User" => "user",
        "Group" => "group",
        _ => "serviceAccount",
    }
}

pub(crate) fn validate_priority_level(
    subresource: &str,
    new: &Value,
    _: Option<&Value>,
    errs: &mut ErrorList,
) {
    let object = FieldCursor::root(new);
    if subresource != "status" {
        metadata::validate(&object, dns_subdomain, errs);
        let spec = object.field("spec");
        let (kind, limited, exempt) = (spec.field("type"), spec.field("limited"), spec.field("exempt"));
        if (object.field("metadata.name").str() == "exempt") != (kind.str() == "Exempt") {
            kind.invalid(errs, "must be 'Exempt' if and only if `name` is 'exempt'");
        }
        match kind.str() {
            "Exempt" => {
                limited.forbidden_if_set(errs, "must be nil if the type is not Limited");
                validate_exempt(&exempt, errs);
            }
            "Limited" => {
                exempt.forbidden_if_set(errs, "must be nil if the type is Limited");
                if limited.is_set() {
                    validate_limited(&limited, errs);
                } else {
                    limited.required(errs, "must not be empty when type is Limited");
                }
            }
            _ => kind.not_supported(errs, &["Exempt", "Limited"]),
        }
    }
    validate_conditions(&object, errs);
}

fn validate_exempt(level: &FieldCursor, errs: &mut ErrorList) {
    if level.field("nominalConcurrencyShares").int() < 0 {
        level.field("nominalConcurrencyShares").invalid(errs, "must be a non-negative integer");
    }
    level.field("lendablePercent").within(0, 100, errs);
}

fn validate_limited(level: &FieldCursor, errs: &mut ErrorList) {
    let shares = level.field("nominalConcurrencyShares");
    if shares.int() < 0 {
        shares.invalid(errs, "must be a non-negative integer");
    }
    let response = level.field("limitResponse");
    let queuing = response.field("queuing");
    match response.field("type").str() {
        "Reject" if queuing.is_set() => {
            queuing.forbidden(errs, "must be nil if limited.limitResponse.type is not Limited");
        }
        "Queue" if !queuing.is_set() => {
            queuing.required(errs, "must not be empty if limited.limitResponse.type is Limited");
        }
        "Queue" => validate_queuing(&queuing, errs),
        "Reject" => {}
        _ => response.field("type").not_supported(errs, &["Queue", "Reject"]),
    }
    level.field("lendablePercent").within(0, 100, errs);
    if level.field("borrowingLimitPercent").int() < 0 {
        level.field("borrowingLimitPercent").invalid(errs, "if specified, must be a non-negative integer");
    }
}

fn validate_queuing(queuing: &FieldCursor, errs: &mut ErrorList) {
    let [length, queues, hand] = ["queueLengthLimit", "queues", "handSize"].map(|field| queuing.field(field));
    for cursor in [&length, &queues] {
        if cursor.int() <= 0 {
            cursor.or_zero().invalid(errs, "must be positive");
        }
    }
    if queues.int() > MAX_QUEUES {
        queues.invalid(errs, &format!("must not be greater than {MAX_QUEUES}"));
    }
    let (deck, size) = (queues.int(), hand.int());
    if size <= 0 {
        hand.with_value(&size.into()).invalid(errs, "must be positive");
    } else if size > deck {
        hand.invalid(errs, &format!("should not be greater than queues ({deck})"));
    } else if ((deck as f64).log2() * size as f64).ceil() > HASH_BITS {
        let msg = format!(
            "required entropy bits of deckSize {deck} and handSize {size} should not be greater than {HASH_BITS}"
        );
        hand.invalid(errs, &msg);
    }
}
