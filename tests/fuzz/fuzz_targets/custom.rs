//! A CRD schema and a custom object: validates the schema as part of a CRD, then the object against the schema.
#![cfg_attr(feature = "libfuzzer", no_main)]

use std::sync::Arc;

use api::decode::{self, FieldValidation};
use api::resource::CUSTOM;
use api::{Resource, Schema};
use serde_json::{Value, json};
use windlass_api_fuzz::documents;

windlass_api_fuzz::fuzz_target!(|input: &[u8]| {
    let [schema, object, ..] = documents(input)[..] else { return };
    let Ok(schema) = serde_json::from_slice::<Value>(schema) else { return };
    let definitions = api::resource::find("apiextensions.k8s.io", "v1", "customresourcedefinitions");
    let definitions = definitions.expect("the CRD resource is built in");
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "things.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]},
    });
    let text = definition.to_string();
    let Some(mut definition) = windlass_api_fuzz::object(definitions, text.as_bytes()) else { return };
    (definitions.strategy.prepare)("", &mut definition, None);
    if !api::validation::validate(definitions, "", &definition, None).is_empty() {
        return;
    }
    let schema = Schema::custom(&definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]);
    let things = Resource {
        group: "example.com".to_owned(),
        kind: "Thing".to_owned(),
        plural: "things".to_owned(),
        schema: Arc::new(schema),
        strategy: &CUSTOM,
        ..Resource::clone(definitions)
    };
    let Ok(decoded) = decode::json(object, &things.schema, FieldValidation::Warn) else { return };
    let mut object = decoded.object;
    api::defaults::apply(&things, &mut object);
    let _ = api::validation::custom::check(&things, "", &object, None, &mut |_| {});
    let _ = api::validation::custom::check(&things, "", &object, Some(&object), &mut |_| {});
});
