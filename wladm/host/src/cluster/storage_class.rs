//! The StorageClasses of the built-in local provisioner.

use anyhow::Result;
use client::{Client, Key, ListOptions, Object};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::{MANAGED_BY, is_managed};
use crate::config::{BuiltIn, ClusterConfig};

const NAME: &str = "windlass-local";
const IS_DEFAULT: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];

/// Creates the classes, or deletes them if they are disabled. One that exists is not changed, and volumes stay.
pub(super) async fn reconcile(client: &Client, config: &ClusterConfig) -> Result<()> {
    reconcile_class(client, config, NAME, Value::Null).await?;
    reconcile_class(client, config, "windlass-sized", json!({ "enforceSize": "true" })).await?;
    reconcile_class(client, config, "windlass-shared", json!({ "sharedPath": "/mnt/windlass-shared" })).await
}

async fn reconcile_class(
    client: &Client,
    config: &ClusterConfig,
    name: &str,
    parameters: Value,
) -> Result<()> {
    let (api, key, all) = (client.api::<StorageClass>(), Key::new("", name), ListOptions::default());
    match (api.get(&key).await?, config.has(BuiltIn::LocalStorage)) {
        (Some(present), false) if is_managed(&present.metadata) => {
            Ok(api.delete(&key, present.uid()).await?)
        }
        (None, true) => {
            let volumes = client.api::<PersistentVolume>().list("", &all).await?;
            let is_default = name == NAME && may_be_default(&api.list("", &all).await?, &volumes);
            let class = json!({
                "metadata": {
                    "name": name,
                    "labels": { MANAGED_BY: "wladm" },
                    "annotations": { IS_DEFAULT[0]: is_default.to_string() },
                },
                "provisioner": api::local_volume::PROVISIONER,
                "parameters": parameters,
                "volumeBindingMode": "WaitForFirstConsumer",
                "reclaimPolicy": "Delete",
                "allowVolumeExpansion": true,
            });
            match api.create(&api::decode::from_value(&class)?).await {
                Err(error) if error.is_already_exists() => Ok(()),
                created => Ok(created.map(drop)?),
            }
        }
        _ => Ok(()),
    }
}

/// Whether the class may become the default. Not if claims without a class already lead to another default, or to
/// volumes without a class.
fn may_be_default(classes: &[StorageClass], volumes: &[PersistentVolume]) -> bool {
    let is_default = |class: &StorageClass| {
        let mut annotations = class.metadata.annotations.iter().flatten();
        annotations.any(|(name, value)| IS_DEFAULT.contains(&name.as_str()) && value == "true")
    };
    let has_class = |volume: &PersistentVolume| {
        volume.spec.iter().flat_map(|spec| &spec.storage_class_name).any(|class| !class.is_empty())
    };
    !classes.iter().any(is_default) && volumes.iter().all(has_class)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_default_only_where_that_changes_no_claim() {
        let class = |value: &str| {
            let metadata = json!({"annotations": {IS_DEFAULT[0]: value}});
            api::decode::from_value(&json!({"metadata": metadata, "provisioner": "other"})).unwrap()
        };
        let volume = |class| api::decode::from_value(&json!({"spec": {"storageClassName": class}})).unwrap();
        assert!(may_be_default(&[], &[]));
        assert!(may_be_default(&[class("false")], &[volume(Some("manual"))]));
        assert!(!may_be_default(&[class("false"), class("true")], &[]));
        assert!(!may_be_default(&[], &[volume(Some("manual")), volume(None)]));
    }
}
