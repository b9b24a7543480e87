//! Which requests are recorded, and how much of them: the file of `--audit-policy-file`.

use std::path::Path;

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::auth::covers_path;
use crate::request::{Access, User};
use crate::settings::read_file;

/// An audit level.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    None,
    Metadata,
    Request,
    RequestResponse,
}

/// The request stages at which an event is emitted.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub(super) enum Stage {
    RequestReceived,
    /// Only for watches and streams.
    ResponseStarted,
    ResponseComplete,
    /// Never emitted, but policies may name it.
    Panic,
}

/// An audit `Policy`. The first matching rule decides.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Policy {
    kind: String,
    api_version: String,
    #[serde(default, rename = "metadata")]
    _metadata: serde_json::Value,
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Rule {
    level: Option<Level>,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<Resources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    paths: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Resources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// The result of evaluating the policy for one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AuditConfig {
    pub(super) level: Level,
    pub(super) omit_stages: Vec<Stage>,
    pub(super) omit_managed_fields: bool,
}

impl Policy {
    pub(super) fn load(path: &Path) -> anyhow::Result<Self> {
        let text = read_file(path)?;
        Self::parse(&text).with_context(|| format!("{} is not a valid audit policy", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let policy: Self = api::yaml::from_str(text)?;
        let is_policy = policy.kind == "Policy" && policy.api_version == "audit.k8s.io/v1";
        ensure!(
            is_policy,
            "the document is a {} {}, not an audit.k8s.io/v1 Policy",
            policy.api_version,
            policy.kind
        );
        ensure!(!policy.rules.is_empty(), "rules: at least one is required");
        for (at, rule) in policy.rules.iter().enumerate() {
            ensure!(rule.level.is_some(), "rules[{at}].level: Required value");
        }
        Ok(policy)
    }

    pub(super) fn evaluate(&self, user: &User, access: &Access) -> AuditConfig {
        let rule = self.rules.iter().find(|rule| rule.matches(user, access));
        let omits = |rule: &Rule| rule.omit_managed_fields.unwrap_or(self.omit_managed_fields);
        let own = rule.map(|rule| rule.omit_stages.as_slice()).unwrap_or_default();
        AuditConfig {
            level: rule.and_then(|rule| rule.level).unwrap_or_default(),
            omit_stages: self.omit_stages.iter().chain(own).copied().collect(),
            omit_managed_fields: rule.map_or(self.omit_managed_fields, omits),
        }
    }
}

impl Rule {
    fn matches(&self, user: &User, access: &Access) -> bool {
        let includes = |list: &[String], one: &str| list.is_empty() || list.iter().any(|own| own == one);
        let in_group = self.user_groups.is_empty() || self.user_groups.iter().any(|group| user.is_in(group));
        if !includes(&self.users, &user.name) || !in_group || !includes(&self.verbs, &access.verb) {
            return false;
        }
        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            return access.is_resource()
                && includes(&self.namespaces, &access.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(|one| one.matches(access)));
        }
        let is_path = |pattern: &String| covers_path(pattern, &access.path);
        self.paths.is_empty() || (!access.is_resource() && self.paths.iter().any(is_path))
    }
}

impl Resources {
    fn matches(&self, access: &Access) -> bool {
        let is_it = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || *pattern == access.combined(),
            Some(("*", part)) => part == access.subresource,
            Some((plural, "*")) => plural == access.resource,
            Some(_) => *pattern == access.combined(),
        };
        let named = self.resource_names.is_empty() || self.resource_names.contains(&access.name);
        (self.group == "*" || self.group == access.group)
            && (self.resources.is_empty() || named && self.resources.iter().any(is_it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: &str = r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: None, users: ["system:kube-proxy"], verbs: [watch]}
- {level: None, nonResourceURLs: ["/healthz*", "/version"]}
- {level: Metadata, resources: [{group: "", resources: [secrets, "*/status"]}]}
- {level: RequestResponse, namespaces: [prod], omitStages: [ResponseStarted], omitManagedFields: true}
- {level: Request}
"#;

    #[test]
    fn the_first_matching_rule_decides() {
        let policy = Policy::parse(POLICY).unwrap();
        let level =
            |name: &str, verb: &'static str, path: &str, resource: &str, part: &str, namespace: &str| {
                let user = User { name: name.to_owned(), ..User::default() };
                let text = str::to_owned;
                let access = Access {
                    verb: verb.into(),
                    path: text(path),
                    resource: text(resource),
                    subresource: text(part),
                    namespace: text(namespace),
                    ..Access::default()
                };
                policy.evaluate(&user, &access).level
            };
        assert_eq!(level("system:kube-proxy", "watch", "", "services", "", ""), Level::None);
        assert_eq!(level("bob", "get", "/healthz/ping", "", "", ""), Level::None);
        assert_eq!(level("bob", "get", "/api", "", "", ""), Level::Request);
        assert_eq!(level("bob", "get", "", "secrets", "", "prod"), Level::Metadata);
        assert_eq!(level("bob", "update", "", "pods", "status", "prod"), Level::Metadata);
        assert_eq!(level("bob", "update", "", "pods", "", "prod"), Level::RequestResponse);
        let access =
            Access { resource: "pods".to_owned(), namespace: "prod".to_owned(), ..Access::default() };
        let config = policy.evaluate(&User::default(), &access);
        assert_eq!(config.omit_stages, [Stage::RequestReceived, Stage::ResponseStarted]);
        assert!(config.omit_managed_fields);
    }

    #[test]
    fn a_rule_without_a_level_does_not_silence_the_log() {
        let error = Policy::parse(&POLICY.replace("level: Metadata, ", "")).unwrap_err();
        assert_eq!(error.to_string(), "rules[2].level: Required value");
    }
}
