//! Compares decoding, protobuf and OpenAPI with upstream's fully populated objects and its OpenAPI document.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use windlass_api::decode::{FieldValidation, json, type_of};
use windlass_api::openapi::v2;
use windlass_api::protobuf::{decode, encode, open};
use windlass_api::resource::builtin_in;
use windlass_api::{Release, Resource, builtin, schema};

use crate::path;

fn parse(document: Vec<u8>) -> Value {
    serde_json::from_slice(&document).unwrap()
}

/// Every built-in object of the reference, fully populated, decodes without a warning and unchanged.
#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn reference_objects_round_trip() {
    let files = std::fs::read_dir(path("reference/apitestdata")).unwrap();
    let mut checked = 0;
    for file in files
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "json"))
    {
        let body = std::fs::read(&file).unwrap();
        let (version, kind) = type_of(&body);
        let (group, version) = version.split_once('/').unwrap_or(("", &version));
        let Some(schema) = schema::builtin(group, version, &kind) else { continue };
        let decoded =
            json(&body, &schema, FieldValidation::Strict).unwrap_or_else(|error| panic!("{file:?}: {error}"));
        let original: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(decoded.object, original, "{file:?}");
        checked += 1;
    }
    assert!(checked > 60, "only {checked} objects were there to check");
}

/// Every operation on the built-in kinds has the reference's id, action and kind.
#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn operations_are_the_reference_s() {
    let reference = std::fs::read(path("reference/swagger.json")).unwrap();
    let (reference, own) = (parse(reference), parse(v2(builtin())));
    let facts = |operation: &Value| {
        let parameters =
            operation["parameters"].as_array().into_iter().flatten().map(|p| &p["name"]).cloned();
        let action = &operation["x-kubernetes-action"];
        (
            operation["operationId"].clone(),
            action.clone(),
            operation["x-kubernetes-group-version-kind"].clone(),
            parameters.count(),
        )
    };
    let mut checked = 0;
    for (path, methods) in own["paths"].as_object().unwrap() {
        for (method, operation) in
            methods.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters")
        {
            assert_eq!(facts(operation), facts(&reference["paths"][path][method]), "{method} {path}");
            checked += 1;
        }
    }
    assert!(checked > 600, "only {checked} operations");
}

/// Every field of every type is there, with the reference's type, merge rules and requirements.
#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn types_are_the_reference_s() {
    let reference = std::fs::read(path("reference/swagger.json")).unwrap();
    let (reference, own) = (parse(reference), parse(v2(builtin())));
    let bare = |schema: &Value| {
        let mut schema = schema.clone();
        strip(&mut schema);
        schema
    };
    assert!(!own["definitions"].as_object().unwrap().is_empty());
    for (name, schema) in own["definitions"].as_object().unwrap() {
        assert_eq!(bare(schema), bare(&reference["definitions"][name]), "{name}");
    }
}

/// Descriptions are k8s-openapi's business, and the reference lists options of every group.
fn strip(schema: &mut Value) {
    if let Value::Object(fields) = schema {
        fields.retain(|name, value| !(name == "description" && value.is_string()));
        fields.remove("x-kubernetes-group-version-kind");
        fields.remove("x-kubernetes-unions");
        // That document was made without them; servers publish them.
        if fields.get("enum").is_some_and(Value::is_array) {
            fields.remove("enum");
        }
        if let Some(Value::Array(names)) = fields.get_mut("required") {
            names.sort_by_key(Value::to_string);
        }
        fields.values_mut().for_each(strip);
    }
}

/// One fully populated object of each kind, as upstream writes it in both forms.
#[test]
#[ignore = "needs the recordings: set WINDLASS_RECORDINGS"]
fn every_served_kind_is_read_and_written_as_upstream_does() {
    compare_with_fixtures(builtin(), &path("reference/apitestdata"));
}

/// Like the test above, for the latest release.
#[test]
#[ignore = "needs a checkout of kubernetes/api: set WINDLASS_API_CHECKOUT"]
fn upstreams_fixtures_of_the_latest_release_round_trip() {
    let checkout = std::env::var_os("WINDLASS_API_CHECKOUT").expect("WINDLASS_API_CHECKOUT is set");
    compare_with_fixtures(builtin_in(Release::LATEST), &Path::new(&checkout).join("testdata/HEAD"));
}

fn compare_with_fixtures(resources: &[Arc<Resource>], directory: &Path) {
    let mut failures = Vec::new();
    for resource in resources {
        let group = if resource.group.is_empty() { "core" } else { &resource.group };
        let name = format!("{group}.{}.{}", resource.version, resource.kind);
        let read = |end: &str| std::fs::read(directory.join(format!("{name}.{end}")));
        let (Ok(binary), Ok(json)) = (read("pb"), read("json")) else {
            // The reference has none for these two, which upstream keeps in modules of their own.
            assert!(["APIService", "CustomResourceDefinition"].contains(&resource.kind.as_str()), "{name}");
            continue;
        };
        let mut expected: Value = serde_json::from_slice(&json).unwrap();
        let envelope = open(&binary).unwrap();
        assert_eq!(envelope.kind, resource.kind);
        let decoded = decode(envelope.raw, &resource.schema).unwrap();
        if encode(&expected, &resource.schema) != binary {
            failures.push(format!("{name}: encoded differently"));
        }
        let fields = expected.as_object_mut().unwrap();
        fields.remove("kind");
        fields.remove("apiVersion");
        if decoded != expected {
            failures.push(format!("{name}: decoded differently:\n{decoded}\n{expected}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
