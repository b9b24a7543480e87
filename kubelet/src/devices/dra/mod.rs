//! The DRA manager (KEP-4381; upstream's `cm/dra`): drivers prepare a claim before its first pod on this node
//! starts, and unprepare it after the last one has terminated.

mod claims;
mod drivers;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use client::{Client, Key, ListOptions, Object};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use parking_lot::Mutex;
use proto::dra::dra_plugin_client::DraPluginClient;
use proto::dra::{NodePrepareResourcesRequest, NodeUnprepareResourcesRequest};
use tokio::sync::OwnedMutexGuard;

use super::Inner;
use crate::cluster::{ApiFuture, key_in_namespace};
use crate::error::{Context, Result};
use crate::host::grpc::within;
use claims::Device;

pub(super) use claims::{Claim, extended_requests, usages};
pub(super) use drivers::{DraDrivers, Drivers};

const CALL_TIMEOUT: Duration = Duration::from_secs(45);

/// The API requests that DRA makes.
pub(super) trait Api: Send + Sync + 'static {
    /// A claim, read live; `None` if there is none.
    fn claim<'a>(&'a self, key: &'a Key) -> ApiFuture<'a, Option<ResourceClaim>>;
    /// The ResourceSlices of this node, read live.
    fn slices(&self) -> ApiFuture<'_, Vec<ResourceSlice>>;
    /// Deletes a ResourceSlice.
    fn delete_slice<'a>(&'a self, slice: &'a ResourceSlice) -> ApiFuture<'a, ()>;
}

/// [`Api`] over a client, for one node.
pub(super) struct NodeApi {
    pub(super) client: Client,
    pub(super) node: String,
}

impl Api for NodeApi {
    fn claim<'a>(&'a self, key: &'a Key) -> ApiFuture<'a, Option<ResourceClaim>> {
        Box::pin(async move { self.client.api::<ResourceClaim>().get(key).await })
    }

    fn slices(&self) -> ApiFuture<'_, Vec<ResourceSlice>> {
        let options =
            ListOptions { fields: format!("spec.nodeName={}", self.node), ..ListOptions::default() };
        Box::pin(async move { self.client.api::<ResourceSlice>().list("", &options).await })
    }

    fn delete_slice<'a>(&'a self, slice: &'a ResourceSlice) -> ApiFuture<'a, ()> {
        Box::pin(async move { self.client.api::<ResourceSlice>().delete(&slice.key(), slice.uid()).await })
    }
}

