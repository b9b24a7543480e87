//! The resident memory of a member.

use proto::etcd::{CompactionRequest, RangeRequest};

use super::server::{put, range, until};
use super::steady::Steady;

fn anonymous_mib(pid: u32) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let kib = |field| status.split_once(field)?.1.split_whitespace().next()?.parse::<usize>().ok();
    (kib("RssAnon:").unwrap() + kib("VmSwap:").unwrap()) >> 10
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_returns_the_history_between_live_keys_to_the_kernel() {
    let cluster = Steady::start(1).await;
    let (mut kv, pid) = (cluster.kv(0), cluster.members[0].id());
    let (value, mut revision) = ("x".repeat(96 << 10), 0);
    for number in 0..480 {
        let key = if number % 16 == 15 { number } else { 0 };
        revision = put(&mut kv, &key.to_string(), &value).await.unwrap();
    }
    let peak = anonymous_mib(pid);
    kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    until("most of the 42 MiB of history is released", async || anonymous_mib(pid) + 30 < peak).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_leaves_no_buffers_of_large_responses_resident() {
    let cluster = Steady::start(1).await;
    let (mut kv, pid) = (cluster.kv(0).max_decoding_message_size(usize::MAX), cluster.members[0].id());
    let value = "x".repeat(96 << 10);
    for number in 0..128 {
        put(&mut kv, &format!("a{number}"), &value).await.unwrap();
    }
    let before = anonymous_mib(pid);
    for _ in 0..8 {
        let request = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
        assert_eq!(range(&mut kv, request).await.unwrap().kvs.len(), 128);
    }
    // The last buffer may be freed after the first compaction.
    let is_released = async || {
        let revision = put(&mut kv, "b", "").await.unwrap();
        kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
        anonymous_mib(pid) < before + 6
    };
    until("no response of 12 MiB is resident", is_released).await;
}
