//! `PrepareForCreate` and `PrepareForUpdate` of the built-in kinds: sets computed fields, drops those that a client may
//! not set, and syncs deprecated aliases.

mod pods;
mod services;

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::json::JsonExt;
use crate::json::items_mut;

pub(super) use pods::pod;
pub(super) use services::service;

type Old<'a> = Option<&'a Value>;

const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

/// Sets the name label, and protects `spec.finalizers`, to which a new namespace gets `kubernetes` added.
pub(super) fn namespace(subresource: &str, new: &mut Value, old: Old<'_>) {
    let name = new["metadata"]["name"].clone();
    new["metadata"]["labels"]["kubernetes.io/metadata.name"] = name;
    match (subresource, old) {
        ("", Some(old)) => restore_field(new, old, "spec", "finalizers"),
        ("", None) => {
            new["status"] = json!({"phase": "Active"});
            let finalizers = &mut new["spec"]["finalizers"];
            match finalizers.as_array_mut() {
                Some(list) if list.iter().any(|name| name == "kubernetes") => {}
                Some(list) => list.push("kubernetes".into()),
                None => *finalizers = json!(["kubernetes"]),
            }
        }
        _ => {}
    }
}

/// Marks a new local APIService as available.
pub(super) fn api_service(_: &str, new: &mut Value, old: Old<'_>) {
    if old.is_none() && new["spec"]["service"].is_null() {
        new["status"] = json!({"conditions": [{
            "type": "Available", "status": "True", "lastTransitionTime": new["metadata"]["creationTimestamp"],
            "reason": "Local", "message": "Local APIServices are always available",
        }]});
    }
}

fn drop_fields(object: &mut Value, fields: &[&str]) {
    if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
        fields.iter().for_each(|field| drop(spec.remove(*field)));
    }
}

/// Drops the fields of dynamic kubelet configuration, a removed feature.
pub(super) fn node(_: &str, new: &mut Value, old: Old<'_>) {
    for (part, field) in [("spec", "configSource"), ("status", "config")] {
        if old.is_none_or(|old| old[part][field].is_null())
            && let Some(part) = new.get_mut(part).and_then(Value::as_object_mut)
        {
            part.remove(field);
        }
    }
}

/// Keeps a CSR's spec; `approval` changes only conditions, and `status` cannot change approvals.
pub(super) fn csr(subresource: &str, new: &mut Value, old: Old<'_>) {
    let Some(old) = old else { return };
    match subresource {
        "" => new["spec"].clone_from(&old["spec"]),
        "approval" => {
            let conditions = new["status"]["conditions"].take();
            new["status"].clone_from(&old["status"]);
            match new["status"].as_object_mut() {
                Some(status) if conditions.is_null() => drop(status.remove("conditions")),
                _ => new["status"]["conditions"] = conditions,
            }
        }
        _ => {
            for kind in ["Approved", "Denied"] {
                let before = old["status"]["conditions"].items().iter();
                let before: Vec<_> = before.filter(|condition| condition["type"] == kind).collect();
                let now: Vec<_> =
                    items_mut(&mut new["status"], "conditions").filter(|it| it["type"] == kind).collect();
                if now.len() == before.len() {
                    now.into_iter().zip(before).for_each(|(now, before)| now.clone_from(before));
                }
            }
        }
    }
}

/// Keeps a PriorityClass's generation.
pub(super) fn priority_class(_: &str, new: &mut Value, old: Old<'_>) {
    if let Some(old) = old {
        restore_field(new, old, "metadata", "generation");
    }
}

/// Increments a CSIDriver's generation when its spec changes; a new one has none.
pub(super) fn csi_driver(_: &str, new: &mut Value, old: Old<'_>) {
    if let Some(old) = old.filter(|old| old["spec"] != new["spec"]) {
        let before = old["metadata"]["generation"].as_i64().unwrap_or_default();
        new["metadata"]["generation"] = before.saturating_add(1).into();
    }
}

/// Reduces a ServiceAccount's secret references to their names.
pub(super) fn service_account(_: &str, new: &mut Value, _: Old<'_>) {
    for secret in items_mut(new, "secrets").filter_map(Value::as_object_mut) {
        secret.retain(|field, _| field == "name");
    }
}

/// Increments a Deployment's generation when its annotations change, since they are copied to its ReplicaSets.
pub(super) fn deployment(subresource: &str, new: &mut Value, old: Old<'_>) {
    let Some(old) = old else { return };
    if subresource == "status" {
        restore_field(new, old, "metadata", "labels");
    } else {
        bump_generation_for(new, old, "annotations");
    }
}

/// Drops `deprecatedTopology`, and increments the generation when the labels, which name the Service, change.
pub(super) fn endpoint_slice(_: &str, new: &mut Value, old: Old<'_>) {
    for endpoint in items_mut(new, "endpoints").filter_map(Value::as_object_mut) {
        endpoint.remove("deprecatedTopology");
    }
    if let Some(old) = old {
        bump_generation_for(new, old, "labels");
    }
}

/// Increments the generation if a metadata field changed, unless a spec change already did.
fn bump_generation_for(new: &mut Value, old: &Value, field: &str) {
    let (new, old) = (&mut new["metadata"], &old["metadata"]);
    if new[field] != old[field] && new["generation"] == old["generation"] {
        new["generation"] = Value::from(old["generation"].as_i64().unwrap_or_default().saturating_add(1));
    }
}

