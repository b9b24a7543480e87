//! The default RBAC roles and bindings (upstream's `bootstrappolicy`), read from `policy.txt`.
//!
//! A line `role NAME` begins a role; `+label` marks it for aggregation, `=label` makes it the sum of the roles so
//! marked. Its rules follow, indented: verbs; groups; resources; names, or verbs; paths. A line `bind NAME ROLE
//! SUBJECT..` is a binding. Names with a slash live in a namespace. A line that ends with `if GATE` or `if RELEASE`
//! holds only with that gate on, or from that release.

use api::json::JsonExt;
use api::{Gate, Release};
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde_json::{Value, json};

const POLICY: &str = include_str!("policy.txt");
const GROUP: &str = "rbac.authorization.k8s.io";

/// Every object of the policy: ClusterRoles, Roles, ClusterRoleBindings, RoleBindings.
pub(crate) fn objects() -> Vec<Value> {
    let mut objects: Vec<Value> = Vec::new();
    for line in lines(holds) {
        if let Some(rule) = line.strip_prefix("  ") {
            let role = objects.last_mut().expect("a rule follows a role");
            role["rules"].as_array_mut().expect("roles begin with a list").push(parse_rule(rule));
            continue;
        }
        let mut words = line.split(' ');
        match (words.next(), words.next()) {
            (Some("role"), Some(name)) => objects.push(role(name, words)),
            (Some("bind"), Some(name)) => objects.push(binding(name, words)),
            _ => unreachable!("policy.txt has roles and bindings only"),
        }
    }
    objects.push(controllers(&objects));
    objects.push(controllers_binding());
    objects
}

/// The rules of `system:node`, which are the Node authorizer's static rules.
pub(super) fn node_rules() -> Vec<PolicyRule> {
    let node = objects().into_iter().find(|object| object["metadata"]["name"] == "system:node");
    let rules = node.map(|mut node| node["rules"].take()).expect("there is a role for nodes");
    serde_json::from_value(rules).expect("policy.txt has valid rules")
}

/// The lines that are in force, without their conditions. A role's condition covers its rules.
fn lines(holds: impl Fn(&str) -> bool) -> impl Iterator<Item = &'static str> {
    let mut has_role = true;
    POLICY.lines().filter_map(move |line| {
        let (line, is_on) =
            line.split_once(" if ").map_or((line, true), |(line, condition)| (line, holds(condition)));
        if !line.starts_with(' ') {
            has_role = is_on;
        }
        (is_on && has_role).then_some(line)
    })
}

fn holds(condition: &str) -> bool {
    match Gate::named(condition) {
        Some(gate) => gate.is_enabled(),
        None => condition.parse::<Release>().expect("a condition is a gate or a release").is_reached(),
    }
}

fn role<'a>(name: &str, marks: impl Iterator<Item = &'a str>) -> Value {
    let (metadata, namespaced) = metadata(name);
    let kind = if namespaced { "Role" } else { "ClusterRole" };
    let mut role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": metadata, "rules": []});
    for mark in marks {
        let label = format!("{GROUP}/{}", &mark[1..]);
        if mark.starts_with('+') {
            role["metadata"]["labels"][label] = "true".into();
        } else {
            role["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]});
            role["rules"] = Value::Null;
        }
    }
    role
}

fn binding<'a>(name: &str, mut words: impl Iterator<Item = &'a str>) -> Value {
    let (metadata, namespaced) = metadata(name);
    let (kind, role_kind) =
        if namespaced { ("RoleBinding", "Role") } else { ("ClusterRoleBinding", "ClusterRole") };
    let role = words.next().expect("a binding names its role");
    let subject = |word: &str| {
        let (kind, name) = word.split_once(':').expect("a subject has a kind");
        match kind {
            "account" => {
                let (namespace, name) = name.split_once('/').expect("an account has a namespace");
                json!({"kind": "ServiceAccount", "namespace": namespace, "name": name})
            }
            "user" => json!({"kind": "User", "apiGroup": GROUP, "name": name}),
            _ => json!({"kind": "Group", "apiGroup": GROUP, "name": name}),
        }
    };
    let mut binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": metadata,
        "roleRef": {"apiGroup": GROUP, "kind": role_kind, "name": role}});
    let subjects: Vec<_> = words.map(subject).collect();
    if !subjects.is_empty() {
        binding["subjects"] = subjects.into();
    }
    binding
}

fn metadata(name: &str) -> (Value, bool) {
    let mut metadata = json!({"name": name, "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"}});
    let Some((namespace, name)) = name.split_once('/') else { return (metadata, false) };
    metadata["namespace"] = namespace.into();
    metadata["name"] = name.into();
    (metadata, true)
}

fn parse_rule(line: &str) -> Value {
    let parts: Vec<Vec<&str>> = line.split("; ").map(|part| part.split(',').collect()).collect();
    match &parts[..] {
        [verbs, paths] => json!({"verbs": verbs, "nonResourceURLs": paths}),
        [verbs, groups, resources] => json!({"verbs": verbs, "apiGroups": groups, "resources": resources}),
        [verbs, groups, resources, names] => {
            json!({"verbs": verbs, "apiGroups": groups, "resources": resources, "resourceNames": names})
        }
        _ => unreachable!("a rule has two to four parts"),
    }
}

/// The role `windlass:controllers`: the union of upstream's controller roles, for controllers that share one user.
fn controllers(objects: &[Value]) -> Value {
    let is_controller =
        |name: &Value| name.as_str().is_some_and(|name| name.starts_with("system:controller:"));
    let roles =
        objects.iter().filter(|one| one["kind"] == "ClusterRole" && is_controller(&one["metadata"]["name"]));
    let mut rules: Vec<Value> = Vec::new();
    for rule in roles.flat_map(|role| role["rules"].items().iter()) {
        if !rules.contains(rule) {
            rules.push(rule.clone());
        }
    }
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "rules": rules, "metadata": {
        "name": "windlass:controllers", "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"}}})
}

fn controllers_binding() -> Value {
    json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "windlass:controllers", "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"}},
        "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": "windlass:controllers"},
        "subjects": [{"kind": "User", "apiGroup": GROUP, "name": "system:kube-controller-manager"}]})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_release_has_no_conditional_line() {
        assert!(lines(holds).eq(lines(|_| false)));
    }

    #[test]
    fn a_role_that_is_left_out_takes_its_rules_and_its_binding_along() {
        let mentions = |is_on: bool| lines(|_| is_on).filter(|line| line.contains("podcertificate")).count();
        assert_eq!([mentions(false), mentions(true)], [0, 4]);
    }
}
