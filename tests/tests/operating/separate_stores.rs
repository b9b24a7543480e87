//! `--etcd-servers-overrides`: resources in stores of their own, each with its own revisions.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{MAPS, NONE, assert_contains, named};
use crate::resuming::{replay, version};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

fn etcdctl(server: &ApiServer, arguments: &[&str]) -> Result<Value> {
    let output = Command::new("etcdctl")
        .args(["--endpoints", &server.store, "-w", "json"])
        .args(arguments)
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

pub(crate) fn record(server: &ApiServer, key: &str) -> Result<Value> {
    Ok(etcdctl(server, &["get", &format!("/registry/{key}")])?["kvs"][0].clone())
}

#[test]
fn leases_in_our_store_and_events_in_etcd() -> Result<()> {
    check(Store::Windlass, Store::Etcd)
}

#[test]
fn leases_in_etcd_and_events_in_our_store() -> Result<()> {
    check(Store::Etcd, Store::Windlass)
}

fn check(for_leases: Store, for_events: Store) -> Result<()> {
    let is_etcd = for_leases == Store::Etcd;
    let (leases, events) =
        (ApiServer::store_alone(for_leases, &[])?, ApiServer::store_alone(for_events, &[])?);
    let main = ApiServer::start(Store::Windlass)?;
    let hidden = version(&main.request("admin", &format!("POST {LEASES}"), &named("hidden"), 201)?)?;
    main.signal("-KILL")?;
    let flag = format!(
        "--etcd-servers-overrides=coordination.k8s.io/leases#{},/events#{}",
        leases.store, events.store
    );
    let server = main.start_replica(&[&flag])?.ready()?;
    let post = |path: &str, body: &Value, code| server.request("admin", &format!("POST {path}"), body, code);
    let get = |path: &str, code| server.request("admin", &format!("GET {path}"), NONE, code);
    get(&format!("{LEASES}/hidden"), 404)?;
    assert_eq!(replay(&server, LEASES, "", hidden)?, ["ERROR 410"]);

    // The namespace and the quota are in another store than the Leases.
    post(&LEASES.replace("default", "missing"), &named("a"), 404)?;
    let first = version(&post(LEASES, &named("a"), 201)?)?;
    let count = |count: &str| json!({"count/leases.coordination.k8s.io": count});
    let mut quota = post(QUOTAS, &json!({"metadata": {"name": "q"}, "spec": {"hard": count("2")}}), 201)?;
    quota["status"] = json!({"hard": count("2"), "used": count("1")});
    server.request("admin", &format!("PUT {QUOTAS}/q/status"), &quota, 200)?;
    get(QUOTAS, 200)?;
    let second = version(&post(LEASES, &named("b"), 201)?)?;
    assert_contains(post(LEASES, &named("c"), 403)?, "exceeded quota");
    assert_eq!(record(&leases, "leases/default/b")?["mod_revision"], second);
    assert_eq!(record(&main, "leases/default/b")?, Value::Null);
    assert!((second..hidden).contains(&version(&get(LEASES, 200)?)?));

    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
    post("/api/v1/namespaces/default/events", &event, 201)?;
    get("/apis/events.k8s.io/v1/namespaces/default/events/e", 200)?;
    assert!(record(&events, "events/default/e")?["lease"].is_number(), "an Event expires");

    let other = main.start_replica(&[&flag, "--etcd-max-history-bytes=20000"])?.ready()?;
    // etcd cannot rule out a restore.
    let expected = if is_etcd { "ERROR 410".to_owned() } else { format!("ADDED b@{second}") };
    assert_eq!(replay(&other, LEASES, "", first)?, [expected]);

    // Each store is compacted by its own writes.
    let mut round = 0;
    eventually("a compaction", || {
        round += 1;
        let mut current = get(&format!("{LEASES}/a"), 200)?;
        current["spec"] = json!({"holderIdentity": format!("{round:20000}")});
        server.request("admin", &format!("PUT {LEASES}/a"), &current, 200)?;
        let old = etcdctl(&leases, &["get", "/", &format!("--rev={first}")]);
        ensure!(old.is_err_and(|error| error.to_string().contains("compacted")));
        Ok(())
    })?;
    etcdctl(&events, &["get", "/", "--rev=1"])?;

    drop(events);
    let report = eventually("not ready", || get("/readyz/etcd-override-1", 500).and(get("/readyz", 500)))?;
    assert_contains(report, "[-]etcd-override-1 failed");
    get("/readyz?exclude=etcd", 200)?;
    // Only the store can tell whether this revision exists.
    get("/api/v1/events?watch=1&resourceVersion=1000000", 429)?;
    get(LEASES, 200)?;
    post(MAPS, &named("a"), 201)?;
    Ok(())
}

#[test]
fn a_bad_override_stops_the_server() {
    for (entry, expected) in
        [("/leases#http://127.0.0.1:1", "/leases is not"), ("/events#ftp://127.0.0.1", "ftp://127.0.0.1")]
    {
        let flag = format!("--etcd-servers-overrides={entry}");
        let error = ApiServer::start_with(Store::Windlass, &[&flag]).unwrap_err();
        assert_contains(&error, "--etcd-servers-overrides");
        assert_contains(&error, expected);
    }
}
