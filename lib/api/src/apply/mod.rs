//! Server-side apply (KEP-555) and `metadata.managedFields`: the counterpart of upstream's `FieldManager` and
//! structured-merge-diff.
//!
//! Each manager owns a set of field paths. A write takes the fields that it changes from their owners. An apply also
//! merges its configuration, and prunes what its manager applied before and now omits.

mod compare;
mod empty_lists;
mod field_set;
mod last_applied;
mod managed_fields;
mod merge;
mod prune;
mod reset_fields;
mod scale;
mod validate;
mod versions;

use serde_json::Value;
use thiserror::Error;

use crate::Schema;
use compare::{Comparison, difference};
pub use empty_lists::blank_lists;
use field_set::FieldSet;
pub use managed_fields::managed_fields_error;
use managed_fields::{Entry, Operation};
pub use reset_fields::keeps_metadata;
pub use scale::{scale_owners, workload_owners};
pub use validate::unstructured_error;
pub use versions::{Converted, Converter, SingleVersion};
use versions::{Versions, immediately};

/// The maximum number of conflicts in one error.
const MAX_CONFLICTS: usize = 1000;

/// The field manager of a write.
#[derive(Clone, Debug)]
pub struct Manager<'a> {
    /// The field manager's name.
    pub name: &'a str,
    /// Group and version of the written object, as `apps/v1`.
    pub api_version: &'a str,
    /// The subresource; empty for the object itself.
    pub subresource: &'a str,
    /// The time of the write: RFC 3339, in whole seconds.
    pub time: &'a str,
}

/// A field that an apply would change and another manager owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The path, as `.spec.replicas`.
    pub field: String,
    /// The text of the `Status` cause: `conflict with "kubectl" using apps/v1`.
    pub message: String,
}

/// Why a configuration cannot be applied.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ApplyError {
    /// Other managers own fields that the apply would change: 409.
    #[error("other managers own {} of the fields", .0.len())]
    Conflicts(Vec<Conflict>),
    /// The configuration violates the schema, which upstream reports as a 500, or [exceeds a limit](Self::is_limit).
    #[error("{0}")]
    Invalid(String),
}

impl ApplyError {
    /// Whether the configuration exceeds a limit, which the message names. That is a client error (4xx).
    pub fn is_limit(&self) -> bool {
        matches!(self, Self::Invalid(msg) if msg.contains(validate::KEYS_TOO_LARGE))
    }
}

/// Records in `new.metadata.managedFields` the fields that a create or update changed (`FieldManager.Update`). `old` is
/// the stored object. The managedFields that the client sent in `new` are used only if they are valid.
pub fn track_update(schema: &Schema, old: Option<&Value>, new: &mut Value, manager: &Manager<'_>) {
    immediately(track_update_across_versions(schema, old, new, manager, &SingleVersion));
}

/// Like [`track_update`], for an object that may have managers in other versions. If a conversion fails, they lose only
/// the paths that changed in the written version.
pub async fn track_update_across_versions(
    schema: &Schema,
    old: Option<&Value>,
    new: &mut Value,
    manager: &Manager<'_>,
    converter: &dyn Converter,
) {
    let versions = Versions { schema, manager, converter };
    let sent = managed_fields::take(new);
    // Clients may edit managedFields, but not through a subresource; clearing them stops the tracking.
    let may_edit = manager.subresource.is_empty();
    let known = match sent {
        Some(sent) if may_edit && managed_fields::is_reset(&sent) => None,
        Some(sent) if may_edit && managed_fields::is_valid(&sent) => Some(sent),
        sent => {
            let stored = old.and_then(managed_fields::stored);
            if sent.as_ref() == stored { sent } else { stored.cloned() }
        }
    };
    let Some(mut known) = known.or(old.is_none().then_some(Value::Null)) else {
        return blank_lists(new, &schema.root);
    };
    let empty = if old.is_none() { schema.root.zero() } else { Value::Null };
    let difference = difference(old.unwrap_or(&empty), new, &schema.root)
        .without_reset_fields(schema, manager.subresource);
    blank_lists(new, &schema.root);
    if difference.is_empty() || difference.has_keyless_item {
        return managed_fields::put(new, known);
    }

    if schema.revision != 0 {
        managed_fields::reconcile(&mut known, |version| versions.schema_of(version));
    }
    let mut entries = managed_fields::parse_for_update(known);
    let converted = match old {
        Some(old) => versions.compare(&entries, [old, new], &difference).await.unwrap_or_default(),
        None => Default::default(),
    };
    for entry in &mut entries {
        let Comparison { changed, removed, .. } = converted.get(&entry.api_version).unwrap_or(&difference);
        entry.subtract(changed);
        entry.subtract(removed);
    }
    entries.retain(|entry| !entry.is_empty());

    let mut applied = Entry::new(manager, Operation::Update, difference.changed);
    applied.fields.strip();
    if !applied.is_empty() {
        match entries.iter_mut().find(|entry| entry.is_same_manager(&applied)) {
            Some(entry) => {
                entry.add(applied.fields);
                entry.time = applied.time;
            }
            None => entries.push(applied),
        }
    }
    managed_fields::cap_updaters(&mut entries);
    managed_fields::put(new, managed_fields::render(entries));
}

