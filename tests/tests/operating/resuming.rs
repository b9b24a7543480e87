//! Watches and paginated lists that continue on an API server that has just started.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::kubeconfig::{KubeconfigArgs, ProtocolArg};
use client::{ListOptions, RawKind, ReflectorEvent, Target};
use futures_util::StreamExt;
use proto::etcd::{PutRequest, RequestOp, TxnRequest, kv_client::KvClient, request_op};
use serde_json::{Value, json};
use tonic::transport::Endpoint;
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, MAPS, NONE, Process, named};

const PROTOCOLS: [ProtocolArg; 2] = [ProtocolArg::Grpc, ProtocolArg::Rest];

pub(crate) fn version(object: &Value) -> Result<u64> {
    Ok(object["metadata"]["resourceVersion"].as_str().context("no resourceVersion")?.parse()?)
}

/// The events that a watch has at once, as `TYPE name@version` or `ERROR code`.
pub(crate) fn replay(server: &ApiServer, path: &str, selector: &str, from: u64) -> Result<Vec<String>> {
    let request = format!("GET {path}?watch=1&timeoutSeconds=1&resourceVersion={from}&{selector}");
    let body = server.request("admin", &request, NONE, 200)?;
    let describe = |line: &str| {
        let event: Value = serde_json::from_str(line)?;
        let (kind, object) = (event["type"].as_str().context("no type")?, &event["object"]);
        Ok(match object["metadata"]["name"].as_str() {
            Some(name) => format!("{kind} {name}@{}", version(object)?),
            None => format!("{kind} {}", object["code"]),
        })
    };
    body.as_str().map_or_else(|| body.to_string(), str::to_owned).lines().map(describe).collect()
}

fn create(server: &ApiServer, name: &str) -> Result<u64> {
    version(&server.request("admin", &format!("POST {MAPS}"), &named(name), 201)?)
}

fn label(server: &ApiServer, name: &str, color: &str) -> Result<u64> {
    let object = json!({"metadata": {"name": name, "labels": {"color": color}}});
    version(&server.request("admin", &format!("PUT {MAPS}/{name}"), &object, 200)?)
}

fn maps() -> Target {
    Target {
        version: "v1".into(),
        resource: "configmaps".into(),
        namespace: "default".into(),
        ..Target::default()
    }
}

#[test]
fn a_new_server_replays_what_its_store_has_and_no_more() -> Result<()> {
    for store in [Store::Windlass, Store::Etcd] {
        let old = ApiServer::start(store)?;
        let (compacted, a, b) = (create(&old, "z")?, create(&old, "a")?, create(&old, "b")?);
        let page = old.request("admin", &format!("GET {MAPS}?limit=1"), NONE, 200)?;
        let (red, blue, last) =
            (label(&old, "a", "red")?, label(&old, "a", "blue")?, label(&old, "b", "red")?);
        old.request("admin", &format!("DELETE {MAPS}/b"), NONE, 200)?;
        let deleted = replay(&old, MAPS, "", last)?.concat();
        assert!(deleted.starts_with("DELETED b@"), "{deleted}");
        old.signal("-KILL")?;
        let compact = ["--endpoints", &old.store, "compact", &a.to_string()];
        ensure!(Command::new("etcdctl").args(compact).output()?.status.success());

        let new = old.start_replica(&[])?.ready()?;
        let token = page["metadata"]["continue"].as_str().context("no token")?;
        let page = new.request("admin", &format!("GET {MAPS}?limit=1&continue={token}"), NONE, 200)?;
        assert_eq!(version(&page["items"][0])?, b);
        if store == Store::Etcd {
            assert_eq!(replay(&new, MAPS, "", red)?, ["ERROR 410"], "etcd may have been restored");
            continue;
        }
        let live = label(&new, "a", "red")?;
        let event = |text: &str, version: u64| format!("{text}@{version}");
        // Each request reaches further back than the one before.
        assert_eq!(
            replay(&new, MAPS, "fieldSelector=metadata.name=a", red)?,
            [event("MODIFIED a", blue), event("MODIFIED a", live)]
        );
        assert_eq!(replay(&new, MAPS, "", compacted)?, ["ERROR 410"]);
        assert_eq!(
            replay(&new, MAPS, "labelSelector=color=red", a)?,
            [
                event("ADDED a", red),
                event("DELETED a", blue),
                event("ADDED b", last),
                deleted,
                event("ADDED a", live)
            ]
        );
        assert_eq!(replay(&new, "/api/v1/podtemplates", "", a)?, [""; 0], "a kind without changes");
    }
    Ok(())
}

