//! The API requests that the kubelet makes for pods, behind a trait so that tests need no server.

pub(crate) mod events;

use client::{Client, Error, Key, Object, PatchKind, Raw, Target, WriteOptions};
use futures_util::future::BoxFuture;
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestStatus};
use k8s_openapi::api::core::v1::{Node, Pod, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, OwnerReference, Preconditions};
use serde_json::Value;
use tracing::warn;

use crate::spec::mirror;

/// The pending result of an API request.
pub(crate) type ApiFuture<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The API requests that pod workers and volumes make.
pub(crate) trait Cluster: Send + Sync + 'static {
    /// Gets an object as JSON.
    fn get_raw<'a>(&'a self, target: &'a Target) -> ApiFuture<'a, Raw>;
    /// Requests a ServiceAccount token.
    fn token<'a>(&'a self, account: &'a Key, request: TokenRequest) -> ApiFuture<'a, TokenRequestStatus>;
    /// Changes parts of a pod's status by a strategic merge patch.
    fn patch_pod_status<'a>(&'a self, key: &'a Key, patch: Value) -> ApiFuture<'a, Pod>;
    /// Gets the mirror of a static pod, and creates it if it is missing or outdated.
    fn mirror<'a>(&'a self, pod: &'a Pod) -> ApiFuture<'a, Pod>;
    /// Deletes a pod that has ended, without grace, if it still has this uid.
    fn delete_pod<'a>(&'a self, key: &'a Key, uid: &'a str) -> ApiFuture<'a, ()>;
}

impl dyn Cluster {
    /// Gets an object; `None` if it does not exist.
    pub(crate) async fn get<K: Object>(&self, key: &Key) -> Result<Option<K>, Error> {
        match self.get_raw(&Target::of::<K>().in_namespace(&key.namespace).named(&key.name)).await {
            Err(error) if error.is_not_found() => Ok(None),
            json => client::decode(&json?).map(Some),
        }
    }
}

impl Cluster for Client {
    fn get_raw<'a>(&'a self, target: &'a Target) -> ApiFuture<'a, Raw> {
        Box::pin(self.get(target))
    }

    fn token<'a>(&'a self, account: &'a Key, request: TokenRequest) -> ApiFuture<'a, TokenRequestStatus> {
        Box::pin(async move {
            let target = Target::of::<ServiceAccount>().in_namespace(&account.namespace).named(&account.name);
            let body = api::decode::to_vec(&request);
            let response =
                self.create(&target.sub("token"), Raw::from(body), &WriteOptions::default()).await?;
            let response: TokenRequest =
                client::decode(&response).map_err(|error| Error::Protocol(error.to_string()))?;
            response.status.ok_or_else(|| Error::Protocol("a token request without a token".to_owned()))
        })
    }

    fn patch_pod_status<'a>(&'a self, key: &'a Key, patch: Value) -> ApiFuture<'a, Pod> {
        Box::pin(async move { self.api::<Pod>().patch_status(key, PatchKind::Strategic, &patch).await })
    }

    fn mirror<'a>(&'a self, pod: &'a Pod) -> ApiFuture<'a, Pod> {
        Box::pin(async move {
            let pods = self.api::<Pod>();
            let found = match pods.get(&pod.key()).await {
                // The Node authorizer returns 403 for a pod that does not exist.
                Err(error) if error.code() == Some(403) => None,
                found => found?,
            };
            if let Some(found) = found {
                if mirror::mirrors(&found, pod) && !found.is_terminating() {
                    return Ok(found);
                }
                self.delete_pod(&pod.key(), found.uid()).await?;
            }
            let mut mirror = mirror::mirror_of(pod);
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default();
            let owner = self.api::<Node>().get(&Key::new("", node)).await?;
            // A kubelet may not set `blockOwnerDeletion` on a reference to its Node.
            mirror.metadata.owner_references = owner.map(|owner| {
                vec![OwnerReference { block_owner_deletion: None, ..owner.controller_reference() }]
            });
            pods.create(&mirror).await
        })
    }

    fn delete_pod<'a>(&'a self, key: &'a Key, uid: &'a str) -> ApiFuture<'a, ()> {
        Box::pin(async move {
            let options = DeleteOptions {
                grace_period_seconds: Some(0),
                preconditions: Some(Preconditions { uid: Some(uid.to_owned()), ..Preconditions::default() }),
                ..DeleteOptions::default()
            };
            self.api::<Pod>().delete_with(key, options).await
        })
    }
}

/// The key of an object in a pod's namespace.
pub(crate) fn key_in_namespace(pod: &Pod, name: &str) -> Key {
    Key::new(pod.namespace(), name)
}

const MIRROR_RETRY: std::time::Duration = std::time::Duration::from_secs(10);

/// Deletes the mirror of a removed static pod, retrying while the API server is unreachable.
pub(crate) async fn delete_mirror(cluster: &dyn Cluster, mirror: &Pod) {
    while let Err(error) = cluster.delete_pod(&mirror.key(), mirror.uid()).await {
        warn!(pod = %mirror.key(), %error, "cannot delete the mirror pod of a removed static pod");
        if !matches!(error, Error::Unreachable(_)) {
            return;
        }
        tokio::time::sleep(MIRROR_RETRY).await;
    }
}

/// The kinds whose data a pod reads through variables and volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Source {
    ConfigMap,
    Secret,
}

impl Source {
    /// Upstream's message for a missing object.
    pub(crate) fn not_found(self, name: &str) -> String {
        format!("{} {name:?} not found", format!("{self:?}").to_lowercase())
    }
}