/// Merges an applied configuration into the live object: sets its fields, removes those the manager
/// applied before and no longer names, and updates managedFields.
pub fn apply(
    schema: &Schema,
    live: Option<&Value>,
    config: &Value,
    manager: &Manager<'_>,
    force: bool,
) -> Result<Value, ApplyError> {
    immediately(apply_across_versions(schema, live, config, manager, force, &SingleVersion))
}

/// Like [`apply`], for an object that may have managers in other versions. A failed conversion is
/// [`ApplyError::Invalid`].
pub async fn apply_across_versions(
    schema: &Schema,
    live: Option<&Value>,
    config: &Value,
    manager: &Manager<'_>,
    force: bool,
    converter: &dyn Converter,
) -> Result<Value, ApplyError> {
    let versions = Versions { schema, manager, converter };
    validate::validate_config(schema, config).map_err(ApplyError::Invalid)?;
    let result = merge_and_own(versions, live, config, force, &FieldSet::default()).await;
    if manager.name != "kubectl" {
        return result;
    }
    // When kubectl migrates from client-side apply, it may take over the fields in the annotation.
    let mut object = match (result, live) {
        (Err(ApplyError::Conflicts(_)), Some(live)) => {
            merge_and_own(versions, Some(live), config, false, &last_applied::unchanged_fields(schema, live))
                .await?
        }
        (result, _) => result?,
    };
    last_applied::update(&mut object, config);
    Ok(object)
}

/// Merges a mutating admission policy's apply configuration into an object, without tracking ownership.
pub fn overlay(schema: &Schema, object: &Value, config: &Value) -> Result<Value, String> {
    if let Some(errors) = validate::schema_errors(schema, config) {
        return Err(format!("failed to convert patch object to typed object: {errors}"));
    }
    let atomic = validate::atomic_paths(schema, config);
    if !atomic.is_empty() {
        let what = "may not mutate atomic arrays, maps or structs";
        return Err(format!("invalid ApplyConfiguration: {what}: {}", atomic.join(", ")));
    }
    Ok(merge::merge(Some(object.clone()), config, &schema.root))
}

/// Whether an object conforms to a schema, with no unknown fields.
pub fn fits(schema: &Schema, object: &Value) -> bool {
    validate::schema_errors(schema, object).is_none()
}

/// Merges a configuration and updates ownership. The manager may take the `claimed` fields without `force`.
async fn merge_and_own(
    versions: Versions<'_>,
    live: Option<&Value>,
    config: &Value,
    force: bool,
    claimed: &FieldSet,
) -> Result<Value, ApplyError> {
    let Versions { schema, manager, .. } = versions;
    let root = &schema.root;
    let mut base = live.map_or_else(|| root.zero(), Value::clone);
    let mut known = managed_fields::take(&mut base).unwrap_or_default();
    if schema.source.is_some() {
        managed_fields::reconcile(&mut known, |version| versions.schema_of(version));
    }
    let mut entries = managed_fields::parse(&known);
    if entries.is_empty() && live.is_some() {
        entries.extend(before_first_apply(schema, &base, manager));
    }
    let mut applied = FieldSet::of(config, root);
    applied.drop_reset_fields(schema, manager.subresource);
    let mut entry = Entry::new(manager, Operation::Apply, applied);
    let last = entries.iter().position(|other| other.is_same_manager(&entry)).map(|at| entries.remove(at));

    let mut merged = merge::merge(Some(base.clone()), config, root);
    if let Some(last) = &last {
        let pruned = prune::prune(merged, config, [last, &entry], &entries, versions).await;
        merged = pruned.map_err(|why| ApplyError::Invalid(format!("failed to prune fields: {why}")))?;
    }

    let difference = difference(&base, &merged, root).without_reset_fields(schema, manager.subresource);
    let converted =
        versions.compare(&entries, [&base, &merged], &difference).await.map_err(ApplyError::Invalid)?;
    let mut conflicts = Vec::new();
    for other in &mut entries {
        let Comparison { changed, removed, .. } = converted.get(&other.api_version).unwrap_or(&difference);
        let mut lost = other.fields.intersection(changed);
        other.fields.subtract(&lost);
        other.fields.subtract(removed);
        lost.subtract(claimed);
        if !force && !lost.is_empty() {
            let message = format!("conflict with {}", other.describe());
            let fields = lost.paths(MAX_CONFLICTS - conflicts.len()).into_iter();
            conflicts.extend(fields.map(|field| Conflict { field, message: message.clone() }));
        }
    }
    if !conflicts.is_empty() {
        return Err(ApplyError::Conflicts(conflicts));
    }
    entries.retain(|entry| !entry.fields.is_empty());
    entry.fields.strip();
    // A no-op apply keeps its entry's timestamp.
    if merged == base {
        entry.time = last.and_then(|last| last.time);
    }
    if !entry.fields.is_empty() {
        entries.push(entry);
    }
    managed_fields::put(&mut merged, managed_fields::render(entries));
    Ok(merged)
}

