//! Validation of webhook configurations and APIServices.

use std::collections::BTreeSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_1035_label, dns_subdomain, path_segment, qualified_name};
use super::metadata::{self, validate_selector};
use crate::cel::policy::{Compiler, Purpose};
use crate::json::JsonExt;

const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];
const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const MAX_CONDITIONS: usize = 64;

/// Validates a `MutatingWebhookConfiguration` or `ValidatingWebhookConfiguration`.
pub(crate) fn validate_configuration(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_generic(&object, dns_subdomain, errs);
    let before: Vec<_> = old.iter().flat_map(|old| old["webhooks"].items().iter()).collect();
    // Ratcheting: a stored object that breaks these later rules may keep doing so.
    let no_side_effects =
        |hook: &&Value| matches!(hook["sideEffects"].as_str(), Some("None" | "NoneOnDryRun"));
    let recognized = |hook: &&Value| {
        let versions = hook["admissionReviewVersions"].as_array();
        versions
            .is_none_or(|all| all.iter().filter_map(Value::as_str).any(|it| REVIEW_VERSIONS.contains(&it)))
    };
    let (no_side_effects, recognized) = (before.iter().all(no_side_effects), before.iter().all(recognized));
    let mut names = BTreeSet::new();
    for hook in object.field("webhooks").items() {
        validate_webhook(&hook, no_side_effects, errs);
        validate_review_versions(&hook.field("admissionReviewVersions"), recognized, errs);
        let name = hook.field("name");
        if !name.is_empty() && names.contains(&name.str()) {
            name.duplicate(errs);
        }
        names.insert(name.str());
    }
}

fn validate_webhook(hook: &FieldCursor, no_side_effects: bool, errs: &mut ErrorList) {
    validate_name(&hook.field("name"), errs);
    hook.field("rules").items().for_each(|rule| validate_rule(&rule, errs));
    hook.field("failurePolicy").may_be_one_of(&["Fail", "Ignore"], errs);
    hook.field("matchPolicy").may_be_one_of(&["Equivalent", "Exact"], errs);
    let (effects, timeout) = (hook.field("sideEffects"), hook.field("timeoutSeconds"));
    let allowed: &[&str] = if no_side_effects {
        &["None", "NoneOnDryRun"]
    } else {
        &["None", "NoneOnDryRun", "Some", "Unknown"]
    };
    if !effects.is_set() {
        effects.required(errs, &format!("must specify one of {}", allowed.join(", ")));
    }
    effects.may_be_one_of(allowed, errs);
    if timeout.is_set() && !(1..=30).contains(&timeout.int()) {
        timeout.invalid(errs, "the timeout value must be between 1 and 30 seconds");
    }
    for field in ["namespaceSelector", "objectSelector"] {
        validate_selector(&hook.field(field), errs);
    }
    hook.field("reinvocationPolicy").may_be_one_of(&["IfNeeded", "Never"], errs);
    validate_client_config(&hook.field("clientConfig"), errs);
    validate_match_conditions(&hook.field("matchConditions"), &Compiler::new(false), errs);
}

/// Requires a name of at least three labels, as `hook.example.com`.
fn validate_name(name: &FieldCursor, errs: &mut ErrorList) {
    if !name.must_be_set(errs) {
        return;
    }
    let msgs = dns_subdomain(name.str());
    if !msgs.is_empty() {
        name.invalid(errs, &msgs.join(","));
    } else if name.str().split('.').count() < 3 {
        name.invalid(errs, "should be a domain with at least three segments separated by dots");
    }
}

pub(super) fn validate_review_versions(versions: &FieldCursor, recognized: bool, errs: &mut ErrorList) {
    if versions.is_empty() {
        versions.required(errs, &format!("must specify one of {}", REVIEW_VERSIONS.join(", ")));
        return;
    }
    for (version, is_repeat) in versions.items_with_repeats() {
        if is_repeat {
            version.invalid(errs, "duplicate version");
        } else {
            version.may_be(dns_1035_label, errs);
        }
    }
    if recognized && !versions.strs().any(|version| REVIEW_VERSIONS.contains(&version)) {
        versions.invalid(errs, &format!("must include at least one of {}", REVIEW_VERSIONS.join(", ")));
    }
}

