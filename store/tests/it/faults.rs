//! Three members on hosts of their own, through SIGKILL, pauses, cut networks and full disks. What was
//! acknowledged must be there, and reads must show it at once.
//!
//! Needs root, for namespaces and mounts. `WINDLASS_CYCLES=200` makes it long.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::etcd::kv_client::KvClient;
use proto::etcd::maintenance_client::MaintenanceClient;
use proto::etcd::{CompactionRequest, StatusRequest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::crash::Written;
use super::hosts::Hosts;
use super::server::{Process, eventually, get, put};

fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}:2379")).unwrap();
    endpoint.timeout(Duration::from_secs(8)).connect_timeout(Duration::from_secs(1)).connect_lazy()
}

/// Writes its own keys, each with rising numbers, and reads them, until stopped.
async fn work(worker: u64, addresses: Vec<String>, stop: CancellationToken) -> BTreeMap<String, Written> {
    let mut clients: Vec<_> = addresses.iter().map(|address| KvClient::new(channel(address))).collect();
    let mut random = StdRng::seed_from_u64(worker);
    let mut written = BTreeMap::<String, Written>::new();
    let mut number = 0;
    while !stop.is_cancelled() {
        number += 1;
        let key = format!("{worker}/{}", random.random_range(0..5));
        let place = random.random_range(0..clients.len());
        let entry = written.entry(key.clone()).or_default();
        // Long enough to fill the log's files, and with them a disk.
        let done = put(&mut clients[place], &key, &format!("{number:020000}")).await;
        match done {
            Ok(_) => entry.acknowledged = number,
            Err(_) => {
                entry.unknown.push(number);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        if let Ok(found) = get(&mut clients[random.random_range(0..addresses.len())], &key).await {
            entry.check(&key, found);
        }
    }
    written
}

/// Does something to a member, and undoes it after a while.
async fn trouble(hosts: &Hosts, members: &mut [Process], random: &mut StdRng) {
    let victim = random.random_range(0..members.len());
    let others = (0..members.len()).filter(|other| *other != victim);
    let while_so = Duration::from_millis(random.random_range(100..2_500));
    match random.random_range(0..6) {
        0 => members[victim].crash_and_restart(),
        1 => {
            members[victim].signal("STOP");
            tokio::time::sleep(while_so).await;
            members[victim].signal("CONT");
        }
        2 => others.for_each(|other| hosts.cut(other, victim)),
        3 => others.for_each(|other| hosts.cut(victim, other)),
        4 => hosts.fill(victim),
        _ => {
            members.iter_mut().for_each(Process::kill);
            members.iter_mut().for_each(Process::restart_if_ended);
        }
    }
    tokio::time::sleep(while_so).await;
    hosts.mend();
    hosts.make_space(victim);
    // As whatever starts services would.
    members.iter_mut().for_each(Process::restart_if_ended);
}

/// A member that cannot write says so, and goes on where it was as soon as it can.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_stops_a_member_until_there_is_space() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = Hosts::new(1, directory.path());
    let url = format!("http://{}:2379", hosts.address(0));
    let flags = [
        format!("--data-dir={}", hosts.disk(0).join("data").display()),
        format!("--listen-client-urls={url}"),
    ];
    let _member = Process::start_in(&hosts.enter(0), &flags);
    let mut kv = KvClient::new(channel(&hosts.address(0)));
    eventually(async || put(&mut kv, "begun", "yes").await).await;
    hosts.fill(0);
    let value = "x".repeat(1_000_000);
    let mut acknowledged = 0;
    while put(&mut kv, "key", &format!("{acknowledged}{value}")).await.is_ok() {
        acknowledged += 1;
        assert!(acknowledged < 500, "the disk has no space for that");
    }
    let mut maintenance = MaintenanceClient::new(channel(&hosts.address(0)));
    let errors = maintenance.status(StatusRequest {}).await.unwrap().into_inner().errors;
    assert!(errors.iter().any(|error| error.contains("No space left on device")), "{errors:?}");
    let rejected = put(&mut kv, "other", "value").await.unwrap_err();
    assert_eq!(rejected.message(), "etcdserver: this member cannot write to its disk");
    hosts.make_space(0);
    eventually(async || put(&mut kv, "other", "value").await).await;
    let found = get(&mut kv, "key").await.unwrap().unwrap();
    let number: u64 = found.trim_end_matches('x').parse().unwrap();
    assert!(number + 1 >= acknowledged, "{number} is there, {acknowledged} were acknowledged");
}

/// What fills it is log that is kept in case the newest checkpoint is damaged.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_frees_space_on_a_disk_full_of_its_log() {
    let directory = tempfile::tempdir().unwrap();
    let hosts = Hosts::new(1, directory.path());
    let url = format!("http://{}:2379", hosts.address(0));
    let flags = [
        format!("--data-dir={}", hosts.disk(0).join("data").display()),
        format!("--listen-client-urls={url}"),
    ];
    let _member = Process::start_in(&hosts.enter(0), &flags);
    let mut kv = KvClient::new(channel(&hosts.address(0)));
    eventually(async || put(&mut kv, "begun", "yes").await).await;
    let value = "x".repeat(1_000_000);
    // The log alone would take more than the disk has left.
    for number in 0..500 {
        if number == 150 {
            // Too little for the log's next file, enough for a checkpoint.
            hosts.fill(0);
            hosts.leave(0, 30 << 20);
        }
        let revision = eventually(async || put(&mut kv, "key", &format!("{number}{value}")).await).await;
        // What is kept of the state stays small.
        let _ = kv.compact(CompactionRequest { revision, physical: true }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_whatever_happens_to_hosts() {
    let cycles = std::env::var("WINDLASS_CYCLES").map_or(15, |text| text.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let hosts = Hosts::new(3, directory.path());
    let addresses: Vec<_> = (0..3).map(|host| hosts.address(host)).collect();
    let cluster: Vec<_> = addresses
        .iter()
        .enumerate()
        .map(|(host, address)| format!("m{host}=http://{address}:2380"))
        .collect();
    let start = |host: usize| {
        let (client, peer) =
            (format!("http://{}:2379", addresses[host]), format!("http://{}:2380", addresses[host]));
        let flags = [
            format!("--name=m{host}"),
            format!("--data-dir={}", hosts.disk(host).join("data").display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", cluster.join(",")),
            "--auto-compaction-retention=2s".to_owned(),
        ];
        Process::start_in(&hosts.enter(host), &flags)
    };
    let mut members: Vec<_> = (0..3).map(start).collect();
    let mut kv = KvClient::new(channel(&addresses[0]));
    eventually(async || put(&mut kv, "begun", "yes").await).await;

    let stop = CancellationToken::new();
    let mut workers = JoinSet::new();
    (0..6).for_each(|worker| drop(workers.spawn(work(worker, addresses.clone(), stop.clone()))));
    let seed = std::env::var("WINDLASS_SEED").map_or(0, |text| text.parse().unwrap());
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..cycles {
        trouble(&hosts, &mut members, &mut random).await;
        tokio::time::sleep(Duration::from_millis(random.random_range(0..1_500))).await;
    }
    stop.cancel();
    let written: Vec<_> = workers.join_all().await.into_iter().flatten().collect();
    let acknowledged: u64 = written.iter().map(|(_, written)| written.acknowledged).sum();
    assert!(acknowledged > 0, "nothing was written at all");
    for address in &addresses {
        let mut kv = KvClient::new(channel(address));
        for (key, written) in &written {
            written.check(key, eventually(async || get(&mut kv, key).await).await);
        }
    }
}
