//! Data of the first release opens whole; that of a later one is rejected by name and left as it is.
//!
//! `store/testdata/README.md` lists the requests that made the data.

use std::fs;
use std::path::Path;
use std::process::Command;

use process::Drain;
use tempfile::TempDir;
use tonic::{Code, Request};
use windlass_store::Member;

use super::server::{Running, channel, config, directory, eventually};
use super::steady::Steady;

/// Arguments of etcdctl, and what its output must contain.
const CONTENTS: [(&str, &str); 9] = [
    ("get --prefix /", "/kept\nthree\n/leased\nx\n"),
    ("get /kept -w json", r#""create_revision":2,"mod_revision":7,"version":3"#),
    ("get /kept --rev=3", "two"),
    ("get /kept --rev=2", "has been compacted"),
    ("get /removed --rev=4", "gone"),
    ("get /removed -w fields", "\"Count\" : 0"),
    ("lease list", "found 1 leases"),
    ("user get ada", "Roles: reader"),
    ("role get reader", "KV Read:\n\t/kept"),
];

fn shell(directory: &Path, command: &str) -> String {
    let output = Command::new("sh").args(["-ec", command]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn released() -> TempDir {
    let directory = directory();
    shell(Path::new("testdata"), &format!("tar xf v1.tar.xz -C {}", directory.path().display()));
    directory
}

/// Flags of a member on `files`, `sled` or `snapshot`.
fn flags(released: &Path, source: &str) -> Vec<String> {
    let root = released.display();
    let data = match source {
        "snapshot" => [format!("--data-dir={root}/restored"), format!("--initial-snapshot={root}/snapshot")],
        engine => [format!("--data-dir={root}/{engine}"), format!("--engine={engine}")],
    };
    [data, ["client", "peer"].map(|side| format!("--listen-{side}-urls=http://127.0.0.1:0"))].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn version_1_opens_whole() {
    let released = released();
    // Twice: without version files, then with those of the first start.
    for source in ["files", "sled", "snapshot", "files"] {
        let running = Running::start(flags(released.path(), source)).await;
        let endpoint = running.member.client_addresses()[0];
        for (arguments, expected) in CONTENTS {
            let options = format!("--endpoints={endpoint} --dial-timeout=60s --command-timeout=60s");
            let output = shell(released.path(), &format!("etcdctl {options} {arguments} 2>&1 || true"));
            assert!(output.contains(expected), "{source}: {arguments}: {output}");
        }
        running.stop().await;
    }
    assert_eq!(shell(released.path(), "cat files/wal/wal.version files/checkpoints.version"), "1\n1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_files_are_rejected_by_name_and_not_changed() {
    for (source, file, content, name) in [
        ("files", "files/wal/wal.version", "2\n", "WAL"),
        ("files", "files/checkpoints/00000000000000ff.ckpt", "wlckpt02 and more", "checkpoint"),
        ("sled", "sled/checkpoints.version", "2\n", "checkpoint"),
        ("snapshot", "snapshot", "wlsnap02 and more", "snapshot"),
    ] {
        let released = released();
        fs::write(released.path().join(file), content).unwrap();
        let checksums = || shell(released.path(), &format!("find {source} -type f | sort | xargs cksum"));
        let before = checksums();
        let error = Member::start(&config(&flags(released.path(), source)), &Drain::new()).await.unwrap_err();
        let error = format!("{error:#}");
        assert!(
            error.contains(&format!("{name} format version 2 is newer")) && !error.contains("damage"),
            "{error}"
        );
        assert_eq!(checksums(), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_a_version_is_served_and_a_newer_one_is_rejected_by_name() {
    let steady = Steady::start(1).await;
    let key = proto::etcd::RangeRequest { key: "k".into(), ..Default::default() };
    let cluster = eventually(async || steady.kv(0).range(key.clone()).await)
        .await
        .into_inner()
        .header
        .unwrap()
        .cluster_id;
    let probe = async |version: Option<u32>| {
        let mut request = Request::new(());
        request.metadata_mut().insert("x-cluster-id", cluster.into());
        if let Some(version) = version {
            request.metadata_mut().insert("x-peer-protocol", version.into());
        }
        let mut client = tonic::client::Grpc::new(channel(steady.ports[0].1));
        client.ready().await.unwrap();
        let path = "/windlass.store.v1.Peer/Probe".parse().unwrap();
        client.unary(request, path, tonic_prost::ProstCodec::<(), ()>::default()).await
    };
    probe(None).await.unwrap();
    probe(Some(1)).await.unwrap();
    let status = probe(Some(2)).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("peer protocol version 2 is newer"), "{status}");
}
