//! `windlass-store snapshot`: verifying, exporting a stopped member, and restoring with a raised revision.

use std::fs;
use std::path::Path;
use std::process::Command;

use proto::etcd::kv_client::KvClient;
use proto::etcd::watch_client::WatchClient;
use proto::etcd::watch_request::RequestUnion;
use proto::etcd::{RangeRequest, SnapshotRequest, WatchCreateRequest, WatchRequest};
use tokio_stream::StreamExt;
use tonic::transport::Channel;

use super::server::{Running, alone, channel, eventually, get, put, range};
use super::steady::Steady;

/// What it printed, or its complaint.
fn snapshot(verb: &str, file: &Path, flags: &[String]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_windlass-store"));
    let output = command.args(["snapshot", verb]).arg(file).args(flags).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

async fn save(steady: &Steady, file: &Path) {
    let stream = steady.maintenance(0).snapshot(SnapshotRequest {}).await.unwrap().into_inner();
    let parts: Vec<_> = stream.map(|part| part.unwrap().blob).collect().await;
    fs::write(file, parts.concat()).unwrap();
}

async fn restored(file: &Path, directory: &Path, extra: &[&str]) -> (Running, Channel) {
    snapshot("restore", file, &alone(directory, extra)).unwrap();
    let running = Running::start(alone(directory, &[])).await;
    let channel = channel(running.member.client_addresses()[0].port());
    eventually(async || get(&mut KvClient::new(channel.clone()), "key").await).await;
    (running, channel)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bumped_restore_ends_every_watch_of_the_old_cluster() {
    let steady = Steady::start(1).await;
    let path = |name: &str| steady.directory.path().join(name);
    put(&mut steady.kv(0), "key", "older").await.unwrap();
    let saved = put(&mut steady.kv(0), "key", "saved").await.unwrap();
    save(&steady, &path("file")).await;
    let lost = put(&mut steady.kv(0), "key", "lost").await.unwrap();

    let mut clusters = Vec::new();
    for bump in [1_000, 1 << 50] {
        let directory = path(&bump.to_string());
        let (running, channel) =
            restored(&path("file"), &directory, &[&format!("--bump-revision={bump}")]).await;
        let mut kv = KvClient::new(channel.clone());
        let found = range(&mut kv, RangeRequest { key: "key".into(), ..Default::default() }).await.unwrap();
        assert_eq!((&found.kvs[0].value[..], found.kvs[0].mod_revision), (&b"saved"[..], saved));
        let header = found.header.unwrap();
        assert_eq!(header.revision, saved + bump);
        clusters.push(header.cluster_id);

        let create = WatchCreateRequest { key: "key".into(), start_revision: lost + 1, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let responses = WatchClient::new(channel).watch(requests).await.unwrap().into_inner();
        assert_eq!(put(&mut kv, "key", "new").await.unwrap(), saved + bump + 1);
        let mut news = responses.map(Result::unwrap).filter(|one| one.canceled || !one.events.is_empty());
        assert_eq!(news.next().await.unwrap().compact_revision, saved + bump);
        drop(news);
        running.stop().await;

        let again = snapshot("restore", &path("file"), &alone(&directory, &[]));
        assert!(again.unwrap_err().contains("holds a member's data"));
    }
    assert_ne!(clusters[0], clusters[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_survivor_of_two_has_every_acknowledged_write() {
    let mut steady = Steady::start(1).await;
    let root = steady.directory.path().to_owned();
    put(&mut steady.kv(0), "early", "in the checkpoint").await.unwrap();
    steady.grow().await;
    assert!(snapshot("export", &root.join("file"), &steady.flags(1)).unwrap_err().contains("is in use"));
    // The follower's disk has this entry, but not yet that it is committed.
    let revision = put(&mut steady.kv(0), "key", "in the log").await.unwrap();
    steady.members.iter_mut().rev().for_each(|member| member.kill());

    snapshot("export", &root.join("file"), &steady.flags(1)).unwrap();
    let summary: serde_json::Value =
        serde_json::from_str(&snapshot("verify", &root.join("file"), &[]).unwrap()).unwrap();
    assert_eq!(summary, serde_json::json!({ "revision": revision, "keys": 2, "leases": 0 }));
    let (running, channel) = restored(&root.join("file"), &root, &[]).await;
    let mut kv = KvClient::new(channel);
    assert_eq!(get(&mut kv, "early").await.unwrap().unwrap(), "in the checkpoint");
    assert_eq!(get(&mut kv, "key").await.unwrap().unwrap(), "in the log");
    assert_eq!(put(&mut kv, "key", "alone").await.unwrap(), revision + 1);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_creates_nothing() {
    let steady = Steady::start(1).await;
    let root = steady.directory.path();
    let file = root.join("file");
    assert!(snapshot("export", &file, &alone(root, &[])).unwrap_err().contains("holds no member's data"));
    assert!(!file.exists());

    save(&steady, &file).await;
    let huge = alone(root, &[&format!("--bump-revision={}", i64::MAX)]);
    assert!(snapshot("restore", &file, &huge).unwrap_err().contains("too large"));
    let mut bytes = fs::read(&file).unwrap();
    bytes[20] ^= 1;
    fs::write(&file, bytes).unwrap();
    assert!(snapshot("verify", &file, &[]).unwrap_err().contains("damaged"));
    assert!(snapshot("restore", &file, &alone(root, &[])).unwrap_err().contains("damaged"));
    assert!(!root.join("alone").exists());
}
