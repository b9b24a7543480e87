//! Matches requests against the rules and selectors of a webhook or policy (upstream's `Matcher` and
//! `EquivalentResourceMapper`).

use std::sync::Arc;

use api::Resource;
use api::json::JsonExt;
use api::selector::Labels;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;
use serde_json::Value;

use super::{Attributes, Context};
use crate::error::Error;
use crate::scheme::versions;
use crate::storage::{self, Cache, Index, Object, Term};

/// A `NamedRuleWithOperations`, already defaulted.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Rule {
    operations: Vec<String>,
    api_groups: Vec<String>,
    api_versions: Vec<String>,
    resources: Vec<String>,
    scope: String,
    /// Empty matches all names.
    resource_names: Vec<String>,
}

/// The `MatchResources` of a webhook, a policy or a binding.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Matches {
    #[serde(alias = "rules")]
    pub(super) resource_rules: Vec<Rule>,
    exclude_resource_rules: Vec<Rule>,
    match_policy: Option<String>,
    namespace_selector: Selector,
    object_selector: Selector,
}

/// A parsed label selector, or why it is invalid.
#[derive(Debug, Deserialize)]
#[serde(from = "LabelSelector")]
struct Selector(Result<Labels, String>);

impl From<LabelSelector> for Selector {
    fn from(selector: LabelSelector) -> Self {
        Self(Labels::from_object(&selector).map_err(|error| error.to_string()))
    }
}

impl Default for Selector {
    fn default() -> Self {
        Self(Ok(Labels::default()))
    }
}

impl Selector {
    fn labels(&self) -> Result<&Labels, Error> {
        self.0.as_ref().map_err(|why| Error::internal(why.clone()))
    }
}

/// Policies or webhook configurations, by the resources that their rules name.
pub(super) struct RuleIndex(Index);

/// What a rule is indexed by. Pairs of both would be quadratic in the size of the rule.
#[derive(Hash)]
enum Target<'a> {
    Resource(&'a str),
    /// All resources of a group, which may be `*`.
    Group(&'a str),
}

impl Default for RuleIndex {
    fn default() -> Self {
        Self(Index::new(targets))
    }
}

impl RuleIndex {
    /// The objects with a rule that may match a resource in any of its versions, in the order of names.
    pub(super) fn candidates(&self, cache: &Cache, resource: &Resource) -> Vec<Arc<Object>> {
        let groups = groups(resource).chain(["*"]).map(Target::Group);
        let terms = Vec::from_iter(groups.chain([Target::Resource(&resource.plural)]).map(Term::of));
        self.0.find(cache, &terms, usize::MAX)
    }
}

/// The targets of the rules of a policy or a webhook configuration. Compiles no expression.
fn targets(object: &Object) -> Vec<Term> {
    let object = object.value();
    let of_policy = object["spec"]["matchConstraints"]["resourceRules"].items();
    if of_policy.is_empty() && object["kind"].str().ends_with("Policy") {
        return vec![Term::of(Target::Group("*"))];
    }

    let mut terms = Vec::new();
    for rule in object["webhooks"].items().iter().flat_map(|hook| hook["rules"].items()).chain(of_policy) {
        let plurals = rule["resources"].items().iter().map(|pattern| split_pattern(pattern.str()).0);
        if plurals.clone().any(|plural| plural == "*") {
            terms.extend(rule["apiGroups"].items().iter().map(|group| Term::of(Target::Group(group.str()))));
        } else {
            terms.extend(plurals.map(|plural| Term::of(Target::Resource(plural))));
        }
    }
    terms
}

impl Matches {
    /// The API version that the request matches in; `None` if it does not match.
    pub(super) async fn matched_version(
        &self,
        context: &Context,
        attributes: &Attributes<'_>,
        object: &Value,
    ) -> Result<Option<Arc<Resource>>, Error> {
        if self.find(context, attributes, &self.exclude_resource_rules).is_some() {
            return Ok(None);
        }
        let matched = match &self.resource_rules[..] {
            [] => Some(attributes.resource.clone()),
            rules => self.find(context, attributes, rules),
        };
        let Some(matched) = matched else { return Ok(None) };

        let objects = self.object_selector.labels()?;
        let is_selected = |object: &Value| object.is_object() && objects.matches_object(object);
        if !objects.is_empty() && !is_selected(object) && !attributes.old.is_some_and(is_selected) {
            return Ok(None);
        }

        let namespaces = self.namespace_selector.labels()?;
        if !namespaces.is_empty() && !selects_namespace(namespaces, context, attributes, object).await? {
            return Ok(None);
        }
        Ok(Some(matched))
    }

    fn find(&self, context: &Context, attributes: &Attributes<'_>, rules: &[Rule]) -> Option<Arc<Resource>> {
        let applies = |resource: &Arc<Resource>| rules.iter().any(|rule| rule.matches(attributes, resource));
        if applies(attributes.resource) {
            return Some(attributes.resource.clone());
        }

        // Finding the alternatives takes a pass over all served resources.
        let may_apply = |rule: &Rule| {
            groups(attributes.resource).any(|group| has(&rule.api_groups, group))
                && rule.matches_request(attributes)
        };
        if self.match_policy.as_deref() == Some("Exact") || !rules.iter().any(may_apply) {
            return None;
        }
        alternatives(context, attributes.resource).into_iter().find(applies)
    }
}

/// The API groups that serve a resource.
fn groups(resource: &Resource) -> impl Iterator<Item = &str> {
    let other = match (resource.builtin_kind(), resource.group.as_str()) {
        ("Event", "") => Some("events.k8s.io"),
        ("Event", _) => Some(""),
        _ => None,
    };
    [resource.group.as_str()].into_iter().chain(other)
}

/// The other served versions of a resource.
fn alternatives(context: &Context, resource: &Resource) -> Vec<Arc<Resource>> {
    let all = groups(resource).flat_map(|group| context.scheme.of_kind(group, &resource.kind));
    all.filter(|other| other.plural == resource.plural && other.api_version() != resource.api_version())
        .collect()
}

fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|item| item == "*" || item == wanted)
}

