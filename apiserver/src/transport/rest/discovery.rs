//! Discovery: `/api`, `/apis` and below, unaggregated and aggregated.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use api::Resource;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::aggregator::BUILTIN_PRIORITIES;
use crate::resource_metrics as metrics;
use crate::resource_metrics::documents;
use crate::scheme::{Scheme, version_rank};
use crate::storage::is_custom;

/// The kind of an aggregated document.
pub(super) const AGGREGATED: &str = "APIGroupDiscoveryList";

/// The group and version priorities of CRDs, as upstream ranks them.
const CUSTOM_PRIORITIES: (i32, i32) = (1000, 100);

/// The named groups and their versions, in priority order.
fn groups(scheme: &Scheme) -> Vec<(String, Vec<String>)> {
    let (custom, delegates) = (scheme.custom(), scheme.delegates());
    let custom = custom.iter().map(|one| (one.group.as_str(), one.version.as_str(), CUSTOM_PRIORITIES));
    let delegates = delegates.iter().map(|one| (one.group.as_str(), one.version.as_str(), one.priorities));
    let builtin = scheme
        .enabled
        .iter()
        .map(|resource| (&*resource.group, &*resource.version, builtin_priorities(resource)));
    let mut versions: Vec<_> = builtin.collect();
    versions.dedup();
    let builtin = versions.clone();
    let is_own_version = |(group, version, _): &(&str, &str, _)| {
        !builtin.iter().any(|known| known.0 == *group && known.1 == *version)
    };
    versions.extend(custom.filter(is_own_version).chain(delegates));
    for version in scheme.resource_metrics_versions() {
        versions.push((metrics::GROUP, version, metrics::PRIORITIES));
    }
    let mut priorities: HashMap<&str, i32> = HashMap::new();
    for (group, _, (priority, _)) in &versions {
        let highest = priorities.entry(group).or_default();
        *highest = (*highest).max(*priority);
    }
    versions.sort_by(|one, other| {
        let [one, other] = [one, other].map(|(group, version, (_, priority))| {
            (Reverse(priorities[group]), *group, Reverse(*priority), version_rank(version))
        });
        one.cmp(&other)
    });

    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for (group, version, _) in versions.into_iter().filter(|(group, ..)| !group.is_empty()) {
        match groups.last_mut().filter(|(name, _)| name == group) {
            Some((_, known)) if known.iter().any(|known| known == version) => {}
            Some((_, known)) => known.push(version.to_owned()),
            None => groups.push((group.to_owned(), vec![version.to_owned()])),
        }
    }
    groups
}

/// The aggregator's own group has no APIService, and precedes all others.
fn builtin_priorities(resource: &Resource) -> (i32, i32) {
    let found = BUILTIN_PRIORITIES
        .iter()
        .find(|(group, version, ..)| *group == resource.group && *version == resource.version);
    found.map_or((i32::MAX, 0), |&(_, _, group, version)| (group, version))
}

/// The resources of a group version. A CRD cannot add to a built-in one.
fn of_version(scheme: &Scheme, group: &str, version: &str) -> Vec<Arc<Resource>> {
    let is_it = |resource: &Arc<Resource>| resource.group == group && resource.version == version;
    let builtin: Vec<_> = scheme.enabled.iter().filter(|resource| is_it(resource)).cloned().collect();
    if builtin.is_empty() { scheme.custom_of(group, is_it) } else { builtin }
}

/// The document at `/api`.
pub(super) fn core_versions(address: &str) -> Value {
    let servers = json!([{"clientCIDR": "0.0.0.0/0", "serverAddress": address}]);
    json!({"kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": servers})
}

/// The document at `/apis`.
pub(super) fn group_list(scheme: &Scheme) -> Value {
    let groups: Vec<_> =
        groups(scheme).into_iter().map(|(name, versions)| group_value(&name, &versions)).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// The document at `/apis/GROUP`.
pub(super) fn group(scheme: &Scheme, name: &str) -> Option<Value> {
    let (name, versions) = groups(scheme).into_iter().find(|(own, _)| own == name)?;
    let mut group = group_value(&name, &versions);
    group["kind"] = "APIGroup".into();
    group["apiVersion"] = "v1".into();
    Some(group)
}

fn group_value(name: &str, versions: &[String]) -> Value {
    let version = |version: &String| json!({"groupVersion": format!("{name}/{version}"), "version": version});
    let versions: Vec<_> = versions.iter().map(version).collect();
    json!({"name": name, "versions": versions, "preferredVersion": versions[0]})
}

/// The document at `/api/v1` or `/apis/GROUP/VERSION`: resources and subresources.
pub(super) fn resources(scheme: &Scheme, group: &str, version: &str) -> Option<Value> {
    if scheme.is_resource_metrics(group, version) {
        return Some(documents::resource_list(version));
    }
    let all = of_version(scheme, group, version);
    let first = all.first()?;
    let mut entries: Vec<Value> = Vec::new();
    for resource in &all {
        let mut entry = json!({"name": resource.plural, "singularName": resource.singular, "namespaced": resource.namespaced,
            "kind": resource.kind, "verbs": verbs(scheme, resource)});
        add_names(&mut entry, resource);
        if resource.verbs.iter().any(|verb| verb == "watch") {
            entry["storageVersionHash"] = storage_hash(scheme, resource).into();
        }
        entries.push(entry);
        for part in &resource.subresources {
            let name = format!("{}/{}", resource.plural, part.name);
            let mut entry = json!({"name": name, "singularName": "", "namespaced": resource.namespaced,
                "kind": part.takes.2, "verbs": part.verbs});
            if (&part.takes.0, &part.takes.1) != (&resource.group, &resource.version) {
                entry["group"] = part.takes.0.as_str().into();
                entry["version"] = part.takes.1.as_str().into();
            }
            entries.push(entry);
        }
    }
    if !is_custom(first) {
        entries.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    }
    let mut list =
        json!({"kind": "APIResourceList", "groupVersion": first.api_version(), "resources": entries});
    if !group.is_empty() {
        list["apiVersion"] = "v1".into();
    }
    Some(list)
}

/// The advertised verbs. A terminating CRD lists no writes, though updates that remove finalizers still work.
fn verbs<'a>(scheme: &Scheme, resource: &'a Resource) -> Vec<&'a String> {
    let hidden: &[&str] = if scheme.is_terminating(resource) { &["create", "update", "patch"] } else { &[] };
    resource.verbs.iter().filter(|verb| !hidden.contains(&verb.as_str())).collect()
}

