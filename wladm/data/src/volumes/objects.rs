//! Reads and replaces the API's objects of a volume.

use anyhow::{Result, ensure};
use client::{Client, Key, PatchKind, Target};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, json};

use super::model::Volume;

/// The PersistentVolume of this name, if it exists.
pub(crate) async fn volume(client: &Client, name: &str) -> Result<Option<Volume>> {
    get(client, &Target::of::<PersistentVolume>().named(name)).await?.map(Volume::from_json).transpose()
}

/// The claim with the name of the saved volume's, if there is one.
pub(crate) async fn current_claim(client: &Client, saved: &Volume) -> Result<Option<PersistentVolumeClaim>> {
    let Some(key) = saved.claim() else { return Ok(None) };
    Ok(client.api::<PersistentVolumeClaim>().get(&key).await?)
}

/// Creates `new` in the place of the `present` PersistentVolume, whose path and node affinity are immutable. The data
/// stays. In between, the claim is `Lost`, and it binds again by the volume's name.
pub(crate) async fn replace(client: &Client, present: Option<&Volume>, new: &Volume) -> Result<()> {
    let volumes = client.api::<PersistentVolume>();
    let mut new = new.to_object()?;

    if let Some(present) = present {
        let key = Key::new("", present.name());
        // The deletion comes first, as no controller can add a finalizer back to an object that is being deleted.
        volumes.delete(&key, present.uid()).await?;
        let patch = json!({"metadata": {"uid": present.uid(), "finalizers": null}});
        match volumes.patch(&key, PatchKind::Merge, &patch).await {
            Ok(last) => {
                // An administrator may have changed the policy since `present` was read.
                let policy = last.spec.and_then(|spec| spec.persistent_volume_reclaim_policy);
                if json!(policy) != json!(present.spec.reclaim_policy) {
                    new.spec.get_or_insert_default().persistent_volume_reclaim_policy = policy;
                }
            }
            Err(error) => ensure!(error.code() == Some(404), error),
        }
    }
    Ok(volumes.create(&new).await.map(drop)?)
}

/// Sets the volume's phase to `Bound`. Fails if the object has been replaced.
pub(super) async fn set_bound(client: &Client, volume: &Volume) -> Result<()> {
    let key = Key::new("", volume.name());
    let patch = json!({"metadata": {"uid": volume.uid()}, "status": {"phase": "Bound", "reason": null}});
    Ok(client.api::<PersistentVolume>().patch_status(&key, PatchKind::Merge, &patch).await.map(drop)?)
}

/// Reads any object; `None` if it does not exist.
pub async fn get(client: &Client, target: &Target) -> Result<Option<Value>> {
    match client.get(target).await {
        Err(error) if error.code() == Some(404) => Ok(None),
        json => Ok(Some(client::decode(&json?)?)),
    }
}

pub fn claim_key(claim: &str, namespace: Option<&str>) -> Result<Key> {
    let (named, name) = claim.split_once('/').unwrap_or((namespace.unwrap_or("default"), claim));
    let is_valid =
        api::validation::dns_label(named).is_empty() && api::validation::dns_subdomain(name).is_empty();
    ensure!(is_valid, "{claim:?} is not NAME or NAMESPACE/NAME");
    ensure!(namespace.is_none_or(|flag| flag == named), "{claim} contradicts --namespace");
    Ok(Key::new(named, name))
}
