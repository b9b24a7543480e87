//! Matches requests against the rules and selectors of a webhook or policy (upstream's `Matcher` and
//! `EquivalentResourceMapper`).

use std::collections::BTreeMap;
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
use crate::storage;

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
    namespace_selector: LabelSelector,
    object_selector: LabelSelector,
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
        let selector = |selector: &LabelSelector| Labels::from_object(selector).map_err(Error::internal);
        let objects = selector(&self.object_selector)?;
        let is_selected = |object: &Value| object.is_object() && objects.matches_object(object);
        if !objects.is_empty() && !is_selected(object) && !attributes.old.is_some_and(is_selected) {
            return Ok(None);
        }
        let namespaces = selector(&self.namespace_selector)?;
        if !namespaces.is_empty()
            && let Some(labels) = namespace_labels(context, attributes, object).await?
            && !namespaces.matches(&labels)
        {
            return Ok(None);
        }
        Ok(Some(matched))
    }

    fn find(&self, context: &Context, attributes: &Attributes<'_>, rules: &[Rule]) -> Option<Arc<Resource>> {
        let applies = |resource: &Arc<Resource>| rules.iter().any(|rule| rule.matches(attributes, resource));
        if applies(attributes.resource) {
            return Some(attributes.resource.clone());
        }
        if rules.is_empty() || self.match_policy.as_deref() == Some("Exact") {
            return None;
        }
        alternatives(context, attributes.resource).into_iter().find(applies)
    }
}

/// The other served versions of a resource.
fn alternatives(context: &Context, resource: &Resource) -> Vec<Arc<Resource>> {
    let groups: &[&str] =
        if resource.builtin_kind() == "Event" { &["", "events.k8s.io"] } else { &[&resource.group] };
    let all = groups.iter().flat_map(|group| context.scheme.of_kind(group, &resource.kind));
    all.filter(|other| other.api_version() != resource.api_version()).collect()
}

impl Rule {
    fn matches(&self, attributes: &Attributes<'_>, resource: &Resource) -> bool {
        let has = |list: &[String], wanted: &str| list.iter().any(|item| item == "*" || item == wanted);
        let operation = attributes.operation.name();
        let is_resource = |pattern: &String| {
            let (plural, part) = pattern.split_once('/').unwrap_or((pattern, ""));
            (plural == "*" || plural == resource.plural) && (part == "*" || part == attributes.subresource)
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
            && has(&self.api_groups, &resource.group)
            && has(&self.api_versions, &resource.version)
            && self.resources.iter().any(is_resource)
            && (self.resource_names.is_empty() || self.resource_names.iter().any(|listed| listed == name))
    }
}

/// The labels of the request's namespace; `None` if it has none.
async fn namespace_labels(
    context: &Context,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<Option<BTreeMap<String, String>>, Error> {
    let is_namespace = attributes.is_of("", "namespaces");
    let labels = |object: &Value| {
        let labels = object["metadata"]["labels"].members();
        labels.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
    };
    // The cache does not have the newest state of a namespace that is being written.
    if is_namespace && attributes.subresource.is_empty() && attributes.writes() {
        return Ok(Some(labels(object)));
    }
    let name = if is_namespace { attributes.name } else { attributes.namespace };
    if name.is_empty() {
        return Ok(None);
    }
    Ok(Some(storage::namespace(&context.store, &context.caches, name).await?.labels().clone()))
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