/// The entry that owns the existing fields of an object without managedFields.
fn before_first_apply(schema: &Schema, live: &Value, manager: &Manager<'_>) -> Option<Entry> {
    let mut fields = difference(&schema.root.zero(), live, &schema.root)
        .without_reset_fields(schema, manager.subresource)
        .changed;
    fields.strip();
    let manager = Manager { name: "before-first-apply", ..manager.clone() };
    (!fields.is_empty()).then(|| Entry::new(&manager, Operation::Update, fields))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::builtin;
    use serde_json::json;

    fn manager<'a>(name: &'a str, api_version: &'a str, time: &'a str) -> Manager<'a> {
        Manager { name, api_version, subresource: "", time }
    }

    fn config_map(data: Value) -> Value {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "cm"}, "data": data})
    }

    /// The manager and fields of each entry.
    fn owners(object: &Value) -> Value {
        let entries = object["metadata"]["managedFields"].as_array().into_iter().flatten();
        entries.map(|entry| json!([entry["manager"], entry["fieldsV1"]])).collect()
    }

    /// The expectation is upstream's recorded result for a ClusterRole with an aggregation rule.
    #[test]
    fn an_empty_list_that_is_always_there_has_an_owner() {
        let schema = builtin("rbac.authorization.k8s.io", "v1", "ClusterRole").unwrap();
        let body = br#"{"metadata": {"name": "a"}, "rules": []}"#;
        let mut role = crate::decode::json(body, &schema, Default::default()).unwrap().object;
        track_update(&schema, None, &mut role, &manager("golden", "rbac.authorization.k8s.io/v1", "t"));
        assert_eq!((&role["rules"], owners(&role)), (&json!(null), json!([["golden", {"f:rules": {}}]])));
    }

    #[test]
    fn a_create_owns_all_but_server_set_fields() {
        let schema = builtin("apps", "v1", "Deployment").unwrap();
        let mut new = json!({"metadata": {"name": "d"}, "spec": {
            "replicas": 1, "selector": {"matchLabels": {"app": "x"}}, "strategy": {"type": "Recreate"},
            "template": {"metadata": {"labels": {"app": "x"}}, "spec": {
                "containers": [{"name": "c", "image": "i", "resources": {}, "ports": [{"containerPort": 80, "protocol": "TCP"}]}],
                "securityContext": {}}}}, "status": {}});
        track_update(&schema, None, &mut new, &manager("golden", "apps/v1", "t"));
        let container = json!({".": {}, "f:image": {}, "f:name": {}, "f:resources": {},
            "f:ports": {".": {}, "k:{\"containerPort\":80,\"protocol\":\"TCP\"}": {".": {}, "f:containerPort": {}, "f:protocol": {}}}});
        let expected = json!({"f:spec": {"f:replicas": {}, "f:selector": {}, "f:strategy": {"f:type": {}}, "f:template": {
            "f:metadata": {"f:labels": {".": {}, "f:app": {}}},
            "f:spec": {"f:containers": {"k:{\"name\":\"c\"}": container}, "f:securityContext": {}}}}});
        assert_eq!(owners(&new), json!([["golden", expected]]));
        let (before, mut same) = (new.clone(), new.clone());
        track_update(&schema, Some(&before), &mut same, &manager("other", "apps/v1", "later"));
        assert_eq!(same, before);
    }

    #[test]
    fn updates_take_fields_over() {
        let schema = builtin("", "v1", "ConfigMap").unwrap();
        let one = apply(
            &schema,
            None,
            &config_map(json!({"a": "1", "b": "1"})),
            &manager("one", "v1", "t1"),
            false,
        )
        .unwrap();
        assert_eq!(owners(&one), json!([["one", {"f:data": {"f:a": {}, "f:b": {}}}]]));
        let mut two = one.clone();
        two["data"] = json!({"a": "2"});
        track_update(&schema, Some(&one), &mut two, &manager("two", "v1", "t2"));
        assert_eq!(owners(&two), json!([["two", {"f:data": {"f:a": {}}}]]));
        let conflict =
            apply(&schema, Some(&two), &config_map(json!({"a": "3"})), &manager("one", "v1", "t3"), false);
        let expected = Conflict { field: ".data.a".into(), message: "conflict with \"two\" using v1".into() };
        assert_eq!(conflict, Err(ApplyError::Conflicts(vec![expected])));
        let forced =
            apply(&schema, Some(&two), &config_map(json!({"a": "3"})), &manager("one", "v1", "t3"), true)
                .unwrap();
        assert_eq!(
            (&forced["data"], owners(&forced)),
            (&json!({"a": "3"}), json!([["one", {"f:data": {"f:a": {}}}]]))
        );
    }

    #[test]
    fn an_update_keeps_and_normalizes_the_entries_that_it_does_not_touch() {
        let schema = builtin("", "v1", "ConfigMap").unwrap();
        let entry = |name: &str, fields: Value| json!({"manager": name, "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields});
        let owns = |key: &str| json!({"f:data": {key: {}}});
        let mut old = config_map(json!({"a": "1", "b": "1"}));
        old["metadata"]["managedFields"] = json!([
            entry("a", owns("f:a")),
            entry("b", json!({"f:data": {"f:b": {".": {}}}})),
            entry("none", json!({}))
        ]);
        let mut new = old.clone();
        new["data"]["c"] = "1".into();
        track_update(&schema, Some(&old), &mut new, &manager("c", "v1", "t"));
        assert_eq!(owners(&new), json!([["a", owns("f:a")], ["b", owns("f:b")], ["c", owns("f:c")]]));
    }

    /// Follows the recording patch/apply-co-ownership.
    #[test]
    fn a_field_is_removed_when_its_last_owner_omits_it() {
        let schema = builtin("", "v1", "ConfigMap").unwrap();
        let mut live = None;
        for (name, data, expected) in [
            ("one", json!({"s": "1", "a": "x"}), json!({"s": "1", "a": "x"})),
            ("two", json!({"s": "1", "b": "y"}), json!({"s": "1", "a": "x", "b": "y"})),
            ("one", json!({"a": "x"}), json!({"s": "1", "a": "x", "b": "y"})),
            ("two", json!({"b": "y"}), json!({"a": "x", "b": "y"})),
        ] {
            let object =
                apply(&schema, live.as_ref(), &config_map(data), &manager(name, "v1", "t"), false).unwrap();
            assert_eq!(object["data"], expected);
            live = Some(object);
        }
    }

    #[test]
    fn list_items_have_owners_of_their_own() {
        let schema = builtin("", "v1", "Service").unwrap();
        let service = |ports: Value| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s", "finalizers": ["a"]}, "spec": {"ports": ports}});
        let one = apply(
            &schema,
            None,
            &service(json!([{"port": 80, "name": "a"}])),
            &manager("one", "v1", "t"),
            false,
        )
        .unwrap();
        let more = service(json!([{"port": 53, "protocol": "UDP"}]));
        let two = apply(&schema, Some(&one), &more, &manager("two", "v1", "t"), false).unwrap();
        assert_eq!(two["spec"]["ports"], json!([{"port": 80, "name": "a"}, {"port": 53, "protocol": "UDP"}]));
        let clash = service(json!([{"port": 80, "name": "b"}]));
        let Err(ApplyError::Conflicts(conflicts)) =
            apply(&schema, Some(&two), &clash, &manager("two", "v1", "t"), false)
        else {
            panic!()
        };
        assert_eq!(conflicts[0].field, ".spec.ports[port=80,protocol=\"TCP\"].name");
        let back =
            apply(&schema, Some(&two), &service(json!([])), &manager("one", "v1", "t"), false).unwrap();
        assert_eq!(back["spec"]["ports"], json!([{"port": 53, "protocol": "UDP"}]));
    }

    /// Follows the recording patch/apply-csa-upgrade.
    #[test]
    fn kubectl_migrates_from_client_side_apply() {
        let schema = builtin("", "v1", "ConfigMap").unwrap();
        let annotation = "kubectl.kubernetes.io/last-applied-configuration";
        let mut live = config_map(json!({"a": "1"}));
        live["metadata"]["annotations"] = json!({annotation: config_map(json!({"a": "1"})).to_string()});
        track_update(&schema, None, &mut live, &manager("kubectl-client-side-apply", "v1", "t"));
        let applied = apply(
            &schema,
            Some(&live),
            &config_map(json!({"a": "2"})),
            &manager("kubectl", "v1", "t"),
            false,
        )
        .unwrap();
        assert_eq!(applied["data"], json!({"a": "2"}));
        let expected = "{\"apiVersion\":\"v1\",\"data\":{\"a\":\"2\"},\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"cm\"}}\n";
        assert_eq!(applied["metadata"]["annotations"][annotation], expected);
    }

    #[test]
    fn configurations_must_fit_the_schema() {
        let schema = builtin("", "v1", "Service").unwrap();
        for (spec, message) in [
            (json!({"bogus": true}), ".spec.bogus: field not declared in schema"),
            (
                json!({"ports": [{"port": "eighty"}]}),
                ".spec.ports[port=\"eighty\",protocol=\"TCP\"].port: expected numeric (int or float), got string",
            ),
        ] {
            let config =
                json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "svc"}, "spec": spec});
            let error = apply(&schema, None, &config, &manager("m", "v1", "t"), false).unwrap_err();
            let expected =
                format!("failed to create typed patch object (/svc; /v1, Kind=Service): {message}");
            assert_eq!(error.to_string(), expected);
        }
    }

    #[test]
    fn rejections_are_limited_in_size() {
        let schema = builtin("", "v1", "ConfigMap").unwrap();
        let data = |value: Value| config_map((0..2000).map(|at| (format!("k{at}"), value.clone())).collect());
        let one = apply(&schema, None, &data("1".into()), &manager("one", "v1", "t"), false).unwrap();
        let two = apply(&schema, Some(&one), &data("2".into()), &manager("two", "v1", "t"), false);
        assert!(matches!(two, Err(ApplyError::Conflicts(conflicts)) if conflicts.len() == MAX_CONFLICTS));
        let error = apply(&schema, None, &data(1.into()), &manager("two", "v1", "t"), false).unwrap_err();
        assert_eq!(error.to_string().matches("expected string").count(), 100);
    }

    #[test]
    fn the_oldest_updaters_of_a_version_are_folded() {
        let schema = builtin("", "v1", "ConfigMap").unwrap();
        let entry = |at: usize| {
            json!({"manager": format!("m{at}"), "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1",
                "time": format!("t{at:02}"), "fieldsV1": {"f:data": {format!("f:k{at}"): {}}}})
        };
        let mut new = config_map(json!({"a": "1"}));
        new["metadata"]["managedFields"] = (0..11).map(entry).collect();
        track_update(&schema, None, &mut new, &manager("last", "v1", "t99"));
        let owners = owners(&new);
        assert_eq!(owners[0], json!(["ancient-changes", {"f:data": {"f:k0": {}, "f:k1": {}, "f:k2": {}}}]));
        assert_eq!((&owners[1][0], &owners[9][0], &owners[10]), (&json!("m3"), &json!("last"), &Value::Null));
    }

    #[test]
    fn limits_are_distinguished_from_schema_errors() {
        let key = json!({"type": "string", "default": "x".repeat(1 << 20)});
        let list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"], "items": {"type": "object", "properties": {"k": key}}});
        let schema = Schema::custom(&json!({"type": "object", "properties": {"l": list}}));
        let error =
            |config: Value| apply(&schema, None, &config, &manager("m", "v1", "t"), false).unwrap_err();
        let too_large = error(json!({"l": vec![json!({}); 33]}));
        assert!(
            too_large.is_limit()
                && too_large.to_string().ends_with(".l: the keys of all list items exceed 33554432 bytes")
        );
        assert!(!error(json!({"l": 1})).is_limit());

        let schema = builtin("", "v1", "Pod").unwrap();
        let error = |spec: Value| crate::decode::restore(&mut json!({"spec": spec}), &schema).unwrap_err();
        assert!(error(json!({"containers": vec![json!({}); 60_000]})).is_limit());
        assert!(!error(json!({"containers": "x"})).is_limit());
    }
}
