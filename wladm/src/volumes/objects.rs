//! Reads and replaces the API's objects of a volume. They stay JSON, so that no field is lost.

use anyhow::{Result, ensure};
use client::{Client, Key, PatchKind, Target};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::{Value, json};

use super::model::Volume;

/// The PersistentVolume of this name, if it exists.
pub(super) async fn volume(client: &Client, name: &str) -> Result<Option<Volume>> {
    Ok(get(client, &Target::of::<PersistentVolume>().named(name)).await?.map(Volume))
}

/// The claim with the name of the saved volume's; null if there is none.
pub(crate) async fn current_claim(client: &Client, saved: &Volume) -> Result<Value> {
    let Some(key) = saved.claim() else { return Ok(Value::Null) };
    let target = Target::of::<PersistentVolumeClaim>().in_namespace(&key.namespace).named(&key.name);
    Ok(get(client, &target).await?.unwrap_or_default())
}

/// Creates `new` in the place of the `present` PersistentVolume, whose path and node affinity are immutable. The data
/// stays. In between, the claim is `Lost`, and it binds again by the volume's name.
pub(super) async fn replace(client: &Client, present: Option<&Volume>, new: &Volume) -> Result<()> {
    let volumes = client.api::<PersistentVolume>();
    let new: PersistentVolume = api::decode::from_value(&new.0)?;

    if let Some(present) = present {
        let key = Key::new("", present.name());
        // The deletion comes first, as no controller can add a finalizer back to an object that is being deleted.
        volumes.delete(&key, present.uid()).await?;
        let patch = json!({"metadata": {"uid": present.uid(), "finalizers": null}});
        if let Err(error) = volumes.patch(&key, PatchKind::Merge, &patch).await {
            ensure!(error.code() == Some(404), error);
        }
    }
    Ok(volumes.create(&new).await.map(drop)?)
}

/// Reads any object; `None` if it does not exist.
pub(crate) async fn get(client: &Client, target: &Target) -> Result<Option<Value>> {
    match client.get(target).await {
        Err(error) if error.code() == Some(404) => Ok(None),
        json => Ok(Some(client::decode(&json?)?)),
    }
}
