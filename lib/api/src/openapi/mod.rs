//! Builds the OpenAPI v2 and v3 documents of the served resources on demand (the counterpart of kube-openapi).
//!
//! `operations` lists a resource's paths and methods, and `components` its schemas.

mod binary;
mod components;
mod operations;
mod parameters;
mod paths;
mod roots;

pub use binary::{MEDIA_TYPE, v2_binary};

use std::collections::BTreeMap;
use std::sync::Arc;

use release::Release;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::Resource;
use components::Components;
use roots::{Root, roots};

/// Increment this when the same resources yield different documents: clients cache them by hash.
const FORMAT: &str = concat!(env!("CARGO_PKG_VERSION"), "/5");

/// Which version of the specification a document follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SpecVersion {
    V2,
    V3,
}

/// The index at `/openapi/v3`: the URL of each group version's document, with a hash for client caches.
pub fn v3_index(resources: &[Arc<Resource>]) -> Vec<u8> {
    let mut groups: BTreeMap<String, Vec<&Arc<Resource>>> = BTreeMap::new();
    for resource in resources {
        groups.entry(group_version_path(resource)).or_default().push(resource);
    }
    let roots = roots(resources).into_iter().map(|root| (root.path, Vec::new()));
    let paths: Map<String, Value> = groups
        .into_iter()
        .chain(roots)
        .map(|(path, resources)| {
            let url = format!("/openapi/v3/{path}?hash={}", hash(&resources));
            (path, json!({"serverRelativeURL": url}))
        })
        .collect();
    json!({"paths": paths}).to_string().into_bytes()
}

/// The v3 document at `path`: a group version as `api/v1` or `apis/apps/v1`, or a path above them. `None` if unknown.
pub fn v3(resources: &[Arc<Resource>], path: &str) -> Option<Vec<u8>> {
    let served: Vec<_> = resources.iter().filter(|resource| group_version_path(resource) == path).collect();
    let roots: Vec<_> = roots(resources).into_iter().filter(|root| root.path == path).collect();
    let (paths, schemas) = build_document(&served, &roots, SpecVersion::V3)?;
    let document = json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": Release::served().name()},
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"BearerToken": security()}},
        "security": [{"BearerToken": []}],
    });
    Some(document.to_string().into_bytes())
}

/// The one document of `/openapi/v2`.
pub fn v2(resources: &[Arc<Resource>]) -> Vec<u8> {
    let (paths, definitions) =
        build_document(&resources.iter().collect::<Vec<_>>(), &roots(resources), SpecVersion::V2)
            .unwrap_or_default();
    let document = json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": Release::served().name()},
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

/// The path of a resource's group version below `/` and `/openapi/v3/`.
fn group_version_path(resource: &Resource) -> String {
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    format!("{root}/{}", resource.api_version())
}

fn hash(resources: &[&Arc<Resource>]) -> String {
    let mut hash = Sha256::new();
    hash.update(FORMAT);
    hash.update(Release::served().name());
    for resource in resources {
        hash.update(format!("{}{:?}{:?}", resource.kind, resource.verbs, resource.subresources));
        if let Some(source) = &resource.schema.source {
            hash.update(source.to_string());
        }
    }
    hash.finalize().iter().map(|byte| format!("{byte:02X}")).collect()
}

/// Builds the paths and schemas of a document; `None` if it would be empty.
fn build_document(
    resources: &[&Arc<Resource>],
    roots: &[Root],
    spec_version: SpecVersion,
) -> Option<(Map<String, Value>, Map<String, Value>)> {
    if resources.is_empty() && roots.is_empty() {
        return None;
    }
    let mut components = Components::new(spec_version);
    let item = |root: &Root| (format!("/{}/", root.path), root.render(&mut components));
    let mut paths: Map<_, _> = roots.iter().map(item).collect();
    for resource in resources {
        let prefix = group_version_path(resource);
        // Custom resources get no discovery path and no deprecated `watch/` paths.
        let is_custom = resource.schema.source.is_some();
        if !is_custom {
            paths.entry(format!("/{prefix}/")).or_insert_with(|| paths::discovery(resource, &mut components));
        }
        for (path, operations) in operations::for_resource(resource) {
            if is_custom && path.starts_with("watch/") {
                continue;
            }
            let item = paths::render(&path, operations, resource, &mut components);
            paths.insert(format!("/{prefix}/{path}"), item);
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
        for path in index["paths"].as_object().unwrap().keys() {
            assert!(v3(builtin(), path).is_some(), "{path}");
        }

        // Custom resources do not support strategic merge patch, and kubectl must not try it.
        let mut custom = Resource::clone(crate::resource::find("", "v1", "configmaps").unwrap());
        custom.group = "example.com".to_owned();
        custom.schema = std::sync::Arc::new(crate::Schema::custom(&serde_json::json!({"type": "object"})));
        let own = parse(v3(&[custom.into()], "apis/example.com/v1").unwrap()).to_string();
        assert!(own.contains("application/merge-patch+json") && !own.contains("strategic-merge-patch"));
    }
}
