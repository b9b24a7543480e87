//! Applies and prunes single objects of any kind.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use client::discovery::{Discovery, Resource};
use client::{Client, DeleteRequest, PatchKind, Target, WriteOptions};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, ObjectMeta, Preconditions};
use serde::Deserialize;
use serde_json::Value;

use super::manifest::{Manifest, ObjectId, PRUNE};
use super::summary;

/// Marks an object or a release that did not exist before its manifest.
pub(super) const CREATED: &str = "addons.windlass.dev/created";
const FIELD_MANAGER: &str = "wladm-addons";
/// The kinds whose deletion takes data or other people's objects along.
const DATA_KINDS: [&str; 4] =
    ["Namespace", "CustomResourceDefinition", "PersistentVolumeClaim", "PersistentVolume"];

/// The cluster's objects, with the resources that it served when a pass began.
pub(super) struct Objects {
    client: Client,
    discovery: Discovery,
}

#[derive(Deserialize)]
struct PartialObject {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: Value,
}

/// Why something with these annotations, which consists of objects of these kinds, outlives its manifest.
pub(super) fn reason_to_keep(marks: &BTreeMap<String, String>, kinds: &[&str]) -> Option<String> {
    match marks.get(PRUNE).map(String::as_str) {
        Some("true") => None,
        Some(value) => Some(format!("{PRUNE} is {value}")),
        None if !marks.contains_key(CREATED) => Some("no manifest created it".to_owned()),
        None => {
            kinds.iter().find(|kind| DATA_KINDS.contains(kind)).map(|kind| format!("a {kind} may hold data"))
        }
    }
}

/// The kind that an object counts as in [`reason_to_keep`]: a StatefulSet that owns its claims counts as a claim.
pub(super) fn deleted_kind<'a>(kind: &'a str, spec: &Value) -> &'a str {
    let owns_claims =
        kind == "StatefulSet" && spec["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] == "Delete";
    if owns_claims { "PersistentVolumeClaim" } else { kind }
}

impl Objects {
    pub(super) async fn discover(client: &Client) -> Result<Self> {
        Ok(Self { client: client.clone(), discovery: Discovery::read(client).await? })
    }

    /// The ID with the namespace that the object really has.
    pub(super) fn resolve(&self, manifest: &Manifest) -> Result<ObjectId> {
        let mut id = manifest.id.clone();
        if !id.is_chart() && !self.resource(&id, &manifest.version)?.namespaced {
            id.namespace.clear();
        } else if id.namespace.is_empty() {
            id.namespace = "default".to_owned();
        }
        Ok(id)
    }

    /// Applies an object unless it still has the resourceVersion `applied`. Returns its resourceVersion.
    pub(super) async fn apply(
        &self,
        id: &ObjectId,
        version: &str,
        json: &str,
        applied: Option<&String>,
    ) -> Result<String> {
        let target = target(self.resource(id, version)?, id);
        let live = self.get(&target).await?.map(|live| live.metadata);
        if let Some(live) = &live {
            ensure!(live.deletion_timestamp.is_none(), "it is being deleted, and will be created again");
            if let Some(unchanged) = applied.filter(|_| live.resource_version.as_ref() == applied) {
                return Ok(unchanged.clone());
            }
        }
        let mut object: Value = serde_json::from_str(json)?;
        if live.is_none_or(|live| live.annotations.is_some_and(|all| all.contains_key(CREATED))) {
            object["metadata"]["annotations"][CREATED] = "true".into();
        }
        let options = WriteOptions {
            field_manager: FIELD_MANAGER,
            force: true,
            field_validation: "Strict",
            dry_run: false,
        };
        let stored = self.client.patch(&target, PatchKind::Apply, object.to_string().into(), &options).await;
        let stored = stored.map_err(|error| summary::of_request(error, &object))?;
        Ok(serde_json::from_slice::<PartialObject>(&stored)?.metadata.resource_version.unwrap_or_default())
    }

    /// Deletes an object, or returns the reason to keep it.
    pub(super) async fn prune(&self, id: &ObjectId) -> Result<Option<String>> {
        let Some(resource) = self.versions(id).next() else {
            let is_stale = self.discovery.stale.iter().any(|one| one.starts_with(&format!("{}/", id.group)));
            ensure!(!is_stale, "the API group {} is unavailable", id.group);
            return Ok(None);
        };
        let target = target(resource, id);
        let Some(PartialObject { metadata: live, spec }) = self.get(&target).await? else { return Ok(None) };
        if let Some(reason) =
            reason_to_keep(&live.annotations.unwrap_or_default(), &[deleted_kind(&id.kind, &spec)])
        {
            return Ok(Some(reason));
        }
        let options = DeleteOptions {
            preconditions: Some(Preconditions { uid: live.uid, resource_version: live.resource_version }),
            // By default a Job would orphan its pods.
            propagation_policy: Some("Background".to_owned()),
            ..DeleteOptions::default()
        };
        match self.client.delete(&target, &DeleteRequest { options: Some(options) }).await {
            Err(error) if !error.is_not_found() => Err(summary::of_request(error, &Value::Null)),
            _ => Ok(None),
        }
    }

    async fn get(&self, target: &Target) -> Result<Option<PartialObject>> {
        match self.client.get(target).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => Ok(Some(serde_json::from_slice::<PartialObject>(&found?)?)),
        }
    }

    fn versions<'a>(&'a self, id: &'a ObjectId) -> impl Iterator<Item = &'a Resource> {
        self.discovery.resources.iter().filter(|one| one.api.group == id.group && one.api.kind == id.kind)
    }

    fn resource<'a>(&'a self, id: &'a ObjectId, version: &str) -> Result<&'a Resource> {
        self.versions(id).find(|one| one.api.version == version).with_context(|| {
            let api_version = format!("{}/{version}", id.group);
            format!(
                "no matches for kind {:?} in version {:?}; is its CRD installed?",
                id.kind,
                api_version.trim_start_matches('/')
            )
        })
    }
}

fn target(resource: &Resource, id: &ObjectId) -> Target {
    resource.target().in_namespace(&id.namespace).named(&id.name)
}