/// Splits an entry of a rule's `resources` into resource and subresource.
fn split_pattern(pattern: &str) -> (&str, &str) {
    pattern.split_once('/').unwrap_or((pattern, ""))
}

impl Rule {
    fn matches(&self, attributes: &Attributes<'_>, resource: &Resource) -> bool {
        has(&self.api_groups, &resource.group)
            && has(&self.api_versions, &resource.version)
            && self.matches_request(attributes)
    }

    /// Whether everything but the API group and version matches.
    fn matches_request(&self, attributes: &Attributes<'_>) -> bool {
        let operation = attributes.operation.name();
        let is_resource = |pattern: &String| {
            let (plural, part) = split_pattern(pattern);
            (plural == "*" || plural == attributes.resource.plural)
                && (part == "*" || part == attributes.subresource)
        };
        // A Namespace request carries its own name as the namespace, but rules treat it as cluster-scoped.
        let is_cluster_wide = attributes.namespace.is_empty() || attributes.is_of("", "namespaces");
        let in_scope = match self.scope.as_str() {
            "Namespaced" => !is_cluster_wide,
            "Cluster" => is_cluster_wide,
            _ => true,
        };
        // A deletecollection has no name, and must not evade a rule for one of its objects.
        let name = match (attributes.name, attributes.old) {
            ("", Some(old)) => old["metadata"]["name"].str(),
            (name, _) => name,
        };
        in_scope
            && has(&self.operations, operation)
            && self.resources.iter().any(is_resource)
            && (self.resource_names.is_empty() || self.resource_names.iter().any(|listed| listed == name))
    }
}