/// One lock for each claim in use, so that one pod does not unprepare what another is preparing.
#[derive(Default)]
pub(super) struct ClaimLocks(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl ClaimLocks {
    async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(key.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

/// Prepares and unprepares the ResourceClaims of pods.
impl Inner {
    /// Has the drivers prepare those of the pod's claims that are not prepared yet.
    pub(super) async fn prepare_claims(&self, pod: &Pod) -> Result<()> {
        for claim in self.pending_claims(pod).await? {
            self.prepare_claim(pod.uid(), claim).await?;
        }
        Ok(())
    }

    /// Checks all claims before any is prepared: a pod whose driver never came can then be deleted.
    async fn pending_claims(&self, pod: &Pod) -> Result<Vec<Claim>> {
        let mut pending = Vec::new();
        for (name, is_generated) in claims::names(pod)? {
            let record = self.checkpoint.read();
            let known = record.claims.get(&claims::key(pod.namespace(), name));
            if known.is_some_and(|claim| claim.pods.contains(pod.uid()) && claim.is_prepared(&self.boot_id)) {
                continue;
            }
            let api = self.api.as_ref().ok_or("there is no API server")?;
            let found = api.claim(&key_in_namespace(pod, name)).await;
            let operation = format!("fetch ResourceClaim {name}");
            let found = found.context(&operation)?.ok_or("not found").context(operation)?;
            let claim = Claim::for_pod(pod, &found, is_generated)?;
            for driver in &claim.drivers {
                self.drivers.connect(driver).await?;
            }
            pending.push(claim);
        }
        Ok(pending)
    }

    async fn prepare_claim(&self, uid: &str, wanted: Claim) -> Result<()> {
        let key = claims::key(&wanted.namespace, &wanted.name);
        let _lock = self.claim_locks.lock(&key).await;
        // Checkpointed before the call: the driver may act although its response is lost.
        let joined = self.checkpoint.update(|record| {
            let claim = record.claims.entry(key.clone()).or_insert_with(|| wanted.clone());
            claim.check_same(&wanted)?;
            claim.pods.insert(uid.to_owned());
            Ok::<_, String>(claim.is_prepared(&self.boot_id))
        });
        if joined?? {
            return Ok(());
        }
        let mut devices = Vec::new();
        for driver in &wanted.drivers {
            let mut client = DraPluginClient::new(self.drivers.connect(driver).await?);
            let request = NodePrepareResourcesRequest { claims: vec![wanted.message()] };
            let response = within(CALL_TIMEOUT, client.node_prepare_resources(request)).await;
            let result = response.context("NodePrepareResources")?.claims.remove(&wanted.uid);
            let result = result.ok_or("NodePrepareResources skipped 1 ResourceClaims")?;
            if !result.error.is_empty() {
                let operation = format!("NodePrepareResources failed for ResourceClaim {}", wanted.name);
                return Err(result.error).context(operation);
            }
            devices.extend(result.devices.into_iter().map(|device| Device::new(driver, device)));
        }
        let prepared =
            |claim: &mut Claim| (claim.prepared, claim.boot_id) = (devices, Some(self.boot_id.clone()));
        Ok(self.checkpoint.update(|record| _ = record.claims.get_mut(&key).map(prepared))?)
    }

    /// Takes the pod off its claims, and unprepares those that no other pod here uses.
    pub(super) async fn unprepare_claims(&self, uid: &str) -> Result<()> {
        let record = self.checkpoint.read();
        let mut result = Ok(());
        for (key, _) in record.claims.iter().filter(|(_, claim)| claim.pods.contains(uid)) {
            result = result.and(self.unprepare_claim(uid, key).await);
        }
        result
    }

    async fn unprepare_claim(&self, uid: &str, key: &str) -> Result<()> {
        let _lock = self.claim_locks.lock(key).await;
        let Some(claim) = self.checkpoint.read().claims.get(key).cloned() else { return Ok(()) };
        if claim.pods != BTreeSet::from([uid.to_owned()]) {
            self.release_claim(key, |claim| claim.pods.retain(|pod| pod != uid));
            return Ok(());
        }
        // From here on, a pod that joins must have it prepared again.
        self.release_claim(key, |claim| claim.boot_id = None);
        for driver in &claim.drivers {
            let mut client = DraPluginClient::new(self.drivers.connect(driver).await?);
            let request = NodeUnprepareResourcesRequest { claims: vec![claim.message()] };
            let response = within(CALL_TIMEOUT, client.node_unprepare_resources(request)).await;
            let result = response.context("NodeUnprepareResources")?.claims.remove(&claim.uid);
            let result = result.ok_or("NodeUnprepareResources skipped 1 ResourceClaims")?;
            if !result.error.is_empty() {
                let operation = format!("NodeUnprepareResources failed for ResourceClaim {}", claim.name);
                return Err(result.error).context(operation);
            }
        }
        self.checkpoint.release(|record| drop(record.claims.remove(key)));
        // A pod may be waiting for a new claim of this name.
        self.wake_pods_with_claims();
        Ok(())
    }

    fn release_claim(&self, key: &str, change: impl FnOnce(&mut Claim)) {
        self.checkpoint.release(|record| _ = record.claims.get_mut(key).map(change));
    }
}

/// Whether the pod uses a ResourceClaim, and all of its claims have been created.
pub(super) fn has_claims(pod: &Pod) -> bool {
    claims::names(pod).is_ok_and(|names| !names.is_empty())
}
