//! Aggregated ClusterRoles: their rules are those of all roles that their selectors select. Upstream:
//! `ClusterRoleAggregationController` (`syncClusterRole`).
//!
//! Reads cluster roles.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use api::selector::Labels;
use client::{Change, Error, Next, Object};
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};

use crate::context::Context;
use crate::object_meta::CachedObject;
use crate::setup::Setup;
use crate::{batch, selection};

const NAME: &str = "clusterrole-aggregation-controller";

/// The role with its aggregated rules; `None` if it has them.
fn plan(role: &ClusterRole, all: &[Arc<ClusterRole>]) -> Option<ClusterRole> {
    let selectors = role.aggregation_rule.as_ref()?.cluster_role_selectors.as_deref().unwrap_or_default();
    let (mut rules, mut seen_roles, mut seen_rules) =
        (Vec::<PolicyRule>::new(), HashSet::new(), HashSet::new());
    for selector in selectors.iter().filter_map(|selector| Labels::from_object(selector).ok()) {
        let selected = all.iter().filter(|other| {
            other.name() != role.name()
                && selector.matches(other.metadata.labels.as_ref().unwrap_or(&BTreeMap::new()))
        });
        let unseen = selected.filter(|other| seen_roles.insert(Arc::as_ptr(other)));
        for rule in unseen.flat_map(|other| other.rules.iter().flatten()) {
            let PolicyRule { api_groups, non_resource_urls, resource_names, resources, verbs } = rule;
            if seen_rules.insert((api_groups, non_resource_urls, resource_names, resources, verbs)) {
                rules.push(rule.clone());
            }
        }
    }
    let is_same = role.rules.as_deref().unwrap_or_default() == rules;
    (!is_same).then(|| ClusterRole { rules: Some(rules), ..role.clone() })
}

fn may_include(role: &ClusterRole, part: &ClusterRole) -> bool {
    let mut selectors =
        role.aggregation_rule.iter().flat_map(|rule| rule.cluster_role_selectors.iter().flatten());
    selectors.any(|selector| selection::may_select(selector, part.meta_ref().labels))
}

pub(super) fn register(setup: &mut Setup) {
    let queue =
        super::queue_where(&mut setup.informers.cluster_roles, |role| role.aggregation_rule.is_some());
    let aggregated = setup.caches.cluster_roles.index(|role| role.aggregation_rule.as_ref().map(|_| ""));
    setup.watch(&queue, move |change: &Change<ClusterRole>, queue, _| {
        for role in aggregated.get("") {
            if change.old.iter().chain(&change.new).any(|part| may_include(&role, part)) {
                batch::add(queue, role.key(), role.rules.as_ref().map_or(0, Vec::len));
            }
        }
    });

    let ctx = setup.context(NAME);
    setup.workers(NAME, 1, &queue).sync_objects(ctx, sync);
}

async fn sync(ctx: Arc<Context>, role: Arc<ClusterRole>) -> Result<Next, Error> {
    if let Some(updated) = plan(&role, &ctx.caches.cluster_roles.list()) {
        ctx.update(&updated).await?;
    }
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_role_gathers_the_rules_of_those_it_selects() {
        let role = |name: &str, label: &str, verbs: &[&str]| {
            let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": verbs}]);
            let role = json!({"metadata": {"name": name, "labels": {"to": label}}, "rules": rules});
            Arc::new(serde_json::from_value::<ClusterRole>(role).unwrap())
        };
        let selector = json!({"clusterRoleSelectors": [{"matchLabels": {"to": "edit"}}]});
        let edit =
            json!({"metadata": {"name": "edit", "labels": {"to": "edit"}}, "aggregationRule": selector});
        let edit: ClusterRole = serde_json::from_value(edit).unwrap();
        let all = [
            role("a", "edit", &["get"]),
            role("b", "edit", &["get"]),
            role("c", "edit", &["list"]),
            role("d", "view", &["watch"]),
        ];
        let made = plan(&edit, &all).unwrap();
        let verbs: Vec<_> = made.rules.iter().flatten().map(|rule| rule.verbs.join(",")).collect();
        assert_eq!(verbs, ["get", "list"]);
        assert!(plan(&made, &all).is_none());
    }
}
