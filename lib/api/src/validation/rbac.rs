//! Validation of Roles, ClusterRoles and their bindings.

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{dns_subdomain, path_segment};
use super::metadata::{self, validate_selector};
use crate::json::JsonExt;
use crate::selector::Labels;

const GROUP: &str = "rbac.authorization.k8s.io";

pub(crate) fn validate_role(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    check_role(new, old, true, errs);
}

pub(crate) fn validate_cluster_role(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    check_role(new, old, false, errs);
}

fn check_role(new: &Value, old: Option<&Value>, namespaced: bool, errs: &mut ErrorList) {
    let role = FieldCursor::root(new);
    metadata::validate(&role, path_segment, errs);
    role.field("rules").items().for_each(|rule| validate_policy_rule(&rule, namespaced, errs));
    let aggregation = role.field("aggregationRule");
    if aggregation.is_set() {
        let selectors = aggregation.field("clusterRoleSelectors");
        selectors.required_if_empty(
            errs,
            "at least one clusterRoleSelector required if aggregationRule is non-nil",
        );
        for item in selectors.items() {
            validate_selector(&item, errs);
            let parsed = serde_json::from_value(item.value.clone()).ok();
            if parsed.and_then(|item| Labels::from_object(&item).ok()).is_none() {
                item.invalid_as(errs, "null", "invalid label selector.");
            }
        }
    }
    if let Some(old) = old {
        metadata::validate_update(&role, old, errs);
    }
}

fn validate_policy_rule(rule: &FieldCursor, namespaced: bool, errs: &mut ErrorList) {
    let [verbs, urls, groups, resources] =
        ["verbs", "nonResourceURLs", "apiGroups", "resources"].map(|name| rule.field(name));
    verbs.required_if_empty(errs, "verbs must contain at least one value");
    if !urls.is_empty() {
        if namespaced {
            urls.invalid(errs, "namespaced rules cannot apply to non-resource URLs");
        }
        if !groups.is_empty() || !resources.is_empty() || !rule.field("resourceNames").is_empty() {
            urls.invalid(errs, "rules cannot apply to both regular resources and non-resource URLs");
        }
        return;
    }
    groups.required_if_empty(errs, "resource rules must supply at least one api group");
    resources.required_if_empty(errs, "resource rules must supply at least one resource");
}

pub(crate) fn validate_binding(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    check_binding(new, old, &["Role", "ClusterRole"], errs);
}

pub(crate) fn validate_cluster_binding(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    check_binding(new, old, &["ClusterRole"], errs);
}

fn check_binding(new: &Value, old: Option<&Value>, kinds: &[&str], errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate(&object, path_segment, errs);
    let role = object.field("roleRef");
    let text = |name: &str| Value::from(role.value[name].str());
    role.field("apiGroup").with_value(&text("apiGroup")).may_be_one_of(&[GROUP], errs);
    role.field("kind").with_value(&text("kind")).may_be_one_of(kinds, errs);
    role.field("name").must_be(path_segment, errs);
    object.field("subjects").items().for_each(|item| validate_subject(&item, kinds.len() > 1, errs));
    let Some(old) = old else { return };
    metadata::validate_update(&object, old, errs);
    if new["roleRef"] != old["roleRef"] {
        role.invalid(errs, "cannot change roleRef");
    }
}

fn validate_subject(subject: &FieldCursor, namespaced: bool, errs: &mut ErrorList) {
    let [name, kind, group] = ["name", "kind", "apiGroup"].map(|field| subject.field(field));
    name.must_be_set(errs);
    match kind.str() {
        "ServiceAccount" => {
            name.may_be_empty_or(dns_subdomain, errs);
            if !group.is_empty() {
                group.not_supported(errs, &[""]);
            }
            if !namespaced {
                subject.field("namespace").must_be_set(errs);
            }
        }
        "User" | "Group" => group.must_be_supported(&[GROUP], errs),
        _ => kind.or_empty().not_supported(errs, &["ServiceAccount", "User", "Group"]),
    }
}
