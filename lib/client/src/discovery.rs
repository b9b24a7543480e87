//! Aggregated discovery: which resources the API server serves, custom ones included. It is the input of a
//! RESTMapper.

use kube_core::{ApiResource, GroupVersionKind};
use serde::Deserialize;

use crate::{Client, Error, Target};

const AGGREGATED: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// A resource in one version.
#[derive(Clone, Debug)]
pub struct Resource {
    /// Group, version, kind and plural name.
    pub api: ApiResource,
    /// The singular name, such as `deployment`.
    pub singular: String,
    /// Short names, such as `deploy`.
    pub short_names: Vec<String>,
    /// Categories, such as `all`.
    pub categories: Vec<String>,
    /// Whether the resource is namespaced.
    pub namespaced: bool,
    /// The supported verbs, such as `list`.
    pub verbs: Vec<String>,
}

impl Resource {
    /// The collection in all namespaces.
    pub fn target(&self) -> Target {
        let ApiResource { group, version, plural, .. } = self.api.clone();
        Target { group, version, resource: plural, ..Target::default() }
    }
}

/// What the discovery documents say.
#[derive(Debug, Default)]
pub struct Discovery {
    /// Every version of every resource, a group's preferred version first.
    pub resources: Vec<Resource>,
    /// Group versions, as `metrics.k8s.io/v1beta1`, whose server is down: their resources are not known for sure.
    pub stale: Vec<String>,
}

impl Discovery {
    /// Reads `/api` and `/apis`.
    pub async fn read(client: &Client) -> Result<Self, Error> {
        let (core, groups) =
            tokio::try_join!(client.document("/api", AGGREGATED), client.document("/apis", AGGREGATED))?;
        Self::parse(&[&core, &groups])
    }

    /// Parses `APIGroupDiscoveryList` documents.
    pub fn parse(documents: &[&[u8]]) -> Result<Self, Error> {
        let mut found = Self::default();
        for document in documents {
            let list: GroupList = serde_json::from_slice(document)
                .map_err(|error| Error::Protocol(format!("discovery: {error}")))?;
            for Group { metadata: Metadata { name: group }, versions } in list.items {
                for Version { version, freshness, resources } in versions {
                    if freshness == "Stale" {
                        found.stale.push(format!("{group}/{version}"));
                    }
                    found
                        .resources
                        .extend(resources.into_iter().map(|entry| entry.into_resource(&group, &version)));
                }
            }
        }
        Ok(found)
    }
}

#[derive(Deserialize)]
struct GroupList {
    items: Vec<Group>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Group {
    metadata: Metadata,
    versions: Vec<Version>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Version {
    version: String,
    freshness: String,
    resources: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Entry {
    resource: String,
    response_kind: ResponseKind,
    scope: String,
    singular_resource: String,
    short_names: Vec<String>,
    categories: Vec<String>,
    verbs: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResponseKind {
    kind: String,
}

impl Entry {
    fn into_resource(self, group: &str, version: &str) -> Resource {
        let kind = GroupVersionKind::gvk(group, version, &self.response_kind.kind);
        Resource {
            api: ApiResource::from_gvk_with_plural(&kind, &self.resource),
            singular: self.singular_resource,
            short_names: self.short_names,
            categories: self.categories,
            namespaced: self.scope == "Namespaced",
            verbs: self.verbs,
        }
    }
}
