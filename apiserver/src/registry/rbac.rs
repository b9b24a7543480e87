//! Privilege escalation prevention: a user grants only permissions that the user holds.

use api::Resource;
use api::json::JsonExt;
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde_json::Value;

use super::Registry;
use super::meta::{self, changes_only_collected};
use crate::auth::coverage::{MAX_STEPS, TooExpensive, missing};
use crate::auth::live_rules;
use crate::error::Error;
use crate::offload;
use crate::request::{Access, Request, User};

const GROUP: &str = "rbac.authorization.k8s.io";

/// Rejects a role or binding that gives more than the user has, unless the user may `escalate` or `bind`. Unchanged
/// rules are no exception: a label aggregates them into other roles.
pub(super) async fn check(
    registry: &Registry,
    request: &Request,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Error> {
    let (user, resource) = (&*request.user, &*request.resource);
    if user.is_in("system:masters") || old.is_some_and(|old| changes_only_collected(new, old)) {
        return Ok(());
    }
    let bypass = bypass(request, new);
    if registry.authorizer.authorize(user, &bypass).await?.allowed {
        return Ok(());
    }
    let referenced;
    let role = if is_binding(resource) {
        let (kind, namespace) = if bypass.resource == "clusterroles" {
            ("clusterroles", "")
        } else {
            ("roles", &*bypass.namespace)
        };
        let role = match registry.caches.live(GROUP, kind, namespace, &bypass.name).await {
            Err(Error::NotFound { .. }) => return Err(Error::not_found(resource, &bypass.name)),
            role => role?,
        };
        offload::charge(role.size()).await;
        referenced = role.value();
        &referenced
    } else {
        new
    };
    let held = live_rules(&registry.caches, user, &bypass.namespace).await?;
    let aggregates = aggregates(new) || old.is_some_and(aggregates);
    compare(user, &held, role, aggregates, &bypass.verb)
        .await
        .map_err(|why| Error::forbidden(resource, meta::text(new, "name"), why))
}

fn is_binding(resource: &Resource) -> bool {
    resource.kind.ends_with("Binding")
}

/// The permission that replaces the check. `escalate` is for the name in the URL, and a POST has none.
fn bypass(request: &Request, new: &Value) -> Access {
    let (resource, reference) = (&request.resource, |field: &str| new["roleRef"][field].str());
    let (verb, plural, name) = match is_binding(resource) {
        true => ("bind", format!("{}s", reference("kind").to_lowercase()), reference("name")),
        false => ("escalate", resource.plural.clone(), request.name.as_str()),
    };
    Access {
        namespace: if resource.namespaced { request.namespace.clone() } else { String::new() },
        name: name.to_owned(),
        ..Access::new(verb, GROUP, "*", &plural)
    }
}

fn aggregates(role: &Value) -> bool {
    role["aggregationRule"]["clusterRoleSelectors"].as_array().is_some_and(|list| !list.is_empty())
}

/// Fails with the reason unless `held` covers the role's rules, and everything if the role `aggregates` others.
async fn compare(
    user: &User,
    held: &[PolicyRule],
    role: &Value,
    aggregates: bool,
    verb: &str,
) -> Result<(), String> {
    // The cost is a product of list lengths, up to `MAX_STEPS` even for a small role.
    offload::charge(offload::UNKNOWN_COST).await;
    let wanted = api::decode::from_value::<Vec<PolicyRule>>(&role["rules"]);
    let wanted = wanted.map_err(|error| format!("the rules cannot be read: {error}"))?;
    let lines = missing(held, &wanted).map_err(|TooExpensive| {
        format!(
            "rules: they grant too much to be compared with the user's in {MAX_STEPS} steps: split them, or get \
             the permission to {verb}"
        )
    })?;
    if !lines.is_empty() {
        let groups = user.groups.iter().map(|group| format!("{group:?}")).collect::<Vec<_>>().join(" ");
        return Err(format!(
            "user {:?} (groups=[{groups}]) is attempting to grant RBAC permissions not currently held:\n{}",
            user.name,
            Vec::from_iter(lines).join("\n")
        ));
    }
    let all = || vec!["*".to_owned()];
    let everything = [
        PolicyRule { verbs: all(), api_groups: Some(all()), resources: Some(all()), ..PolicyRule::default() },
        PolicyRule { verbs: all(), non_resource_urls: Some(all()), ..PolicyRule::default() },
    ];
    if aggregates && !missing(held, &everything).is_ok_and(|lines| lines.is_empty()) {
        return Err("must have cluster-admin privileges to use the aggregationRule".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::request::Verb;

    #[test]
    fn only_the_garbage_collectors_changes_skip_the_check() {
        let old = json!({"metadata": {"name": "a", "finalizers": ["orphan"]}, "rules": [{"verbs": ["*"]}]});
        for (field, is_skipped) in
            [("finalizers", true), ("ownerReferences", true), ("labels", false), ("annotations", false)]
        {
            let mut new = old.clone();
            new["metadata"][field] = json!({"changed": "true"});
            assert_eq!(changes_only_collected(&new, &old), is_skipped, "{field}");
            assert_eq!(changes_only_collected(&old, &new), is_skipped, "{field}");
        }
        for field in ["rules", "aggregationRule", "subjects"] {
            let mut new = old.clone();
            new[field] = json!([{}]);
            assert!(!changes_only_collected(&new, &old), "{field}");
        }
    }

    #[test]
    fn escalate_is_asked_for_the_name_in_the_url() {
        let role = json!({"metadata": {"name": "a", "namespace": "mine"}});
        let resource = api::resource::find(GROUP, "v1", "clusterroles").unwrap();
        for (verb, name) in [(Verb::Create, ""), (Verb::Patch, "a")] {
            let access = bypass(&Request::loopback(verb, resource, "", name, &role), &role);
            assert_eq!((&*access.verb, &*access.name, &*access.namespace), ("escalate", name, ""));
        }
    }

    #[tokio::test]
    async fn aggregation_needs_every_permission_for_every_name() {
        for (names, is_allowed) in [(json!([]), true), (json!([""]), false)] {
            let held = json!([
                {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "resourceNames": names},
                {"verbs": ["*"], "nonResourceURLs": ["*"]},
            ]);
            let held: Vec<PolicyRule> = serde_json::from_value(held).unwrap();
            assert_eq!(
                compare(&User::default(), &held, &json!({}), true, "escalate").await.is_ok(),
                is_allowed
            );
        }
    }

    #[tokio::test]
    async fn unreadable_rules_are_not_taken_for_none() {
        assert!(
            compare(&User::default(), &[], &json!({"rules": [{"verbs": [1]}]}), false, "bind").await.is_err()
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_comparison_leaves_the_serving_thread() {
        let work = async { compare(&User::default(), &[], &json!({}), false, "bind").await.unwrap() };
        assert!(offload::tests::is_offloaded(work).await);
    }
}
