//! Custom resources whose versions a webhook converts.

use anyhow::Result;
use axum::{Json, Router};
use process::Drain;
use process::server::Server;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

/// Renames `v1` to `v2` or back, and adds a null, as a Go struct without `omitempty` does.
async fn convert(Json(mut review): Json<Value>) -> Json<Value> {
    let mut request = review["request"].take();
    let version = request["desiredAPIVersion"].take();
    let (from, to) = if version == "example.com/v1" { ("v2", "v1") } else { ("v1", "v2") };
    for object in request["objects"].as_array_mut().into_iter().flatten() {
        object["apiVersion"] = version.clone();
        object["spec"] = json!({to: object["spec"][from], "unset": null});
    }
    review["response"] = json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": request["objects"]});
    Json(review)
}

#[test]
fn a_converted_object_loses_its_nulls_and_keeps_its_managers() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let runtime = Runtime::new()?;
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let certificate = identity.cert.pem().into_bytes();
    let tls =
        process::tls::server_config(&certificate, identity.signing_key.serialize_pem().as_bytes(), None)?;
    let webhook = runtime.block_on(Server::bind(([127, 0, 0, 1], 0).into()))?.with_tls(tls);
    let url = format!("https://{}/", webhook.address()?);
    runtime.spawn(webhook.run(Router::new().fallback(convert), Drain::new()));

    let versions = ["v1", "v2"].map(|name| {
        let spec =
            json!({"type": "object", "properties": {name: {"type": "string"}, "unset": {"type": "string"}}});
        json!({"name": name, "served": true, "storage": name == "v2",
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}})
    });
    let crd = json!({"metadata": {"name": "things.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
        "names": {"plural": "things", "kind": "Thing"}, "versions": versions,
        "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"],
            "clientConfig": {"url": url, "caBundle": k8s_openapi::ByteString(certificate)}}}}});
    server.request("admin", "POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd, 201)?;
    let thing = json!({"apiVersion": "example.com/v2", "kind": "Thing", "metadata": {"name": "a"}, "spec": {"v2": "x"}});
    eventually("the CRD", || server.request("admin", "POST /apis/example.com/v2/things", &thing, 201))?;

    let mut thing = server.request("admin", "GET /apis/example.com/v1/things/a", &Value::Null, 200)?;
    assert_eq!(thing["spec"], json!({"v1": "x"}));
    let creator = thing["metadata"]["managedFields"][0].clone();
    thing["metadata"]["labels"] = json!({"a": "b"});
    let thing = server.request("admin", "PUT /apis/example.com/v1/things/a", &thing, 200)?;
    let managers = thing["metadata"]["managedFields"].as_array();
    assert!(managers.is_some_and(|managers| managers.contains(&creator)), "{thing}");
    Ok(())
}
