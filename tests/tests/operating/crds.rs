//! The CRD life cycle: before the API server has loaded the CRDs, and during their deletion.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};
use windlass_tests::wire::RawConnection;

use crate::fixture::{Fixture, NONE};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const THINGS: &str = "/apis/example.com/v1/things";

fn create_crd(server: &ApiServer, plural: &str, group: &str) -> Result<Value> {
    let annotations = json!({"api-approved.kubernetes.io": "unapproved"});
    let crd = json!({"metadata": {"name": format!("{plural}.{group}"), "annotations": annotations}, "spec": {
        "group": group, "scope": "Cluster", "names": {"plural": plural, "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
    server.request("admin", &format!("POST {CRDS}"), &crd, 201)
}

fn remove(server: &ApiServer, name: &str) -> Result<Value> {
    server.request("admin", &format!("DELETE {CRDS}/{name}"), NONE, 200)?;
    eventually("the CRD to be deleted", || server.request("admin", &format!("GET {CRDS}/{name}"), NONE, 404))
}

#[test]
fn a_server_that_has_not_loaded_crds_returns_429_instead_of_404() -> Result<()> {
    let server = ApiServer::without_store()?;
    eventually("the API server to listen", || server.request("admin", "GET /version", NONE, 200))?;
    server.request("admin", &format!("GET {THINGS}/a"), NONE, 429)?;
    server.request("admin", "GET /apis", NONE, 429).map(drop)
}

#[test]
fn deleting_a_crd_named_like_a_builtin_resource_deletes_no_builtin_object() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    create_crd(&server, "things", "example.com")?;
    create_crd(&server, "customresourcedefinitions", "apiextensions.k8s.io")?;
    remove(&server, "customresourcedefinitions.apiextensions.k8s.io")?;
    let other = server.request("admin", &format!("GET {CRDS}/things.example.com"), NONE, 200)?;
    assert!(other["metadata"]["deletionTimestamp"].is_null());
    Ok(())
}

#[test]
fn a_crd_is_deleted_despite_a_dead_webhook_and_its_watches_end() -> Result<()> {
    let server = ApiServer::start_with(Store::Windlass, &["--max-watches-per-user=1"])?;
    create_crd(&server, "things", "example.com")?;
    let thing = json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": "a"}});
    eventually("the kind", || server.request("admin", &format!("POST {THINGS}"), &thing, 201))?;
    eventually("a version before the stored one", || {
        let mut crd = server.request("admin", &format!("GET {CRDS}/things.example.com"), NONE, 200)?;
        let spec = &mut crd["spec"];
        let stored = spec["versions"][0].take();
        spec["versions"] = json!([{"name": "v1alpha1", "served": true, "storage": false, "schema": stored["schema"]}, stored]);
        spec["conversion"] = json!({"strategy": "Webhook",
            "webhook": {"clientConfig": {"url": "https://127.0.0.1:1"}, "conversionReviewVersions": ["v1"]}});
        server.request("admin", &format!("PUT {CRDS}/things.example.com"), &crd, 200)
    })?;
    eventually("v1alpha1 to be served", || {
        server.request("admin", "GET /apis/example.com/v1alpha1", NONE, 200)
    })?;
    let hook = json!({"metadata": {"name": "dead"}, "webhooks": [{
        "name": "dead.example.com", "clientConfig": {"url": "https://127.0.0.1:1"},
        "rules": [{"operations": ["*"], "apiGroups": ["example.com"], "apiVersions": ["*"], "resources": ["*"]}],
        "admissionReviewVersions": ["v1"], "sideEffects": "None"}]});
    server.request(
        "admin",
        "POST /apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
        &hook,
        201,
    )?;
    let mut wire = RawConnection::open(&server, "http/1.1")?;
    let watch =
        format!("GET {THINGS}?watch=1 HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer admin-token\r\n\r\n");
    wire.send(watch.as_bytes())?;
    assert_eq!(wire.status()?, 200);
    remove(&server, "things.example.com")?;
    eventually("the watch's slot to be released", || {
        server.request("admin", "GET /api/v1/nodes?watch=1&timeoutSeconds=1", NONE, 200)
    })
    .map(drop)
}

#[test]
fn a_terminating_crd_allows_updates_but_no_creates() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    create_crd(&server, "things", "example.com")?;
    let thing = |name| json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name, "finalizers": ["example.com/a"]}});
    eventually("the kind", || server.request("admin", &format!("POST {THINGS}"), &thing("a"), 201))?;
    let crd = format!("{CRDS}/things.example.com");
    server.request("admin", &format!("DELETE {crd}"), NONE, 200)?;
    eventually("a rejection", || {
        server.request("admin", &format!("POST {THINGS}?dryRun=All"), &thing("b"), 403)
    })?;
    let found = server.request("admin", "GET /apis/example.com/v1", NONE, 200)?;
    assert_eq!(found["resources"][0]["verbs"], json!(["delete", "deletecollection", "get", "list", "watch"]));
    eventually("the deletion to be reported", || {
        let status = server.request("admin", &format!("GET {crd}"), NONE, 200)?["status"].to_string();
        ensure!(status.contains("InstanceDeletionInProgress"), "{status}");
        Ok(())
    })?;
    eventually("the last finalizer", || {
        let mut held = server.request("admin", &format!("GET {THINGS}/a"), NONE, 200)?;
        held["metadata"]["finalizers"].take();
        server.request("admin", &format!("PUT {THINGS}/a"), &held, 200)
    })?;
    eventually("the CRD to be deleted", || server.request("admin", &format!("GET {crd}"), NONE, 404))
        .map(drop)
}

#[test]
fn a_server_that_cannot_decrypt_a_crd_keeps_its_api_service() -> Result<()> {
    let fixture = Fixture::new()?;
    let provider = json!({"aesgcm": {"keys": [{"name": "a", "secret": "A".repeat(32)}]}});
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["*.apiextensions.k8s.io"], "providers": [provider, {"identity": {}}]}]});
    let keyless = ApiServer::start(Store::Windlass)?;
    let keyed = keyless.start_replica(&[&fixture.flag("encryption-provider-config", config)?])?.ready()?;
    let api_service = |group: &str| {
        let request = format!("GET /apis/apiregistration.k8s.io/v1/apiservices/v1.{group}");
        eventually("the APIService", || keyless.request("admin", &request, NONE, 200))
    };
    create_crd(&keyed, "things", "example.com")?;
    api_service("example.com")?;
    drop(keyed);

    // The second registration shows that the pass which made the first has ended.
    for group in ["a.test", "b.test"] {
        create_crd(&keyless, "things", group)?;
        api_service(group)?;
    }
    api_service("example.com").map(drop)
}
