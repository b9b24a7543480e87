//! OpenAPI documents of what is served, made when asked for.
//!
//! [`operations`] says what can be done with a resource, [`components`] what its objects look like;
//! both come out in version 2 and version 3 of the specification.

mod binary;
mod components;
mod operations;
mod parameters;
mod paths;
mod roots;

pub use binary::{MEDIA_TYPE, v2_binary};

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::Resource;
use components::Components;
use roots::{Root, roots};

/// Raise it when the same resources give other documents: clients keep them by hash.
const FORMAT: &str = concat!(env!("CARGO_PKG_VERSION"), "/4");

/// Which version of the specification a document follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    V2,
    V3,
}

/// The index of `/openapi/v3`: where the document of each group version is, with a hash by which
/// clients know whether they have it already.
pub fn v3_index(resources: &[Arc<Resource>]) -> Vec<u8> {
    let mut groups: BTreeMap<String, Vec<&Arc<Resource>>> = BTreeMap::new();
    for resource in resources {
        groups.entry(place(resource)).or_default().push(resource);
    }
    let roots = roots(resources).into_iter().map(|root| (root.place, Vec::new()));
    let paths: Map<String, Value> = groups
        .into_iter()
        .chain(roots)
        .map(|(place, resources)| {
            let url = format!("/openapi/v3/{place}?hash={}", hash(&resources));
            (place, json!({"serverRelativeURL": url}))
        })
        .collect();
    json!({"paths": paths}).to_string().into_bytes()
}

/// The document of a group version, `place` as `api/v1` or `apis/apps/v1`, or of a path above them. None if nothing is
/// there.
pub fn v3(resources: &[Arc<Resource>], place: &str) -> Option<Vec<u8>> {
    let served: Vec<_> = resources.iter().filter(|resource| self::place(resource) == place).collect();
    let roots: Vec<_> = roots(resources).into_iter().filter(|root| root.place == place).collect();
    let (paths, schemas) = document(&served, &roots, Dialect::V3)?;
    let document = json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": "1.36"},
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"BearerToken": security()}},
        "security": [{"BearerToken": []}],
    });
    Some(document.to_string().into_bytes())
}

/// The one document of `/openapi/v2`.
pub fn v2(resources: &[Arc<Resource>]) -> Vec<u8> {
    let (paths, definitions) =
        document(&resources.iter().collect::<Vec<_>>(), &roots(resources), Dialect::V2).unwrap_or_default();
    let document = json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": "1.36"},
        "paths": paths,
        "definitions": definitions,
        "securityDefinitions": {"BearerToken": security()},
        "security": [{"BearerToken": []}],
    });
    document.to_string().into_bytes()
}

fn security() -> Value {
    json!({"description": "Bearer Token authentication", "in": "header", "name": "authorization", "type": "apiKey"})
}

/// Where the resource's group version stands below `/` and `/openapi/v3/`.
fn place(resource: &Resource) -> String {
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    format!("{root}/{}", resource.api_version())
}

fn hash(resources: &[&Arc<Resource>]) -> String {
    let mut hash = Sha256::new();
    hash.update(FORMAT);
    for resource in resources {
        hash.update(format!("{}{:?}{:?}", resource.kind, resource.verbs, resource.subresources));
        if let Some(source) = &resource.schema.source {
            hash.update(source.to_string());
        }
    }
    hash.finalize().iter().map(|byte| format!("{byte:02X}")).collect()
}

/// Paths and types.
fn document(
    resources: &[&Arc<Resource>],
    roots: &[Root],
    dialect: Dialect,
) -> Option<(Map<String, Value>, Map<String, Value>)> {
    if resources.is_empty() && roots.is_empty() {
        return None;
    }
    let mut components = Components::new(dialect, resources);
    let item = |root: &Root| (format!("/{}/", root.place), root.render(&mut components));
    let mut paths: Map<_, _> = roots.iter().map(item).collect();
    for resource in resources {
        let place = place(resource);
        // Custom kinds are described by what clients do with them.
        let is_custom = resource.schema.source.is_some();
        if !is_custom {
            paths.entry(format!("/{place}/")).or_insert_with(|| paths::discovery(resource, &mut components));
        }
        for (path, operations) in operations::of(resource) {
            if is_custom && path.starts_with("watch/") {
                continue;
            }
            let item = paths::render(&path, operations, resource, &mut components);
            paths.insert(format!("/{place}/{path}"), item);
        }
    }
    Some((paths, components.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builtin;

    fn parse(document: Vec<u8>) -> Value {
        serde_json::from_slice(&document).unwrap()
    }

    #[test]
    fn documents_have_what_kubectl_looks_for() {
        let index = parse(v3_index(builtin()));
        let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
        assert!(url.starts_with("/openapi/v3/apis/apps/v1?hash="), "{url}");
        let apps = parse(v3(builtin(), "apis/apps/v1").unwrap());
        let patch = &apps["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
        assert!(patch["parameters"].as_array().unwrap().iter().any(|p| p["name"] == "fieldValidation"));
        let schemas = &apps["components"]["schemas"];
        let container = &schemas["io.k8s.api.core.v1.Container"];
        assert_eq!(container["properties"]["env"]["x-kubernetes-patch-merge-key"], "name");
        assert!(
            container["properties"]["image"]["description"]
                .as_str()
                .unwrap()
                .starts_with("Container image name")
        );
        assert_eq!(
            container["properties"]["imagePullPolicy"]["enum"],
            json!(["Always", "IfNotPresent", "Never"])
        );
        assert!(v3(builtin(), "apis/none/v1").is_none());
        for place in index["paths"].as_object().unwrap().keys() {
            assert!(v3(builtin(), place).is_some(), "{place}");
        }

        // Custom kinds know no strategic merge patch, and kubectl must not try one.
        let mut custom = Resource::clone(crate::resource::find("", "v1", "configmaps").unwrap());
        custom.group = "example.com".to_owned();
        custom.schema = std::sync::Arc::new(crate::Schema::custom(&serde_json::json!({"type": "object"})));
        let own = parse(v3(&[custom.into()], "apis/example.com/v1").unwrap()).to_string();
        assert!(own.contains("application/merge-patch+json") && !own.contains("strategic-merge-patch"));
    }
}
