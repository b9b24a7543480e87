//! Secrets whose data the watch cache leaves in the store. No client may get one without its data.

use anyhow::{Result, ensure};
use proto::etcd::{CompactionRequest, kv_client::KvClient};
use serde_json::{Value, json};
use tonic::transport::Endpoint;
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, NONE};
use crate::resuming::version;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const ADMIN: &str = "Authorization: Bearer admin-token";
const DATA_BYTES: usize = 20_000;

/// A Secret whose data repeats one letter, and whose label is its name without digits.
fn secret(name: &str, letter: &str, bytes: usize) -> Value {
    let labels = json!({"for": name.trim_end_matches(char::is_numeric)});
    json!({"metadata": {"name": name, "labels": labels}, "data": {"release": letter.repeat(bytes)}})
}

/// A Secret as `name=letter`. Anything else, or a Secret that is not whole, is left as JSON.
fn describe(secret: &Value) -> String {
    match (secret["metadata"]["name"].as_str(), secret["data"]["release"].as_str()) {
        (Some(name), Some(data)) if data == data[..1].repeat(DATA_BYTES) => format!("{name}={}", &data[..1]),
        _ => secret.to_string(),
    }
}

fn items(list: &Value) -> Vec<String> {
    list["items"].as_array().into_iter().flatten().map(describe).collect()
}

fn watch(server: &ApiServer, query: &str) -> Result<Vec<String>> {
    let body =
        server.request("admin", &format!("GET {SECRETS}?watch=1&timeoutSeconds=1&{query}"), NONE, 200)?;
    let event = |line: &str| {
        let event: Value = serde_json::from_str(line)?;
        Ok(match event["type"].as_str().unwrap_or_default() {
            "ERROR" => format!("ERROR {}", event["object"]["code"]),
            kind => format!("{kind} {}", describe(&event["object"])),
        })
    };
    body.as_str().map_or_else(|| body.to_string(), str::to_owned).lines().map(event).collect()
}

/// Writes more than the cache keeps of recent Secrets. Returns the last revision.
fn displace_recent(fixture: &Fixture, server: &ApiServer) -> Result<u64> {
    let mut revision = 0;
    for index in 0..4 {
        fixture.replace("filler.json", &secret(&format!("filler{index}"), "F", 1_100_000).to_string())?;
        let body = format!("@{}", fixture.path("filler.json"));
        let (status, created) = server.curl(SECRETS, &["-H", ADMIN, "--json", &body])?;
        ensure!(status == 201, "{created}");
        revision = version(&created)?;
    }

    // A list waits until the cache has them.
    server.request("admin", &format!("GET {SECRETS}?labelSelector=none"), NONE, 200)?;
    Ok(revision)
}

#[test]
fn every_verb_returns_the_data_also_after_a_compaction() -> Result<()> {
    let fixture = Fixture::new()?;
    let provider = json!({"secretbox": {"keys": [{"name": "a", "secret": format!("{}=", "A".repeat(43))}]}});
    let resources = json!([{"resources": ["secrets"], "providers": [provider]}]);
    let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources});
    let server =
        ApiServer::start_with(Store::Windlass, &[&fixture.flag("encryption-provider-config", config)?])?;
    let call = |verb: &str, rest: &str, body: &Value| {
        server.request(
            "admin",
            &format!("{verb} {SECRETS}{rest}"),
            body,
            if verb == "POST" { 201 } else { 200 },
        )
    };

    let start = version(&call("GET", "", NONE)?)?;
    let names = "get patch delete collection initial history compacted page1 page2";
    for name in names.split(' ') {
        call("POST", "", &secret(name, "A", DATA_BYTES))?;
    }
    let first_page = call("GET", "?labelSelector=for=page&limit=1", NONE)?;
    for name in ["history", "compacted", "page2"] {
        call("PUT", &format!("/{name}"), &secret(name, "B", DATA_BYTES))?;
    }
    call("DELETE", "/history", NONE)?;
    let last = displace_recent(&fixture, &server)?;

    // Earlier states are read from the store's history.
    let token = first_page["metadata"]["continue"].as_str().unwrap_or_default();
    assert_eq!(items(&call("GET", &format!("?labelSelector=for=page&continue={token}"), NONE)?), ["page2=A"]);
    let history = watch(&server, &format!("labelSelector=for=history&resourceVersion={start}"))?;
    assert_eq!(history, ["ADDED history=A", "MODIFIED history=B", "DELETED history=B"]);

    fixture.runtime.block_on(async {
        let mut kv = KvClient::new(Endpoint::from_shared(server.store.clone())?.connect().await?);
        kv.compact(CompactionRequest { revision: last.try_into()?, physical: true }).await?;
        anyhow::Ok(())
    })?;
    assert_eq!(
        watch(&server, &format!("labelSelector=for=compacted&resourceVersion={start}"))?,
        ["ERROR 410"]
    );
    assert_eq!(watch(&server, "labelSelector=for=initial")?, ["ADDED initial=A"]);
    assert_eq!(describe(&call("GET", "/get?resourceVersion=0", NONE)?), "get=A");
    assert_eq!(
        items(&call("GET", "?labelSelector=for=page&resourceVersion=0", NONE)?),
        ["page1=A", "page2=B"]
    );
    assert_eq!(items(&call("DELETE", "?labelSelector=for=collection", NONE)?), ["collection=A"]);

    let merge = ["-XPATCH", "-H", ADMIN, "-H", "Content-Type: application/merge-patch+json"];
    let finalizer = r#"{"metadata": {"finalizers": ["example.com/hold"]}}"#;
    let (_, patched) =
        server.curl(&format!("{SECRETS}/patch"), &[&merge[..], &["-d", finalizer]].concat())?;
    assert_eq!(describe(&patched), "patch=A");

    // An orphaning delete writes the object back with a finalizer.
    call("DELETE", "/delete?propagationPolicy=Orphan", NONE)?;
    assert_eq!(describe(&call("GET", "/delete", NONE)?), "delete=A");
    Ok(())
}