#[test]
fn history_ends_at_what_cannot_be_decrypted() -> Result<()> {
    let fixture = Fixture::new()?;
    let keys = |names: &[&str]| {
        let keys: Value = names.iter().map(|name| json!({"name": name, "secret": name.repeat(32)})).collect();
        let resources = json!([{"resources": ["configmaps"], "providers": [{"aesgcm": {"keys": keys}}]}]);
        let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources});
        fixture.flag("encryption-provider-config", config)
    };
    let first = ApiServer::start_with(Store::Windlass, &[&keys(&["A"])?])?;
    let created = create(&first, "a")?;
    let both = first.start_replica(&[&keys(&["B", "A"])?])?.ready()?;
    let (rewritten, last) = (label(&both, "a", "red")?, label(&both, "a", "blue")?);
    let new = first.start_replica(&[&keys(&["B"])?])?;
    assert_eq!(eventually("a response", || replay(&new, MAPS, "", created))?, ["ERROR 410"]);
    assert_eq!(replay(&new, MAPS, "", rewritten)?, [format!("MODIFIED a@{last}")]);
    Ok(())
}

/// Starts a reflector of ConfigMaps for each protocol. The function returns the next event of each, `None` for a list.
fn reflect(fixture: &Fixture, server: &ApiServer) -> Result<impl Fn() -> Vec<Option<RawKind>>> {
    let (_entered, mut receivers) = (fixture.runtime.enter(), Vec::new());
    for api_protocol in PROTOCOLS {
        let client = KubeconfigArgs { kubeconfig: server.kubeconfig()?, api_protocol }.client("test")?;
        let (sender, receiver) = channel();
        receivers.push(receiver);
        let send = move |event| {
            let _ = sender.send(match event {
                ReflectorEvent::Replaced(..) => None,
                ReflectorEvent::Changed(event) => Some(event.kind),
            });
        };
        tokio::spawn(
            async move { client::list_and_watch(&client, &maps(), &ListOptions::default(), send).await },
        );
    }
    Ok(move || {
        receivers
            .iter()
            .map(|events| events.recv_timeout(Duration::from_secs(60)).expect("an event"))
            .collect()
    })
}

/// The command that starts an API server, or a store without one, again.
fn command_of(server: &ApiServer) -> Result<Command> {
    let line = fs::read_to_string(format!("/proc/{}/cmdline", server.pid()?))?;
    let mut words = line.split_terminator('\0');
    let mut command = Command::new(words.next().context("it has exited")?);
    command
        .args(words)
        .current_dir(fs::read_link(format!("/proc/{}/cwd", server.pid()?))?)
        .stderr(Stdio::null());
    Ok(command)
}

/// Kills a server, and waits until its ports and locks are free.
fn kill(server: &ApiServer) -> Result<()> {
    server.signal("-KILL")?;
    eventually("an exit", || {
        let status = fs::read_to_string(format!("/proc/{}/status", server.pid()?))?;
        ensure!(status.contains("zombie") && status.contains("Threads:\t1\n"), "it runs");
        Ok(())
    })
}

#[test]
fn a_grpc_reflector_outlives_a_killed_server_without_a_list() -> Result<()> {
    let fixture = Fixture::new()?;
    let other = ApiServer::start(Store::Windlass)?;
    let server = other.start_replica(&[])?.ready()?;
    let (next, mut restart) = (reflect(&fixture, &server)?, command_of(&server)?);
    assert_eq!(next(), [None; 2]);
    create(&other, "a")?;
    assert_eq!(next(), [Some(RawKind::Added); 2]);

    kill(&server)?;
    other.request("admin", &format!("DELETE {MAPS}/a"), NONE, 200)?;
    let _restarted = Process(restart.spawn()?);
    assert_eq!(next()[0], Some(RawKind::Deleted));
    Ok(())
}

#[test]
fn reflectors_relist_after_a_restore_that_has_passed_their_revision() -> Result<()> {
    let fixture = Fixture::new()?;
    let store = ApiServer::store_alone(Store::Windlass, &[])?;
    let server = store.start_replica(&[])?.ready()?;
    let next = reflect(&fixture, &server)?;
    assert_eq!(next(), [None; 2]);
    let lost = create(&server, "lost")?;
    assert_eq!(next(), [Some(RawKind::Added); 2]);

    // With the same flags, an emptied store has the same cluster ID, as a copy of older data would.
    let (mut start_store, mut start_server) = (command_of(&store)?, command_of(&server)?);
    kill(&server)?;
    kill(&store)?;
    let data = start_store.get_args().skip_while(|word| *word != "--data-dir").nth(1);
    fs::rename(data.context("no --data-dir")?, fixture.path("lost"))?;
    let _store = Process(start_store.spawn()?);
    let other = store.start_replica(&[])?.ready()?;
    let mut revision = 0;
    while revision <= lost {
        revision = create(&other, &format!("after-{revision}"))?;
    }
    let _server = Process(start_server.spawn()?);
    assert_eq!(next(), [None; 2]);
    Ok(())
}