/// The `storageVersionHash`, which changes with a kind's storage version.
fn storage_hash(scheme: &Scheme, resource: &Arc<Resource>) -> String {
    let stored = scheme.stored(resource);
    let text = format!("{}/{}/{}", stored.group, stored.version, stored.kind);
    STANDARD.encode(&Sha256::digest(text)[..8])
}

fn add_names(entry: &mut Value, resource: &Resource) {
    for (field, names) in [("shortNames", &resource.short_names), ("categories", &resource.categories)] {
        if !names.is_empty() {
            entry[field] = names.clone().into();
        }
    }
}

/// `/api` (for the core group) or `/apis` with everything below in one document.
pub(super) fn aggregated(scheme: &Scheme, core: bool) -> Value {
    let groups = if core { vec![(String::new(), vec!["v1".to_owned()])] } else { groups(scheme) };
    let items: Vec<_> =
        groups.iter().map(|(name, versions)| aggregated_group(scheme, name, versions)).collect();
    json!({"kind": AGGREGATED, "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items})
}

fn aggregated_group(scheme: &Scheme, name: &str, versions: &[String]) -> Value {
    let metadata = if name.is_empty() { json!({}) } else { json!({"name": name}) };
    let kind =
        |group: &str, version: &str, kind: &str| json!({"group": group, "version": version, "kind": kind});
    let resource_value = |resource: &Arc<Resource>| {
        // Custom resources state their group and version, which built-in ones leave empty.
        let own =
            if is_custom(resource) { (resource.group.as_str(), resource.version.as_str()) } else { ("", "") };
        let part_value = |part: &api::resource::Subresource| {
            let (group, version, name) = &part.takes;
            let is_own = (group, version) == (&resource.group, &resource.version);
            let (group, version) = if is_own { own } else { (group.as_str(), version.as_str()) };
            json!({"subresource": part.name, "responseKind": kind(group, version, name), "verbs": part.verbs})
        };
        let scope = if resource.namespaced { "Namespaced" } else { "Cluster" };
        let mut entry = json!({"resource": resource.plural, "responseKind": kind(own.0, own.1, &resource.kind), "scope": scope,
            "singularResource": resource.singular, "verbs": verbs(scheme, resource)});
        add_names(&mut entry, resource);
        if !resource.subresources.is_empty() {
            entry["subresources"] = resource.subresources.iter().map(part_value).collect();
        }
        entry
    };
    let delegates = scheme.delegates();
    let version_value = |version: &String| {
        if let Some(other) = delegates.iter().find(|one| one.group == name && one.version == *version) {
            return other.discovery();
        }
        if scheme.is_resource_metrics(name, version) {
            return documents::aggregated(version);
        }
        let resources: Vec<_> = of_version(scheme, name, version).iter().map(resource_value).collect();
        json!({"version": version, "resources": resources, "freshness": "Current"})
    };
    json!({"metadata": metadata, "versions": versions.iter().map(version_value).collect::<Vec<_>>()})
}

/// Encodes an unaggregated document with its keys in upstream's order, which scripts that use `grep` rely on.
pub(super) fn to_json(document: &Value, pretty: bool) -> Vec<u8> {
    let ordered = Ordered(document, &["kind", "apiVersion", "name", "versions"]);
    let text = if pretty { serde_json::to_vec_pretty(&ordered) } else { serde_json::to_vec(&ordered) };
    text.expect("a tree has string keys only")
}

/// A value, and the keys that precede the alphabetical rest.
struct Ordered<'a>(&'a Value, &'static [&'static str]);

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        const NESTED: &[&str] = &[
            "name",
            "singularName",
            "namespaced",
            "group",
            "groupVersion",
            "version",
            "versions",
            "kind",
            "verbs",
            "shortNames",
        ];
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(|item| Ordered(item, NESTED))),
            Value::Object(fields) => {
                let mut fields: Vec<_> =
                    fields.iter().map(|(key, value)| (key, Ordered(value, NESTED))).collect();
                fields.sort_by_key(|(key, _)| {
                    self.1.iter().position(|first| first == key).unwrap_or(usize::MAX)
                });
                serializer.collect_map(fields)
            }
            scalar => scalar.serialize(serializer),
        }
    }
}