/// Whether a selector matches the request's namespace; true if it has none.
async fn selects_namespace(
    selector: &Labels,
    context: &Context,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<bool, Error> {
    let is_namespace = attributes.is_of("", "namespaces");
    // The cache does not have the newest state of a namespace that is being written.
    if is_namespace && attributes.subresource.is_empty() && attributes.writes() {
        return Ok(selector.matches_object(object));
    }

    let name = if is_namespace { attributes.name } else { attributes.namespace };
    if name.is_empty() {
        return Ok(true);
    }
    Ok(selector.matches(storage::namespace(&context.store, &context.caches, name).await?.labels()))
}

/// Converts an object between two served versions of its kind.
pub(super) async fn convert(
    context: &Context,
    from: &Arc<Resource>,
    to: &Arc<Resource>,
    object: &Value,
) -> Result<Value, Error> {
    let is_it = object["kind"] == from.kind && object["apiVersion"] == from.api_version();
    if !is_it || from.version == to.version && from.group == to.group {
        return Ok(object.clone());
    }
    versions::convert(&context.scheme, from, to, object.clone()).await
}

/// Replaces the request's object with the one that a webhook or policy `mutated` in the `matched` version.
pub(super) async fn accept_mutation(
    context: &Context,
    attributes: &Attributes<'_>,
    matched: &Arc<Resource>,
    mutated: &Value,
    object: &mut Value,
) -> Result<(), Error> {
    let resource = attributes.resource;
    let mut mutated = convert(context, matched, resource, mutated).await?;
    // A custom resource is pruned only now, because the matched version may lack fields that the client sent.
    if storage::is_custom(resource) && object["kind"] == resource.kind {
        api::decode::prune(&mut mutated, &resource.schema).map_err(Error::internal)?;
    }

    if let Some(why) = api::apply::managed_fields_error(&mutated["metadata"]["managedFields"]) {
        let metadata = api::json::entries(&mut mutated, "metadata");
        match object["metadata"].get("managedFields") {
            Some(before) => metadata.insert("managedFields".to_owned(), before.clone()),
            None => metadata.remove("managedFields"),
        };
        attributes.warnings.add(format!(
            ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated \
             mutating admission controller; please fix your requests: {why}"
        ));
    }
    *object = mutated;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn is_candidate(plural: &str, object: Value, resource: &Resource) -> bool {
        let cache = Cache::with_objects("admissionregistration.k8s.io", plural, &[object]);
        !RuleIndex::default().candidates(&cache, resource).is_empty()
    }

    #[test]
    fn policies_and_webhooks_are_candidates_for_the_resources_that_they_may_match() {
        for (groups, resources, (group, plural), expected) in [
            (&[""][..], &["secrets", "pods"][..], ("", "pods"), true),
            (&["*"], &["pods/exec"], ("", "pods"), true),
            (&["batch", "apps"], &["*/scale"], ("apps", "deployments"), true),
            (&["apps"], &["statefulsets", "*/*"], ("apps", "deployments"), true),
            (&["*"], &["*"], ("", "pods"), true),
            (&[""], &["*"], ("events.k8s.io", "events"), true),
            (&["events.k8s.io"], &["*"], ("", "events"), true),
            (&["*"], &["secrets"], ("", "pods"), false),
            (&["apps"], &["*"], ("", "pods"), false),
        ] {
            let resource = api::resource::find(group, "v1", plural).unwrap();
            let rules = json!([{"apiGroups": ["x"], "resources": ["y"]}, {"apiGroups": groups, "resources": resources}]);
            let policy =
                json!({"metadata": {"name": "a"}, "spec": {"matchConstraints": {"resourceRules": rules}}});
            let webhooks = json!({"metadata": {"name": "a"}, "webhooks": [{}, {"rules": rules}]});

            assert_eq!(is_candidate("validatingadmissionpolicies", policy, resource), expected, "{rules}");
            assert_eq!(
                is_candidate("mutatingwebhookconfigurations", webhooks, resource),
                expected,
                "{rules}"
            );
        }
    }

    #[test]
    fn a_policy_without_rules_is_a_candidate_for_everything() {
        let pods = api::resource::find("", "v1", "pods").unwrap();
        assert!(is_candidate("validatingadmissionpolicies", json!({"metadata": {"name": "a"}}), pods));
    }
}
