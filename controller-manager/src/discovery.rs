//! Which resources the API server has, custom ones included.

use client::{Client, Error, Target};
use serde::Deserialize;

const AGGREGATED: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// A resource in the version that its group prefers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiResource {
    /// The collection in all namespaces.
    pub(crate) target: Target,
    /// As `Deployment`.
    pub(crate) kind: String,
    pub(crate) namespaced: bool,
    pub(crate) verbs: Vec<String>,
}

impl ApiResource {
    pub(crate) fn can(&self, verbs: &[&str]) -> bool {
        verbs.iter().all(|verb| self.verbs.iter().any(|one| one == verb))
    }
}

/// Asks the server. Groups whose own server does not answer are left out.
pub(crate) async fn resources(client: &Client) -> Result<Vec<ApiResource>, Error> {
    let mut found = Vec::new();
    for path in ["/api", "/apis"] {
        let document = client.document(path, AGGREGATED).await?;
        found.extend(
            parse(&document).map_err(|error| Error::Protocol(format!("discovery at {path}: {error}")))?,
        );
    }
    Ok(found)
}

#[derive(Deserialize)]
struct Groups {
    items: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    #[serde(default)]
    metadata: Named,
    #[serde(default)]
    versions: Vec<Version>,
}

#[derive(Default, Deserialize)]
struct Named {
    #[serde(default)]
    name: String,
}

#[derive(Deserialize)]
struct Version {
    version: String,
    #[serde(default)]
    resources: Vec<Resource>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Resource {
    resource: String,
    #[serde(default)]
    response_kind: Kind,
    scope: String,
    #[serde(default)]
    verbs: Vec<String>,
}

#[derive(Default, Deserialize)]
struct Kind {
    #[serde(default)]
    kind: String,
}

fn parse(document: &[u8]) -> Result<Vec<ApiResource>, serde_json::Error> {
    let groups: Groups = serde_json::from_slice(document)?;
    let mut found = Vec::<ApiResource>::new();
    for group in groups.items {
        let first = found.len();
        // The preferred version comes first; later ones only add what it does not have.
        for version in group.versions {
            for resource in version.resources {
                if found[first..].iter().any(|known| known.target.resource == resource.resource) {
                    continue;
                }
                let target = Target {
                    group: group.metadata.name.clone(),
                    version: version.version.clone(),
                    resource: resource.resource,
                    ..Target::default()
                };
                let namespaced = resource.scope == "Namespaced";
                found.push(ApiResource {
                    target,
                    kind: resource.response_kind.kind,
                    namespaced,
                    verbs: resource.verbs,
                });
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recording;

    #[test]
    fn each_resource_is_found_once_in_its_preferred_version() {
        let document = recording::reference("discovery-aggregated-v2.json");
        let found = parse(&document).unwrap();
        let of = |name: &str| found.iter().filter(|one| one.target.resource == name).collect::<Vec<_>>();
        let [autoscalers] = of("horizontalpodautoscalers")[..] else { panic!("not once") };
        assert_eq!(
            (autoscalers.target.version.as_str(), autoscalers.kind.as_str()),
            ("v2", "HorizontalPodAutoscaler")
        );
        assert!(autoscalers.namespaced && autoscalers.can(&["list", "watch", "delete"]));
        assert!(!of("nodes").iter().any(|one| one.namespaced) && !of("tokenreviews")[0].can(&["list"]));
    }
}
