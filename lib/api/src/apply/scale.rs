//! Maps ownership of the replicas between a workload and its `scale` subresource (upstream's `ScaleHandler`).
//!
//! A write is tracked on the Scale, with the entries that own the replicas. Mapped back, an `Update` entry counts as a
//! different manager, since the API versions differ, so its other fields keep their own entry.

use indexmap::IndexMap;
use serde_json::Value;

use super::field_set::FieldSet;
use super::managed_fields::{self, Entry};
use super::versions::Converter;

const VERSION: &str = "autoscaling/v1";
const REPLICAS: &str = "/spec/replicas";

/// The managedFields of a workload's Scale. `replicas` is the JSON pointer to the workload's replicas.
pub fn scale_owners(workload: &Value, replicas: &str, converter: &dyn Converter) -> Value {
    let mut entries = managed_fields::parse(&workload["metadata"]["managedFields"]);
    entries.retain(|entry| !replicas_of(entry, replicas, converter).intersection(&entry.fields).is_empty());
    for entry in &mut entries {
        entry.api_version = VERSION.to_owned();
        entry.fields = FieldSet::at(REPLICAS);
    }
    managed_fields::render(entries)
}

/// The managedFields of a workload in `api_version` after a write to its Scale.
pub fn workload_owners(
    workload: &Value,
    scale: &Value,
    api_version: &str,
    replicas: &str,
    converter: &dyn Converter,
) -> Value {
    let in_scale = FieldSet::at(REPLICAS);
    let mut owners = managed_fields::parse(&scale["metadata"]["managedFields"]);
    owners.retain(|entry| entry.fields.intersection(&in_scale) == in_scale);
    let mut owners: IndexMap<_, _> =
        owners.into_iter().map(|owner| (owner.identity(), Some(owner))).collect();
    let mut entries: Vec<Entry> = Vec::new();
    owners.values_mut().flatten().for_each(|owner| owner.time = None);
    for mut entry in managed_fields::parse(&workload["metadata"]["managedFields"]) {
        let replicas = replicas_of(&entry, replicas, converter);
        match owners.get_mut(&entry.identity()) {
            Some(owner) if entry.fields.intersection(&replicas) == replicas => *owner = None,
            Some(Some(owner)) => {
                owner.time = entry.time;
                continue;
            }
            _ => entry.fields.subtract(&replicas),
        }
        entries.extend(Some(entry).filter(|entry| !entry.fields.is_empty()));
    }
    entries.extend(owners.into_values().flatten().map(|mut owner| {
        owner.api_version = api_version.to_owned();
        owner.fields = FieldSet::at(replicas);
        owner
    }));
    managed_fields::render(entries)
}

/// The replicas field in an entry's version, or else the one at the pointer `default`.
fn replicas_of(entry: &Entry, default: &str, converter: &dyn Converter) -> FieldSet {
    let paths = converter.schema(&entry.api_version).and_then(|schema| schema.scale.as_ref());
    FieldSet::at(paths.map_or(default, |paths| &paths.spec))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::SingleVersion;
    use serde_json::json;

    #[test]
    fn replicas_change_owners_through_the_scale() {
        let entry = |manager: &str, version: &str, fields: Value| {
            json!({"manager": manager, "operation": "Update", "apiVersion": version, "fieldsType": "FieldsV1",
                "fieldsV1": {"f:spec": fields}})
        };
        let workload = json!({"metadata": {"managedFields": [
            entry("a", "apps/v1", json!({"f:paused": {}, "f:replicas": {}})),
            entry("b", "apps/v1", json!({"f:paused": {}}))]}});
        let scale =
            json!({"metadata": {"managedFields": scale_owners(&workload, "/spec/replicas", &SingleVersion)}});
        assert_eq!(
            scale["metadata"]["managedFields"],
            json!([entry("a", VERSION, json!({"f:replicas": {}}))])
        );
        assert_eq!(
            workload_owners(&workload, &scale, "apps/v1", "/spec/replicas", &SingleVersion),
            json!([
                entry("a", "apps/v1", json!({"f:paused": {}})),
                entry("a", "apps/v1", json!({"f:replicas": {}})),
                entry("b", "apps/v1", json!({"f:paused": {}}))
            ])
        );
    }
}
