//! Reads and writes the scale subresource of any kind.

use std::time::Duration;

use client::{Client, Error, Target, WriteOptions};
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use serde_json::Value;
use tokio::time::Instant;

use crate::discovery::{ApiResource, RestMapper};

/// How long discovery is cached for a kind that it lacks.
const MISS_TTL: Duration = Duration::from_secs(1);
/// Further tries of an update that conflicts with a change to something other than the replicas.
const CONFLICT_RETRIES: usize = 4;

/// The resource of an object's kind.
pub(super) async fn resource(
    mapper: &RestMapper,
    object: &CrossVersionObjectReference,
) -> Result<ApiResource, Error> {
    let group = group_version(object).0;
    let kind = &object.kind;
    let since = Instant::now().checked_sub(MISS_TTL).unwrap_or_else(Instant::now);

    let found = mapper.find(since, |served| served.target.group == group && served.kind == *kind).await?;
    found.ok_or_else(|| Error::Config(format!("no matches for kind {kind:?} in group {group:?}")))
}

/// An `autoscaling/v1` Scale as it was read.
pub(super) struct Scale {
    target: Target,
    object: Value,
}

impl Scale {
    /// Reads the scale of an object in the namespace.
    pub(super) async fn get(
        client: &Client,
        mapper: &RestMapper,
        namespace: &str,
        object: &CrossVersionObjectReference,
    ) -> Result<Self, Error> {
        let resource = resource(mapper, object).await?;
        if !resource.namespaced {
            return Err(Error::Config(format!("{} is cluster-scoped, and cannot be a target", object.kind)));
        }
        let preferred = resource.target.in_namespace(namespace).named(&object.name).sub("scale");
        let named = Target { version: group_version(object).1.to_owned(), ..preferred.clone() };
        // The version is user input, and becomes part of the path.
        let is_plain = named.version.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let has_alternative = named != preferred && !named.version.is_empty() && is_plain;
        match Self::read(client, preferred).await {
            // A CRD may have the subresource in some of its versions only.
            Err(error) if error.is_not_found_or_unserved() && has_alternative => {
                Self::read(client, named).await.map_err(|_| error)
            }
            result => result,
        }
    }

    async fn read(client: &Client, target: Target) -> Result<Self, Error> {
        let object = serde_json::from_slice(&client.get(&target).await?);
        let object: Value = object.map_err(|error| Error::Protocol(error.to_string()))?;
        if object["kind"] != "Scale" {
            return Err(Error::Protocol(format!("{} is not a Scale", target.path())));
        }
        Ok(Self { target, object })
    }

    pub(super) fn spec_replicas(&self) -> i32 {
        self.replicas("spec")
    }

    pub(super) fn status_replicas(&self) -> i32 {
        self.replicas("status")
    }

    fn replicas(&self, part: &str) -> i32 {
        self.object[part]["replicas"].as_u64().map_or(0, |count| i32::try_from(count).unwrap_or(i32::MAX))
    }

    pub(super) fn selector(&self) -> &str {
        self.object["status"]["selector"].as_str().unwrap_or_default()
    }

    /// Sets the replicas. Fails with a conflict if the object was recreated or scaled since it was read.
    pub(super) async fn update(&self, client: &Client, replicas: i32) -> Result<(), Error> {
        let (mut object, mut retries) = (self.object.clone(), CONFLICT_RETRIES);
        loop {
            object["spec"] = serde_json::json!({"replicas": replicas});
            let options = WriteOptions::default();
            let error = match client.update(&self.target, object.to_string().into(), &options).await {
                Err(error) if error.is_conflict() && retries > 0 => error,
                result => return result.map(drop),
            };
            let newer = Self::read(client, self.target.clone()).await?;
            let is_same = newer.object["metadata"]["uid"] == self.object["metadata"]["uid"];
            if !is_same || newer.spec_replicas() != self.spec_replicas() {
                return Err(error);
            }
            (object, retries) = (newer.object, retries - 1);
        }
    }
}

/// The two parts of the `apiVersion`.
pub(super) fn group_version(object: &CrossVersionObjectReference) -> (&str, &str) {
    let text = object.api_version.as_deref().unwrap_or_default();
    text.split_once('/').unwrap_or(("", text))
}
