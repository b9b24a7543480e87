//! `wlctl create role`, `clusterrole`, `rolebinding` and `clusterrolebinding`.

use std::collections::{BTreeMap, HashSet};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use serde_json::{Value, json};

use super::generator::{labels, object};
use crate::commands::set::subject::SubjectArgs;
use crate::session::Session;

const GROUP: &str = "rbac.authorization.k8s.io";
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const RESOURCE_VERBS: [&str; 14] = [
    "*",
    "get",
    "list",
    "watch",
    "create",
    "update",
    "patch",
    "delete",
    "deletecollection",
    "proxy",
    "use",
    "bind",
    "escalate",
    "impersonate",
];
const URL_VERBS: [&str; 8] = ["*", "get", "post", "put", "delete", "patch", "head", "options"];
/// Resources that can be impersonated but are not served, by group and resource.
const IDENTITIES: [(&str, &str); 4] = [
    ("", "users"),
    ("", "groups"),
    ("authentication.k8s.io", "userextras"),
    ("authentication.k8s.io", "uids"),
];

#[derive(Args, Debug)]
pub(super) struct RuleArgs {
    /// The verbs that the role allows.
    #[arg(long, value_delimiter = ',')]
    verb: Vec<String>,
    /// The resources that the role applies to.
    #[arg(long, value_delimiter = ',', value_name = "RESOURCE[.GROUP][/SUBRESOURCE]")]
    resource: Vec<String>,
    /// Restrict the role to objects with this name; may be repeated.
    #[arg(long, value_name = "NAME")]
    resource_name: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct ClusterRoleArgs {
    #[command(flatten)]
    rule: RuleArgs,
    /// Non-resource URLs that the role applies to, such as /metrics.
    #[arg(long, value_delimiter = ',', value_name = "PATH")]
    non_resource_url: Vec<String>,
    /// Aggregate the ClusterRoles with these labels instead of listing rules.
    #[arg(long, value_name = "LABELS")]
    aggregation_rule: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct BindingArgs {
    /// The ClusterRole to grant.
    #[arg(long, value_name = "NAME")]
    clusterrole: Option<String>,
    #[command(flatten)]
    subjects: SubjectArgs,
}

#[derive(Args, Debug)]
pub(super) struct RoleBindingArgs {
    /// The Role to grant.
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    #[command(flatten)]
    binding: BindingArgs,
}

impl RuleArgs {
    pub(super) async fn generate(&self, session: &Session, name: &str) -> Result<Value> {
        let verbs = self.verbs()?;
        ensure!(!self.resource.is_empty(), "at least one resource must be specified");
        Ok(object(API_VERSION, "Role", name, json!({"rules": self.rules(session, &verbs).await?})))
    }

    fn verbs(&self) -> Result<Vec<&str>> {
        ensure!(!self.verb.is_empty(), "at least one verb must be specified");
        Ok(if self.verb.iter().any(|verb| verb == "*") { vec!["*"] } else { distinct(&self.verb) })
    }

    /// Builds one rule for each API group.
    async fn rules(&self, session: &Session, verbs: &[&str]) -> Result<Vec<Value>> {
        for verb in verbs.iter().filter(|verb| !self.resource.is_empty() && !RESOURCE_VERBS.contains(verb)) {
            eprintln!("Warning: '{verb}' is not a standard resource verb");
        }
        let mut groups = BTreeMap::<String, Vec<String>>::new();
        for word in &self.resource {
            let (full_name, subresource) = word.split_at(word.find('/').unwrap_or(word.len()));
            let (mut resource, mut group) = full_name.split_once('.').unwrap_or((full_name, ""));
            ensure!(!resource.is_empty(), "resource must be specified if apiGroup/subresource specified");
            if resource != "*" && !IDENTITIES.contains(&(group, resource)) {
                let [kind] = session.kinds().await?.resolve(full_name).unwrap_or_default()[..] else {
                    let place = if group.is_empty() { String::new() } else { format!(" in group {group:?}") };
                    bail!("the server doesn't have a resource type {resource:?}{place}");
                };
                (resource, group) = (&kind.plural, &kind.group);
            }
            if let Some(verb) = verbs.iter().find(|verb| resource != "*" && !applies(verb, group, resource)) {
                bail!("can not perform '{verb}' on '{resource}' in group '{group}'");
            }
            groups.entry(group.to_owned()).or_default().push(format!("{resource}{subresource}"));
        }
        let names = distinct(&self.resource_name);
        let rule = |(group, resources): (&String, &Vec<String>)| json!({"verbs": verbs, "apiGroups": [group], "resources": distinct(resources), "resourceNames": names});
        Ok(groups.iter().map(rule).collect())
    }
}

impl ClusterRoleArgs {
    pub(super) async fn generate(&self, session: &Session, name: &str) -> Result<Value> {
        let (rule, urls) = (&self.rule, distinct(&self.non_resource_url));
        if !self.aggregation_rule.is_empty() {
            ensure!(
                [&self.non_resource_url, &rule.verb, &rule.resource, &rule.resource_name]
                    .iter()
                    .all(|list| list.is_empty()),
                "aggregation rule must be specified without nonResourceURLs, verbs, resources or resourceNames"
            );
            let selectors = json!([{"matchLabels": labels(&self.aggregation_rule.join(","))?}]);
            return Ok(object(
                API_VERSION,
                "ClusterRole",
                name,
                json!({"aggregationRule": {"clusterRoleSelectors": selectors}}),
            ));
        }
        let verbs = rule.verbs()?;
        ensure!(
            !rule.resource.is_empty() || !urls.is_empty(),
            "one of resource or nonResourceURL must be specified"
        );
        let mut rules = rule.rules(session, &verbs).await?;
        for url in &urls {
            if let Some(verb) = verbs.iter().find(|verb| !URL_VERBS.contains(verb)) {
                bail!("invalid verb: '{verb}' for nonResourceURL");
            }
            ensure!(*url == "*" || url.starts_with('/'), "nonResourceURL should start with /");
            let is_prefix = !url.strip_suffix('*').unwrap_or(url).contains('*');
            ensure!(is_prefix, "nonResourceURL only supports wildcard matches when '*' is at the end");
        }
        rules.extend((!urls.is_empty()).then(|| json!({"verbs": verbs, "nonResourceURLs": urls})));
        Ok(object(API_VERSION, "ClusterRole", name, json!({"rules": rules})))
    }
}

impl BindingArgs {
    pub(super) fn generate(&self, name: &str) -> Result<Value> {
        let role = self.clusterrole.as_ref().context("required flag(s) \"clusterrole\" not set")?;
        self.binding("ClusterRoleBinding", name, "ClusterRole", role)
    }

    fn binding(&self, kind: &str, name: &str, role_kind: &str, role: &str) -> Result<Value> {
        let role = json!({"apiGroup": GROUP, "kind": role_kind, "name": role});
        Ok(object(API_VERSION, kind, name, json!({"roleRef": role, "subjects": self.subjects.subjects("")?})))
    }
}

impl RoleBindingArgs {
    pub(super) fn generate(&self, name: &str) -> Result<Value> {
        match (&self.role, &self.binding.clusterrole) {
            (Some(role), None) => self.binding.binding("RoleBinding", name, "Role", role),
            (None, Some(role)) => self.binding.binding("RoleBinding", name, "ClusterRole", role),
            _ => bail!("exactly one of clusterrole or role must be specified"),
        }
    }
}

/// Whether a verb is meaningful for a resource: `bind`, `escalate` and `impersonate` apply to only a few.
fn applies(verb: &str, group: &str, resource: &str) -> bool {
    match verb {
        "bind" | "escalate" => group == GROUP && matches!(resource, "roles" | "clusterroles"),
        "impersonate" => {
            IDENTITIES.contains(&(group, resource)) || (group, resource) == ("", "serviceaccounts")
        }
        _ => true,
    }
}

fn distinct(words: &[String]) -> Vec<&str> {
    let mut seen = HashSet::new();
    words.iter().map(String::as_str).filter(|word| seen.insert(*word)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_words_are_dropped_at_linear_cost() {
        assert_eq!(distinct(&["b", "a", "b"].map(str::to_owned)), ["b", "a"]);
        let input = |size: usize| (0..size).map(|at| at.to_string()).collect::<Vec<_>>();
        extremes::assert_linear("create role", 500, input, |words| distinct(words).len());
    }
}
