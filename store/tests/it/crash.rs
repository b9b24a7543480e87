//! Real processes and SIGKILL. What was acknowledged must be there afterwards.
//!
//! `WINDLASS_STORE_ENGINE=sled` does this, and what is in `faults.rs`, to the other engine.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::etcd::kv_client::KvClient;
use proto::etcd::maintenance_client::MaintenanceClient;
use proto::etcd::{PutRequest, SnapshotRequest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::server::{Process, channel, directory, eventually, flags, free_ports, get, put, three_pairs};

/// What became of the numbers written to a key.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The last one acknowledged.
    pub(crate) acknowledged: u64,
    /// Those that failed. Each may have been written all the same, even after later ones.
    pub(crate) unknown: Vec<u64>,
}

impl Written {
    /// Nothing else may be there now.
    pub(crate) fn check(&self, key: &str, found: Option<String>) {
        let number = found.map_or(0, |value| value.parse::<u64>().unwrap());
        let right = number == self.acknowledged || self.unknown.contains(&number);
        assert!(right, "{key} is {number}, but was {self:?}");
    }
}

/// Writes its own keys, each with rising numbers, until stopped.
async fn write(writer: u64, ports: Vec<u16>, stop: CancellationToken) -> BTreeMap<String, Written> {
    let mut clients: Vec<_> = ports.iter().map(|port| KvClient::new(channel(*port))).collect();
    let mut random = StdRng::seed_from_u64(writer);
    let mut written = BTreeMap::<String, Written>::new();
    let mut number = 0;
    while !stop.is_cancelled() {
        number += 1;
        let key = format!("{writer}/{}", random.random_range(0..5));
        let place = random.random_range(0..clients.len());
        let done = put(&mut clients[place], &key, &number.to_string()).await;
        let entry = written.entry(key).or_default();
        if done.is_ok() {
            entry.acknowledged = number;
        } else {
            entry.unknown.push(number);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    written
}

async fn crash(members: usize, rounds: usize) {
    let directory = tempfile::tempdir().unwrap();
    let ports = three_pairs()[..members].to_vec();
    let mut processes: Vec<_> =
        (0..members).map(|own| Process::start(&flags(own, &ports, directory.path()))).collect();
    let clients: Vec<u16> = ports.iter().map(|(client, _)| *client).collect();
    let mut kv = KvClient::new(channel(clients[0]));
    eventually(async || put(&mut kv, "begun", "yes").await).await;

    let stop = CancellationToken::new();
    let mut writers = JoinSet::new();
    for writer in 0..8 {
        writers.spawn(write(writer, clients.clone(), stop.clone()));
    }
    let mut random = StdRng::seed_from_u64(0);
    for _ in 0..rounds {
        tokio::time::sleep(Duration::from_millis(random.random_range(200..900))).await;
        let victim = random.random_range(0..members);
        // For a snapshot it writes a checkpoint, so the end comes before, during or after that.
        let _ = MaintenanceClient::new(channel(clients[victim])).snapshot(SnapshotRequest {}).await;
        tokio::time::sleep(Duration::from_millis(random.random_range(0..10))).await;
        processes[victim].crash_and_restart();
    }
    stop.cancel();
    let written: Vec<_> = writers.join_all().await.into_iter().flatten().collect();
    assert!(written.iter().any(|(_, written)| written.acknowledged > 0), "nothing was written at all");
    for port in clients {
        let mut kv = KvClient::new(channel(port));
        for (key, written) in &written {
            written.check(key, eventually(async || get(&mut kv, key).await).await);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_keeps_what_it_acknowledged() {
    crash(1, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_keep_what_they_acknowledged() {
    crash(3, 6).await;
}

/// Otherwise its log grows until the disk is full, and then there is no space for a checkpoint either.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_ends_often_writes_checkpoints_all_the_same() {
    let directory = directory();
    let [client, peer] = free_ports();
    let mut member = Process::start(&flags(0, &[(client, peer)], directory.path()));
    let mut kv = KvClient::new(channel(client));
    let value = "x".repeat(1_000_000);
    // Each time less than what makes a checkpoint due.
    for _ in 0..3 {
        for _ in 0..50 {
            eventually(async || put(&mut kv, "key", &value).await).await;
        }
        member.crash_and_restart();
    }
    let checkpoints = directory.path().join("m0/checkpoints");
    let first = checkpoints.join(format!("{:016x}.ckpt", 1));
    eventually(async || {
        let mut files = std::fs::read_dir(&checkpoints).unwrap().map(|file| file.unwrap().path());
        let is_new =
            |file: &std::path::PathBuf| *file != first && file.extension().is_some_and(|it| it == "ckpt");
        files.find(is_new).ok_or("there is none but the first")
    })
    .await;
}

/// SIGKILL cannot show this: the kernel keeps what was written, synced or not.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_synced_before_it_is_acknowledged() {
    let (directory, [client, peer]) = (directory(), free_ports());
    let trace = directory.path().join("trace");
    // Each sync is slow, so that a response which does not wait for it comes first.
    let calls = "-e trace=pwrite64,fdatasync,write,writev,sendto -e inject=fdatasync:delay_enter=100000";
    let strace = format!("strace -D -f -s 1000 {calls} -o {}", trace.display());
    let strace: Vec<_> = strace.split(' ').map(str::to_owned).collect();
    let _member = Process::start_in(&strace, &flags(0, &[(client, peer)], directory.path()));
    let mut kv = KvClient::new(channel(client));
    eventually(async || put(&mut kv, "key", "in the response").await).await;
    let request =
        PutRequest { key: "key".into(), value: "in the log".into(), prev_kv: true, ..Default::default() };
    kv.put(request).await.unwrap();
    let between = eventually(async || {
        let trace = std::fs::read_to_string(&trace).unwrap();
        let between =
            trace.rsplit_once("in the log").and_then(|(_, after)| after.split_once("in the response"));
        between.map(|(between, _)| between.to_owned()).ok_or(trace.clone())
    })
    .await;
    assert!(between.lines().any(|line| line.contains("fdatasync") && line.contains("= 0")), "{between}");
}
