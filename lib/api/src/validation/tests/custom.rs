//! Writes of custom resources, and of objects whose CRD has changed. The expectations are upstream's.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::apply::{ApplyError, Manager, apply};
use crate::decode::{self, FieldValidation};
use crate::validation::{custom, validate};
use crate::{Resource, Schema, defaults, resource};

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";

fn object(properties: Value) -> Value {
    json!({"type": "object", "properties": properties})
}

fn with_spec(spec: Value) -> Schema {
    Schema::custom(&object(json!({"spec": spec})))
}

fn map_list() -> Value {
    json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
        "items": object(json!({"k": {"type": "string"}, "v": {"type": "string"}}))})
}

fn thing(spec: Value) -> Value {
    json!({"apiVersion": "e/v1", "kind": "K", "metadata": {"name": "a", "resourceVersion": "1"}, "spec": spec})
}

fn apply_as(name: &str, schema: &Schema, live: Option<&Value>, spec: Value) -> Result<Value, ApplyError> {
    apply(
        schema,
        live,
        &thing(spec),
        &Manager { name, api_version: "e/v1", subresource: "", time: "2020-01-01T00:00:00Z" },
        false,
    )
}

/// The fields that an update has errors in.
fn invalid_fields(properties: Value, subresource: &str, new: &Value, old: &Value) -> Vec<String> {
    let schema = Arc::new(Schema::custom(&object(properties)));
    let resource = Resource { schema, ..Resource::clone(resource::find("", "v1", "configmaps").unwrap()) };
    custom::check(&resource, subresource, new, Some(old), &mut drop)
        .into_iter()
        .map(|error| error.field)
        .collect()
}

#[test]
fn a_reordered_map_list_is_ratcheted() {
    for (keyword, limit) in
        [("maxItems", json!(1)), ("x-kubernetes-validations", json!([{"rule": "size(self) < 2"}]))]
    {
        let mut list = map_list();
        list[keyword] = limit;
        let old = thing(json!([{"k": "a"}, {"k": "b"}]));
        let update = |spec| invalid_fields(json!({"spec": list}), "", &thing(spec), &old);

        assert!(update(json!([{"k": "b"}, {"k": "a"}])).is_empty());
        assert_eq!(update(json!([{"k": "b"}, {"k": "a", "v": ""}])), ["spec"]);
    }
}

#[test]
fn the_api_version_is_not_ratcheted_and_a_status_may_be_absent() {
    let properties = json!({"apiVersion": {"type": "string", "pattern": "v2"}, "status": {"type": "object"}});
    let same = thing(json!({}));
    assert_eq!(invalid_fields(properties.clone(), "", &same, &same), ["apiVersion"]);
    assert!(invalid_fields(properties, "status", &same, &same).is_empty());
}

#[test]
fn a_change_of_topology_loses_no_owner_and_no_item() {
    let map = |kind| {
        with_spec(
            json!({"type": "object", "additionalProperties": {"type": "string"}, "x-kubernetes-map-type": kind}),
        )
    };
    let live = apply_as("m", &map("granular"), None, json!({"a": ""})).unwrap();
    assert!(matches!(
        apply_as("n", &map("atomic"), Some(&live), json!({"b": ""})),
        Err(ApplyError::Conflicts(_))
    ));

    let applied =
        apply_as("m", &with_spec(map_list()), Some(&thing(json!([{"v": "old"}]))), json!([{"k": "a"}]));
    assert_eq!(applied.unwrap()["spec"], json!([{"v": "old"}, {"k": "a"}]));
}

#[test]
fn an_applied_unknown_field_is_rejected_pruned_or_preserved() {
    let closed = object(json!({"known": {"type": "string"}}));
    for (schema, spec, expected) in [
        (closed.clone(), json!({"x": 1}), None),
        (json!({"type": "object"}), json!({"x": 1}), Some(json!({}))),
        (
            json!({"type": "object", PRESERVE: true, "properties": {"a": closed}}),
            json!({"a": {"x": 1}}),
            Some(json!({"a": {}})),
        ),
        (
            json!({"type": "array", PRESERVE: true, "items": closed}),
            json!([{"x": 1}]),
            Some(json!([{"x": 1}])),
        ),
    ] {
        let schema = with_spec(schema);
        let stored = apply_as("m", &schema, None, spec).ok().map(|mut applied| {
            decode::prune(&mut applied, &schema).unwrap();
            applied["spec"].take()
        });
        assert_eq!(stored, expected);
    }
}

#[test]
fn embedded_metadata_is_decoded_last_and_its_defaults_are_pruned() {
    let default = json!({"metadata": {"name": "n", "x": 1}});
    let schema = with_spec(json!({"type": "object", EMBEDDED: true, PRESERVE: true, "default": default}));
    let decode = |body: &str| decode::json(body.as_bytes(), &schema, FieldValidation::Warn);

    let body =
        r#"{"spec": {"metadata": {"x": 1}, "y": 1, "y": 2}, "z": 1, "z": 2, "a": 1, "metadata": {"x": 1}}"#;
    let duplicate = ["spec.y", "z"].map(|path| format!("duplicate field {path:?}"));
    let unknown = ["metadata.x", "a", "z", "spec.metadata.x"].map(|path| format!("unknown field {path:?}"));
    assert_eq!(decode(body).unwrap().warnings, [&duplicate[..], &unknown[..]].concat());

    let error = decode(r#"{"spec": {"metadata": {"name": 1}}}"#).unwrap_err().to_string();
    assert!(error.starts_with("spec.metadata: Invalid value"), "{error}");

    let mut defaulted = json!({});
    defaults::apply_to(&schema, &mut defaulted);
    assert_eq!(defaulted["spec"]["metadata"], json!({"name": "n"}));
}

#[test]
fn an_update_may_not_break_the_ca_bundle_of_an_established_crd() {
    let crds = resource::find("apiextensions.k8s.io", "v1", "customresourcedefinitions").unwrap();
    let crd = |bundle: &str, established: &str| {
        json!({"spec": {"conversion": {"strategy": "Webhook", "webhook": {"clientConfig": {"caBundle": bundle}}}},
            "status": {"conditions": [{"type": "Established", "status": established}]}})
    };
    for (before, established, is_rejected) in
        [("", "True", true), ("", "False", false), ("eA==", "True", false)]
    {
        let errors = validate(crds, "", &crd("Cg==", established), Some(&crd(before, established)));
        assert_eq!(errors.iter().any(|error| error.field.ends_with("caBundle")), is_rejected);
    }
}