/// Validates a `RuleWithOperations`, or a `NamedRuleWithOperations`.
pub(super) fn validate_rule(rule: &FieldCursor, errs: &mut ErrorList) {
    let names = rule.field("resourceNames");
    for (name, is_repeat) in names.items_with_repeats() {
        name.may_be(path_segment, errs);
        if is_repeat {
            name.duplicate(errs);
        }
    }
    let operations = rule.field("operations");
    validate_wildcard_list(&operations, "operations", errs);
    operations.items().for_each(|operation| operation.may_be_one_of(OPERATIONS, errs));
    validate_wildcard_list(&rule.field("apiGroups"), "API groups", errs);
    let versions = rule.field("apiVersions");
    validate_wildcard_list(&versions, "API versions", errs);
    versions.items().for_each(|version| {
        version.must_be_set(errs);
    });
    validate_resources(&rule.field("resources"), errs);
    rule.field("scope").may_be_one_of(&["*", "Cluster", "Namespaced"], errs);
}

/// Requires a non-empty list in which a `*` is the only item.
fn validate_wildcard_list(list: &FieldCursor, what: &str, errs: &mut ErrorList) {
    list.must_be_set(errs);
    if list.len() > 1 && list.strs().any(|item| item == "*") {
        list.invalid(errs, &format!("if '*' is present, must not specify other {what}"));
    }
}

fn validate_resources(list: &FieldCursor, errs: &mut ErrorList) {
    list.must_be_set(errs);
    let (mut whole, mut parts) = (BTreeSet::new(), BTreeSet::new());
    let mut last_is_plain = false;
    for item in list.items() {
        if !item.must_be_set(errs) {
            continue;
        }
        let text = item.str();
        let Some((resource, part)) = text.split_once('/') else {
            last_is_plain = text != "*";
            continue;
        };
        if whole.contains(&resource) {
            item.invalid(errs, &format!("if '{resource}/*' is present, must not specify {text}"));
        }
        if parts.contains(&part) {
            item.invalid(errs, &format!("if '*/{part}' is present, must not specify {text}"));
        }
        if part == "*" {
            whole.insert(resource);
        }
        if resource == "*" {
            parts.insert(part);
        }
    }
    if list.len() > 1 && list.strs().any(|item| item == "*/*") {
        list.invalid(errs, "if '*/*' is present, must not specify other resources");
    }
    if last_is_plain && list.strs().any(|item| item == "*") {
        list.invalid(errs, "if '*' is present, must not specify other resources without subresources");
    }
}

/// Validates a `WebhookClientConfig`: a URL or a Service.
pub(super) fn validate_client_config(config: &FieldCursor, errs: &mut ErrorList) {
    let (url, service) = (config.field("url"), config.field("service"));
    if url.is_set() == service.is_set() {
        config.required(errs, "exactly one of url or service is required");
    } else if url.is_set() {
        validate_url(&url, errs);
    } else {
        validate_service(&service, errs);
    }
}

fn validate_url(cursor: &FieldCursor, errs: &mut ErrorList) {
    const FORM: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = cursor.str().split_once("://").unwrap_or(("", cursor.str()));
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, _) =
        if scheme.is_empty() { ("", "") } else { rest.split_once('/').unwrap_or((rest, "")) };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let checks = [
        (scheme != "https", scheme, format!("'https' is the only allowed URL scheme{FORM}")),
        (host.is_empty(), host, format!("host must be specified{FORM}")),
        (!user.is_empty(), user, "user information is not permitted in the URL".to_owned()),
        (!fragment.is_empty(), fragment, "fragments are not permitted in the URL".to_owned()),
        (!query.is_empty(), query, "query parameters are not permitted in the URL".to_owned()),
    ];
    for (_, formatted, msg) in checks.iter().filter(|(msgs, ..)| *msgs) {
        cursor.with_value(&(*formatted).into()).invalid(errs, msg);
    }
}

