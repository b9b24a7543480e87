//! Matches a request to a FlowSchema.

use std::sync::Arc;

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, PolicyRulesWithSubjects, Subject};

use super::LevelUids;
use crate::request::{Access, User};

/// A FlowSchema whose priority level exists.
#[derive(Debug)]
pub(super) struct Schema {
    object: Arc<FlowSchema>,
    pub(super) level: Arc<str>,
    pub(super) level_uid: Arc<str>,
    pub(super) precedence: i32,
}

impl Schema {
    /// `None` if its priority level is not among `levels`.
    pub(super) fn new(object: Arc<FlowSchema>, levels: &LevelUids) -> Option<Self> {
        let spec = object.spec.as_ref()?;
        let (level, level_uid) = levels.get_key_value(spec.priority_level_configuration.name.as_str())?;
        let precedence = spec.matching_precedence.unwrap_or(1000);
        Some(Self { object, level: level.clone(), level_uid: level_uid.clone(), precedence })
    }

    pub(super) fn name(&self) -> &str {
        self.object.metadata.name.as_deref().unwrap_or_default()
    }

    pub(super) fn uid(&self) -> &str {
        self.object.metadata.uid.as_deref().unwrap_or_default()
    }

    pub(super) fn matches(&self, user: &User, access: &Access) -> bool {
        self.object.spec.iter().flat_map(|spec| spec.rules.iter().flatten()).any(|rule| {
            rule.subjects.iter().any(|subject| is_subject(subject, user))
                && if access.is_resource() {
                    matches_resource(rule, access)
                } else {
                    matches_path(rule, access)
                }
        })
    }

    /// The flow distinguisher of a request.
    pub(super) fn distinguisher<'a>(&self, user: &'a User, access: &'a Access) -> &'a str {
        let method = self.object.spec.as_ref().and_then(|spec| spec.distinguisher_method.as_ref());
        match method.map_or("", |method| method.type_.as_str()) {
            "ByUser" => &user.name,
            "ByNamespace" => &access.namespace,
            _ => "",
        }
    }
}

fn is_subject(subject: &Subject, user: &User) -> bool {
    if let Some(one) = &subject.user {
        return one.name == "*" || one.name == user.name;
    }
    if let Some(group) = &subject.group {
        return group.name == "*" || user.is_in(&group.name);
    }
    subject.service_account.as_ref().is_some_and(|account| {
        let own = user.name.strip_prefix("system:serviceaccount:").and_then(|name| name.split_once(':'));
        own.is_some_and(|(namespace, name)| {
            namespace == account.namespace && (account.name == "*" || name == account.name)
        })
    })
}

fn has(list: &[String], one: &str) -> bool {
    list.iter().any(|own| own == "*" || own == one)
}

fn matches_resource(rule: &PolicyRulesWithSubjects, access: &Access) -> bool {
    rule.resource_rules.iter().flatten().any(|rule| {
        has(&rule.verbs, &access.verb)
            && has(&rule.resources, &access.combined())
            && has(&rule.api_groups, &access.group)
            && match access.namespace.as_str() {
                "" => rule.cluster_scope == Some(true),
                namespace => rule.namespaces.as_ref().is_some_and(|list| has(list, namespace)),
            }
    })
}

fn matches_path(rule: &PolicyRulesWithSubjects, access: &Access) -> bool {
    let is_path = |pattern: &String| {
        let prefix = pattern.trim_end_matches('*').trim_end_matches('/');
        pattern == "*"
            || *pattern == access.path
            || access.path.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'))
    };
    rule.non_resource_rules
        .iter()
        .flatten()
        .any(|rule| has(&rule.verbs, &access.verb) && rule.non_resource_urls.iter().any(is_path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn subjects_and_rules_must_both_match() {
        let schema: FlowSchema = serde_json::from_value(json!({"metadata": {"name": "s"}, "spec": {
            "priorityLevelConfiguration": {"name": "l"}, "distinguisherMethod": {"type": "ByNamespace"},
            "rules": [{"subjects": [{"kind": "ServiceAccount", "serviceAccount": {"namespace": "kube-system", "name": "*"}}],
                "resourceRules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["*"]}],
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz"]}]}]}}))
        .unwrap();
        let schema = Schema::new(Arc::new(schema), &LevelUids::from([("l".into(), "u".into())])).unwrap();
        let fits = |user: &str, path: &str, resource: &str, namespace: &str| {
            let user = User { name: user.to_owned(), ..User::default() };
            let access = Access {
                verb: "get".into(),
                path: path.to_owned(),
                resource: resource.to_owned(),
                namespace: namespace.to_owned(),
                ..Access::default()
            };
            schema.matches(&user, &access).then(|| schema.distinguisher(&user, &access).to_owned())
        };
        let account = "system:serviceaccount:kube-system:a";
        assert_eq!(fits(account, "", "pods", "x").as_deref(), Some("x"));
        assert_eq!(fits(account, "", "pods", ""), None, "cluster scope needs clusterScope");
        assert_eq!(fits(account, "", "secrets", "x"), None);
        assert_eq!(fits("system:serviceaccount:other:a", "", "pods", "x"), None);
        assert!(fits(account, "/healthz/ping", "", "").is_some());
        assert_eq!(fits(account, "/healthzz", "", ""), None);
    }
}
