//! What operators do and look at.

use proto::etcd::{AlarmRequest, AlarmType, DowngradeRequest, HashRequest};
use tokio::process::Command;
use tonic::Code;

use super::server::{fetch, get, put, until};
use super::steady::Steady;

/// Runs etcdctl against the first member; it must say what is expected.
async fn etcdctl(steady: &Steady, words: &str, expected: &str) -> String {
    let mut command = Command::new("etcdctl");
    command.arg(format!("--endpoints=127.0.0.1:{}", steady.ports[0].0)).current_dir(&steady.directory);
    command.args(["--dial-timeout=30s", "--command-timeout=30s"]).args(words.split(' '));
    let done = command.output().await.expect("this test needs the binary etcdctl (Debian: etcd-client)");
    let said = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
    assert!(done.status.success() && said.contains(expected), "{words}: {said}");
    said
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_works() {
    let steady = Steady::start(2).await;
    let granted = etcdctl(&steady, "lease grant 1000", "granted").await;
    let lease = granted.split(' ').nth(1).unwrap();
    for (words, expected) in [
        (&*format!("put key value --lease={lease}"), "OK"),
        ("get --prefix k", "key\nvalue"),
        ("lease list", lease),
        (&format!("lease keep-alive --once {lease}"), "TTL(1000)"),
        (&format!("lease timetolive --keys {lease}"), "[key]"),
        ("del key", "1"),
        ("compact --physical 3", "compacted revision 3"),
        ("defrag", "Finished"),
        ("snapshot save backup", "saved"),
        ("member list", "started, m1"),
        ("endpoint health --cluster", "is healthy"),
        (&format!("move-leader {:x}", steady.ids[1]), "transferred"),
        ("endpoint status -w json", &format!(r#""leader":{}"#, steady.ids[1])),
    ] {
        etcdctl(&steady, words, expected).await;
    }
    let request = DowngradeRequest { version: "3.5".to_owned(), ..Default::default() };
    let rejected = steady.maintenance(0).downgrade(request).await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: invalid downgrade target version");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_live_data_exhausts_the_quota() {
    let steady = Steady::with_flags(2, &["--quota-backend-bytes=1000000"]).await;
    let value = "x".repeat(50_000);
    let rewrite = async |writer: usize| {
        let mut kv = steady.kv(writer % 2);
        for _ in 0..25 {
            put(&mut kv, &writer.to_string(), &value).await.unwrap();
        }
    };
    futures_util::future::join_all((0..8).map(rewrite)).await;
    let mut results = Vec::new();
    for key in 8..25 {
        results.push(put(&mut steady.kv(0), &key.to_string(), &value).await.map_err(|error| error.code()));
    }
    assert!(results[..6].iter().all(Result::is_ok), "{results:?}");
    assert_eq!(results.last(), Some(&Err(Code::ResourceExhausted)));
}

#[tokio::test(flavor = "multi_thread")]
async fn alarms_stop_writes_and_are_shown() {
    let steady = Steady::start(1).await;
    let (mut kv, port) = (steady.kv(0), steady.ports[0].0);
    let hash = async || steady.maintenance(0).hash(HashRequest {}).await.unwrap().into_inner().hash;
    for (alarm, name, code) in [
        (AlarmType::Nospace, "NOSPACE", Code::ResourceExhausted),
        (AlarmType::Corrupt, "CORRUPT", Code::DataLoss),
    ] {
        let before = hash().await;
        let raise = AlarmRequest { action: 1, member_id: steady.ids[0], alarm: alarm as i32 };
        steady.maintenance(0).alarm(raise).await.unwrap();
        assert_eq!(put(&mut kv, name, "value").await.unwrap_err().code(), code);
        assert_eq!((get(&mut kv, name).await.unwrap(), hash().await), (None, before));
        assert!(fetch(port, "/health").await.contains(&format!("ALARM {name}")));
        assert!(fetch(port, &format!("/health?exclude={name}")).await.contains(r#""health":"true""#));
        etcdctl(&steady, "endpoint status", &format!("alarm:{name}")).await;
        etcdctl(&steady, "alarm disarm", name).await;
        put(&mut kv, name, "value").await.unwrap();
        assert_ne!(hash().await, before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_figures_of_etcds_alerts_move() {
    let mut steady = Steady::with_flags(2, &["--metrics=extensive"]).await;
    let port = steady.ports[0].0;
    let moves = async |name: &str| {
        let has_moved = |line: &str| line.starts_with(name) && !line.ends_with(" 0");
        until(name, async || fetch(port, "/metrics").await.lines().any(has_moved)).await;
    };
    for name in [
        "etcd_server_has_leader",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_backend_commit_duration_seconds_count",
        "etcd_network_peer_round_trip_time_seconds_count",
        "etcd_network_peer_received_bytes_total",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "grpc_server_started_total",
        r#"grpc_server_handled_total{grpc_code="OK""#,
        "grpc_server_handling_seconds_count",
    ] {
        moves(name).await;
    }
    steady.members[1].kill();
    moves("etcd_network_peer_sent_failures_total").await;
}
