//! The fields of a PersistentVolume that wladm reads or sets.
//!
//! Each struct keeps all other fields in `other`, so that they reach the API, journals and archives again. Any field may
//! be absent or null, as in the journals and archives of earlier releases. A field of the wrong type is an error.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

/// A PersistentVolume. [`super::model`] says what its fields mean to the local provisioner.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    #[serde(deserialize_with = "null_as_default")]
    pub metadata: Box<Metadata>,
    #[serde(deserialize_with = "null_as_default")]
    pub spec: Box<Spec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Box<Status>>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creation_timestamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_timestamp: Option<String>,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "StringMap::is_empty")]
    pub labels: StringMap,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "StringMap::is_empty")]
    pub annotations: StringMap,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finalizers: Option<Vec<String>>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Spec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_modes: Option<Vec<String>>,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "StringMap::is_empty")]
    pub capacity: StringMap,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim_ref: Option<ClaimRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_path: Option<PathSource>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local: Option<PathSource>,
    /// Only replaced as a whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_affinity: Option<Value>,
    #[serde(rename = "persistentVolumeReclaimPolicy", skip_serializing_if = "Option::is_none")]
    pub reclaim_policy: Option<ReclaimPolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_class_name: Option<String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClaimRef {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// `None` while the volume is only reserved for the claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// A `local` or `hostPath` volume source.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PathSource {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fs_type: Option<String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// Whether a volume's data outlasts its claim.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ReclaimPolicy {
    Delete,
    Retain,
    #[serde(untagged)]
    Other(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Phase {
    Bound,
    Released,
    #[serde(untagged)]
    Other(String),
}

/// Labels, annotations or quantities. A null value counts as absent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StringMap(BTreeMap<String, Option<String>>);

impl Volume {
    /// The object without what the API server has set, so that it can be created again.
    pub(crate) fn renewed(&self) -> Self {
        let Metadata { name, labels, annotations, finalizers, .. } = (*self.metadata).clone();
        let kind = [("apiVersion", "v1"), ("kind", "PersistentVolume")];

        Self {
            metadata: Box::new(Metadata { name, labels, annotations, finalizers, ..Metadata::default() }),
            spec: self.spec.clone(),
            status: None,
            other: kind.into_iter().map(|(key, value)| (key.to_owned(), value.into())).collect(),
        }
    }
}

impl StringMap {
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.as_deref()
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub fn insert(&mut self, key: &str, value: &str) {
        self.0.insert(key.to_owned(), Some(value.to_owned()));
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.0.remove(key);
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// With a field that wladm does not know at each level.
    fn stored() -> Value {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolume", "future": [1, 2.5, null],
            "metadata": {
                "name": "pvc-1", "uid": "u", "resourceVersion": "7", "generation": 3, "finalizers": ["f"],
                "creationTimestamp": "2026-01-01T00:00:00Z", "deletionTimestamp": "2026-01-02T00:00:00Z",
                "labels": {"a": "b"}, "annotations": {"c": ""}, "managedFields": [{"fieldsV1": {"f:spec": {}}}],
            },
            "spec": {
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi", "inodes": "9"},
                "claimRef": {"namespace": "n", "name": "data", "uid": "c", "resourceVersion": "5"},
                "hostPath": {"path": "/h", "type": "Directory"},
                "local": {"path": "/v/pvc-1", "fsType": "ext4", "future": true},
                "nodeAffinity": {"required": {"nodeSelectorTerms": []}}, "mountOptions": ["noatime"],
                "persistentVolumeReclaimPolicy": "Recycle", "storageClassName": "",
            },
            "status": {"phase": "Failed", "reason": "r", "message": "m"},
        })
    }

    #[test]
    fn every_field_is_written_back_and_none_that_is_declared_counts_as_unknown() {
        let volume: Volume = serde_json::from_str(&stored().to_string()).unwrap();
        assert_eq!(json!(volume), stored());

        let spec = &volume.spec;
        for (other, expected) in [
            (&volume.other, &["apiVersion", "future", "kind"][..]),
            (&volume.metadata.other, &["generation", "managedFields"]),
            (&spec.other, &["mountOptions"]),
            (&spec.claim_ref.as_ref().unwrap().other, &["resourceVersion"]),
            (&spec.local.as_ref().unwrap().other, &["future"]),
            (&volume.status.as_ref().unwrap().other, &["message"]),
        ] {
            let mut keys = Vec::from_iter(other.keys().map(String::as_str));
            keys.sort_unstable();
            assert_eq!(keys, expected);
        }
    }

    #[test]
    fn a_renewed_volume_keeps_its_whole_spec_and_nothing_that_the_server_has_set() {
        let volume = Volume::from_json(stored()).unwrap();
        let metadata =
            json!({"name": "pvc-1", "labels": {"a": "b"}, "annotations": {"c": ""}, "finalizers": ["f"]});

        assert_eq!(
            json!(volume.renewed()),
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": stored()["spec"]})
        );
    }

    #[test]
    fn the_nulls_that_earlier_releases_stored_count_as_absent() {
        let volume = Volume::from_json(json!({
            "metadata": {"name": "pvc-1", "labels": null, "annotations": {"a": null}, "finalizers": null},
            "spec": {
                "claimRef": {"namespace": "n", "name": "data", "uid": null}, "capacity": null,
                "local": {"path": "/v/pvc-1", "fsType": null}, "persistentVolumeReclaimPolicy": null,
            },
            "status": null,
        }))
        .unwrap();

        assert_eq!(volume.label(), "n/data");
        assert_eq!(volume.claim_uid(), None);
        assert!(
            !volume.is_sized()
                && !volume.is_deleted_with_claim()
                && !volume.metadata.annotations.contains("a")
        );
    }

    #[test]
    fn a_field_of_the_wrong_type_is_an_error_that_names_the_volume() {
        let mut json = stored();
        json["spec"]["claimRef"] = "data".into();

        let error = Volume::from_json(json).unwrap_err();
        assert_eq!(error.to_string(), "cannot decode the PersistentVolume pvc-1");
    }
}