#[test]
fn a_new_server_replays_no_revision_that_a_restore_has_reused() -> Result<()> {
    let fixture = Fixture::new()?;
    let old = ApiServer::start(Store::Windlass)?;
    let crd = windlass_tests::crd::schemaless_crd("a.example", "Widget", "widgets", "Cluster");
    old.request("admin", "POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd, 201)?;
    let snapshot = fixture.path("snapshot");
    let save = ["--endpoints", &old.store, "snapshot", "save", &snapshot];
    ensure!(Command::new("etcdctl").args(save).output()?.status.success());
    let lost = create(&old, "lost")?;

    let store = ApiServer::store_alone(Store::Windlass, &["--initial-snapshot", &snapshot])?;
    let first = store.start_replica(&[])?.ready()?;
    let mut revision = 0;
    while revision <= lost {
        revision = create(&first, &format!("after-{revision}"))?;
    }
    first.request("admin", &format!("GET {MAPS}"), NONE, 200)?;
    assert_eq!(replay(&store.start_replica(&[])?.ready()?, MAPS, "", lost)?, ["ERROR 410"]);
    let custom = eventually("the CRD", || replay(&first, "/apis/a.example/v1/widgets", "", lost))?;
    assert_eq!(custom, ["ERROR 410"], "its history begins with its first request");

    // A start on existing data, as after `snapshot restore` or from a copy of the disk.
    let mut restart = command_of(&store)?;
    kill(&store)?;
    let _store = Process(restart.spawn()?);
    assert_eq!(replay(&store.start_replica(&[])?.ready()?, MAPS, "", lost)?, ["ERROR 410"]);
    Ok(())
}

#[test]
fn writes_that_hasten_a_compaction_hasten_the_bookmarks_of_other_resources() -> Result<()> {
    let fixture = Fixture::new()?;
    let store = ApiServer::store_alone(Store::Windlass, &["--quota-backend-bytes=800000"])?;
    let server = store.start_replica(&[])?.ready()?;
    let _entered = fixture.runtime.enter();
    let client = KubeconfigArgs { kubeconfig: server.kubeconfig()?, api_protocol: ProtocolArg::Rest }
        .client("test")?;
    let quiet = Target { resource: "podtemplates".into(), ..maps() };
    let mut watch = fixture.runtime.block_on(client.watch(&quiet, &ListOptions::default()))?;
    let large = json!({"metadata": {"name": "a"}, "data": {"a": "x".repeat(50_000)}});
    let written = version(&server.request("admin", &format!("POST {MAPS}"), &large, 201)?)?;
    let reached = async {
        while version(&serde_json::from_slice(&watch.next().await.context("no bookmark")??.object)?)?
            < written
        {}
        anyhow::Ok(())
    };
    // The periodic bookmark takes a minute.
    fixture.runtime.block_on(tokio::time::timeout(Duration::from_secs(45), reached))?
}

#[test]
fn a_graceful_shutdown_ends_quiet_watches_with_a_bookmark() -> Result<()> {
    let fixture = Fixture::new()?;
    let server = ApiServer::start(Store::Windlass)?;
    let resource_version = create(&server, "a")?.to_string();
    let options =
        ListOptions { fields: "metadata.name=a".into(), resource_version, ..ListOptions::default() };
    let (_entered, mut watches) = (fixture.runtime.enter(), Vec::new());
    for api_protocol in PROTOCOLS {
        let client = KubeconfigArgs { kubeconfig: server.kubeconfig()?, api_protocol }.client("test")?;
        watches.push((fixture.runtime.block_on(client.watch(&maps(), &options))?, client));
    }
    let unrelated = create(&server, "b")?;
    server.request("admin", &format!("GET {MAPS}/b"), NONE, 200)?;
    server.terminate()?;
    for (watch, _client) in watches {
        let last = fixture.runtime.block_on(watch.collect::<Vec<_>>()).pop().context("no event")??;
        assert_eq!(last.kind, RawKind::Bookmark);
        assert!(version(&serde_json::from_slice(&last.object)?)? >= unrelated);
    }
    Ok(())
}

#[test]
fn a_large_resource_is_filled_and_replayed_whole() -> Result<()> {
    const COUNT: usize = 5_100;
    let fixture = Fixture::new()?;
    let server = ApiServer::start(Store::Windlass)?;
    let before = create(&server, "a")?;
    let put = |number: usize| {
        let metadata = json!({"name": format!("t{number}"), "namespace": "default", "annotations": {"a": "x".repeat(200)}});
        let value =
            json!({"kind": "PodTemplate", "apiVersion": "v1", "metadata": metadata}).to_string().into();
        let key = format!("/registry/podtemplates/default/t{number}").into();
        RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest { key, value, ..Default::default() })),
        }
    };
    fixture.runtime.block_on(async {
        let mut kv = KvClient::new(Endpoint::from_shared(server.store.clone())?.connect().await?);
        for first in (0..COUNT).step_by(100) {
            kv.txn(TxnRequest { success: (first..first + 100).map(put).collect(), ..Default::default() })
                .await?;
        }
        anyhow::Ok(())
    })?;
    // The first request for a resource starts its cache.
    let page = server.request("admin", "GET /api/v1/podtemplates?limit=1", NONE, 200)?;
    assert_eq!(page["metadata"]["remainingItemCount"], COUNT - 1);
    let events = replay(&server, "/api/v1/podtemplates", "", before)?;
    assert_eq!(events.len(), COUNT);
    assert!(events.iter().enumerate().all(|(number, event)| event.starts_with(&format!("ADDED t{number}@"))));
    Ok(())
}