fn validate_service(service: &FieldCursor, errs: &mut ErrorList) {
    // Upstream swaps the two, so that each error names the other field.
    let (name, namespace) = (service.field_as("namespace", "name"), service.field_as("name", "namespace"));
    name.must_be_set(errs);
    namespace.must_be_set(errs);
    validate_port(&service.field("port"), errs);
    let path = service.field("path");
    let text = path.str();
    if matches!(text, "" | "/") {
        return;
    }
    if text == "//" {
        path.invalid(errs, "segment[0] may not be empty");
        return;
    }
    if !text.starts_with('/') {
        path.invalid(errs, "must start with a '/'");
    }
    let steps = text.get(1..).unwrap_or_default();
    for (index, step) in steps.strip_suffix('/').unwrap_or(steps).split('/').enumerate() {
        if step.is_empty() {
            path.invalid(errs, &format!("segment[{index}] may not be empty"));
        } else {
            dns_subdomain(step)
                .iter()
                .for_each(|msg| path.invalid(errs, &format!("segment[{index}]: {msg}")));
        }
    }
}

fn validate_port(port: &FieldCursor, errs: &mut ErrorList) {
    if !(1..=65535).contains(&port.int()) {
        port.or_zero().invalid(errs, "port is not valid: must be between 1 and 65535, inclusive");
    }
}

pub(super) fn validate_match_conditions(conditions: &FieldCursor, compiler: &Compiler, errs: &mut ErrorList) {
    conditions.max_items(MAX_CONDITIONS, errs);
    let mut names = BTreeSet::new();
    for condition in conditions.items() {
        let (name, expression) = (condition.field("name"), condition.field("expression"));
        let text = expression.str().trim();
        if text.is_empty() {
            expression.required(errs, "");
        } else if let Some(error) = compiler.read(text, Purpose::Condition).error() {
            expression.with_value(&text.into()).invalid(errs, error);
        }
        name.must_be(qualified_name, errs);
        if !name.is_empty() && names.contains(&name.str()) {
            name.duplicate(errs);
        }
        names.insert(name.str());
    }
}

pub(crate) fn validate_api_service(
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
    errs: &mut ErrorList,
) {
    let object = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_generic_update(&object, old, errs);
    }
    if subresource == "status" {
        for condition in object.field("status.conditions").items() {
            condition.field("status").may_be_one_of(&["True", "False", "Unknown"], errs);
        }
        return;
    }
    let spec = object.field("spec");
    let (group, version) = (spec.field("group"), spec.field("version"));
    let needed = format!("{}.{}", version.str(), group.str());
    let name = |name: &str| match path_segment(name) {
        errs if !errs.is_empty() => errs,
        _ if name == needed => Vec::new(),
        _ => vec![format!("must be `spec.version+\".\"+spec.group`: {needed:?}")],
    };
    metadata::validate_generic(&object, name, errs);
    if !group.is_empty() {
        group.may_be(dns_subdomain, errs);
    } else if version.str() != "v1" {
        group.required(errs, "only v1 may have an empty group and it better be legacy kube");
    }
    version.or_empty().may_be(dns_1035_label, errs);
    for (field, max) in [("groupPriorityMinimum", 20000), ("versionPriority", 1000)] {
        let cursor = spec.field(field);
        if !(1..=max).contains(&cursor.int()) {
            cursor.or_zero().invalid(errs, &format!("must be positive and less than {max}"));
        }
    }
    let (service, ca, skip) =
        (spec.field("service"), spec.field("caBundle"), spec.field("insecureSkipTLSVerify"));
    if !service.is_set() {
        if !ca.is_empty() {
            let size = format!("{} bytes", (ca.len() / 4 * 3).saturating_sub(ca.str().matches('=').count()));
            ca.with_value(&size.into()).invalid(errs, "local APIServices may not have a caBundle");
        }
        if skip.is_true() {
            skip.invalid(errs, "local APIServices may not have insecureSkipTLSVerify");
        }
        return;
    }
    service.field("namespace").must_be_set(errs);
    service.field("name").must_be_set(errs);
    validate_port(&service.field("port"), errs);
    if skip.is_true() && !ca.is_empty() {
        skip.invalid(errs, "may not be true if caBundle is present");
    }
}
