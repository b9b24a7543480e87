//! The CRD of a resource under migration: its storage version, `status.storedVersions`, and the condition
//! `StorageMigrating`.

use api::json::JsonExt;
use base64::prelude::{BASE64_STANDARD, Engine};
use client::{Client, Error, Key, PatchKind, Target, WriteOptions};
use jiff::Timestamp;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::NAME;
use crate::conditions;

const CONDITION: &str = "StorageMigrating";

/// A CRD without its schemas, as the API server has just returned it.
#[derive(Deserialize)]
pub(super) struct Crd {
    metadata: ObjectMeta,
    spec: Spec,
    #[serde(default)]
    status: Value,
}

#[derive(Deserialize)]
struct Spec {
    group: String,
    names: Names,
    versions: Vec<Version>,
}

#[derive(Deserialize)]
struct Names {
    kind: String,
}

#[derive(Deserialize)]
struct Version {
    name: String,
    #[serde(default)]
    storage: bool,
}

impl Crd {
    /// Reads the CRD of a resource; `None` for one that is built in or aggregated.
    pub(super) async fn get(client: &Client, resource: &Key) -> Result<Option<Self>, Error> {
        if !resource.namespace.contains('.') {
            return Ok(None);
        }

        let name = format!("{}.{}", resource.name, resource.namespace);
        match client.get(&Target::of::<CustomResourceDefinition>().named(&name)).await {
            Err(error) if error.is_not_found() => Ok(None),
            json => client::decode(&json?).map(Some),
        }
    }

    /// The UID and the generation.
    pub(super) fn spec_version(&self) -> (String, Option<i64>) {
        (self.metadata.uid.clone().unwrap_or_default(), self.metadata.generation)
    }

    pub(super) fn storage_version(&self) -> &str {
        self.spec.versions.iter().find(|version| version.storage).map_or("", |version| version.name.as_str())
    }

    /// Whether objects may be stored in another version than the storage version.
    pub(super) fn has_old_versions(&self) -> bool {
        self.status["storedVersions"].items().iter().any(|version| version.str() != self.storage_version())
    }

    pub(super) fn is_migrating(&self) -> bool {
        self.condition().is_some_and(|condition| condition["status"] == "True")
    }

    /// Fails unless the API server already writes the storage version. It reads a CRD from the store, but serves its
    /// objects by a cached one.
    pub(super) async fn confirm_storage_version(
        &self,
        client: &Client,
        served: &Target,
    ) -> Result<(), Error> {
        let path = format!("/apis/{}/{}", served.group, served.version);
        let discovery: Value = client::decode(&client.document(&path, "application/json").await?)?;
        let entry =
            discovery["resources"].items().iter().find(|entry| entry["name"].str() == served.resource);

        let version = self.storage_version();
        let expected = storage_version_hash(&self.spec.group, version, &self.spec.names.kind);
        if entry.is_some_and(|entry| entry["storageVersionHash"].str() == expected) {
            return Ok(());
        }
        Err(Error::Config(format!("the API server does not store {} as {version} yet", served.resource)))
    }

    pub(super) async fn mark_running(&self, client: &Client, migration: &str) -> Result<(), Error> {
        let message = format!("Migration {migration} is running");
        if self.is_migrating()
            && self.condition().is_some_and(|condition| condition["message"].str() == message)
        {
            return Ok(());
        }
        self.patch_status(client, self.status_with(true, "MigrationRunning", &message)).await
    }

    pub(super) async fn mark_failed(&self, client: &Client) -> Result<(), Error> {
        self.patch_status(client, self.status_with(false, "MigrationFailed", "The migration has failed"))
            .await
    }

    /// Records that all objects are stored in the storage version. Fails with a conflict if the CRD has changed.
    pub(super) async fn prune_stored_versions(&self, client: &Client) -> Result<(), Error> {
        let message = "The migration has succeeded and the stored versions have been updated";
        let mut status = self.status_with(false, "MigrationSucceeded", message);
        status["storedVersions"] = json!([self.storage_version()]);
        self.patch_status(client, status).await
    }

    fn condition(&self) -> Option<&Value> {
        self.status["conditions"].items().iter().find(|condition| condition["type"] == CONDITION)
    }

    /// The patch of the status that sets the condition.
    fn status_with(&self, holds: bool, reason: &str, message: &str) -> Value {
        let condition = conditions::new(CONDITION, holds, reason, message, Timestamp::now());
        let mut conditions = self.status["conditions"].items().to_vec();
        conditions.retain(|other| other["type"] != CONDITION);
        conditions.push(json!(Condition { observed_generation: self.metadata.generation, ..condition }));
        json!({"conditions": conditions})
    }

    async fn patch_status(&self, client: &Client, status: Value) -> Result<(), Error> {
        let ObjectMeta { name, uid, resource_version, .. } = &self.metadata;
        let target = Target::of::<CustomResourceDefinition>().named(name.as_deref().unwrap_or_default());
        let patch = json!({"metadata": {"uid": uid, "resourceVersion": resource_version}, "status": status});

        let options = WriteOptions { field_manager: NAME, ..WriteOptions::default() };
        client
            .patch(&target.sub("status"), PatchKind::Merge, patch.to_string().into(), &options)
            .await
            .map(drop)
    }
}

/// What discovery shows for a storage version. Upstream: `StorageVersionHash`.
pub(super) fn storage_version_hash(group: &str, version: &str, kind: &str) -> String {
    BASE64_STANDARD.encode(&Sha256::digest(format!("{group}/{version}/{kind}"))[..8])
}