/// Counts changes of a DaemonSet's template in the `templateGeneration` annotation.
pub(super) fn daemon_set(subresource: &str, new: &mut Value, old: Old<'_>) {
    let count = |set: &Value| {
        let text = set["metadata"]["annotations"][TEMPLATE_GENERATION].as_str();
        text.and_then(|text| text.parse::<i64>().ok()).unwrap_or_default()
    };
    let generation = match old {
        None => count(new).max(1),
        Some(old) if subresource.is_empty() && new["spec"]["template"] != old["spec"]["template"] => {
            count(old).saturating_add(1)
        }
        Some(old) => count(old),
    };
    new["metadata"]["annotations"][TEMPLATE_GENERATION] = Value::from(generation.to_string());
}

/// Generates a new Job's selector and labels from its UID, unless `manualSelector` is set.
pub(super) fn job(subresource: &str, new: &mut Value, old: Old<'_>) {
    if old.is_some() || !subresource.is_empty() || new["spec"]["manualSelector"] == true {
        return;
    }
    let name = Value::from(new["metadata"]["name"].str());
    let uid = new["metadata"]["uid"].clone();
    let labels = &mut new["spec"]["template"]["metadata"]["labels"];
    for (key, value) in [
        ("job-name", &name),
        ("batch.kubernetes.io/job-name", &name),
        ("controller-uid", &uid),
        ("batch.kubernetes.io/controller-uid", &uid),
    ] {
        if labels[key].is_null() {
            labels[key] = value.clone();
        }
    }
    let selected = &mut new["spec"]["selector"]["matchLabels"]["batch.kubernetes.io/controller-uid"];
    if selected.is_null() {
        *selected = uid;
    }
}

/// Adds a CRD's storage version to `status.storedVersions`, where it stays until its objects are migrated.
pub(super) fn crd(subresource: &str, new: &mut Value, _: Old<'_>) {
    let versions = new["spec"]["versions"].as_array();
    let stored = versions.and_then(|all| all.iter().find(|version| version["storage"] == true));
    let Some(name) = stored.map(|stored| stored["name"].clone()).filter(|_| subresource.is_empty()) else {
        return;
    };
    match new["status"]["storedVersions"].as_array_mut() {
        Some(known) if known.contains(&name) => {}
        Some(known) => known.push(name),
        None => new["status"]["storedVersions"] = json!([name]),
    }
}

/// Drops the status of devices that were deallocated.
pub(super) fn resource_claim(subresource: &str, new: &mut Value, old: Old<'_>) {
    let (Some(old), "status") = (old, subresource) else { return };
    let key = |device: &Value| ["driver", "pool", "device", "shareID"].map(|part| device[part].clone());
    let allocated = |claim: &Value| -> HashSet<_> {
        let results = claim["status"]["allocation"]["devices"]["results"].as_array();
        results.into_iter().flatten().map(key).collect()
    };
    let (before, now) = (allocated(old), allocated(new));
    let Some(status) = new["status"].as_object_mut() else { return };
    let Some(devices) = status.get_mut("devices").and_then(Value::as_array_mut) else { return };
    devices.retain(|device| !before.contains(&key(device)) || now.contains(&key(device)));
    if devices.is_empty() {
        status.remove("devices");
    }
}

/// Sets a new PersistentVolume's phase to Pending.
pub(super) fn persistent_volume(_: &str, new: &mut Value, old: Old<'_>) {
    if old.is_none() {
        new["status"]["phase"] = json!("Pending");
    }
}

/// Resets a new claim's status, and keeps `dataSource` and `dataSourceRef` consistent.
pub(super) fn persistent_volume_claim(subresource: &str, new: &mut Value, old: Old<'_>) {
    if old.is_none() {
        new["status"] = json!({"phase": "Pending"});
    }
    if !subresource.is_empty() {
        return;
    }
    let spec = &mut new["spec"];
    let is_known = |source: &Value| {
        let group = source["apiGroup"].str();
        matches!(
            (source["kind"].as_str(), group),
            (Some("PersistentVolumeClaim"), "") | (Some("VolumeSnapshot"), "snapshot.storage.k8s.io")
        )
    };
    let had_source = old
        .is_some_and(|old| !old["spec"]["dataSource"].is_null() || !old["spec"]["dataSourceRef"].is_null());
    // Cross-namespace data sources are behind a disabled feature gate.
    if !had_source && spec["dataSourceRef"]["namespace"].as_str().is_some_and(|name| !name.is_empty()) {
        spec.as_object_mut().map(|spec| spec.remove("dataSourceRef"));
    }
    if !had_source && spec["dataSourceRef"].is_null() && !is_known(&spec["dataSource"]) {
        spec.as_object_mut().map(|spec| spec.remove("dataSource"));
    }
    if !spec["dataSource"].is_null() && spec["dataSourceRef"].is_null() {
        spec["dataSourceRef"] = spec["dataSource"].clone();
    } else if !spec["dataSourceRef"].is_null() && spec["dataSource"].is_null() {
        let mut source = spec["dataSourceRef"].clone();
        let namespace = source.as_object_mut().and_then(|source| source.remove("namespace"));
        if namespace.is_none_or(|name| name == "") {
            spec["dataSource"] = source;
        }
    }
}

/// Restores `part.field` from the stored object.
fn restore_field(new: &mut Value, old: &Value, part: &str, field: &str) {
    let Some(part_of_new) = new.get_mut(part).and_then(Value::as_object_mut) else { return };
    match old[part].get(field) {
        Some(value) if part_of_new.get(field) == Some(value) => None,
        Some(value) => part_of_new.insert(field.to_owned(), value.clone()),
        None => part_of_new.remove(field),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_storage_version_joins_the_stored_ones() {
        let versions = json!([{"name": "v1", "storage": false}, {"name": "v2", "storage": true}]);
        let mut new = json!({"spec": {"versions": versions}, "status": {"storedVersions": ["v1"]}});
        for _ in 0..2 {
            crd("", &mut new, None);
            assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
        }
    }
}
