//! Several members together.

use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use proto::etcd::kv_client::KvClient;
use proto::etcd::lease_client::LeaseClient;
use proto::etcd::maintenance_client::MaintenanceClient;
use proto::etcd::{
    HashKvRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, MemberListRequest, MemberRemoveRequest,
    MemberUpdateRequest, PutRequest, StatusRequest,
};
use tonic::Code;

use super::server::{Process, Running, channel, directory, eventually, flags, get, put, three_pairs, until};
use super::steady::Steady;

async fn hash(steady: &Steady, own: usize) -> u32 {
    steady.maintenance(own).hash_kv(HashKvRequest { revision: 0 }).await.unwrap().into_inner().hash
}

/// Every member takes writes and serves reads; what one has acknowledged the others show at once.
/// A leader hands over before it stops, and catches up when it is back.
#[tokio::test(flavor = "multi_thread")]
async fn three_members_serve_while_one_is_away() {
    let mut steady = Steady::start(3).await;
    for round in 0..6 {
        put(&mut steady.kv(round % 3), "key", &round.to_string()).await.unwrap();
        assert_eq!(get(&mut steady.kv((round + 1) % 3), "key").await.unwrap(), Some(round.to_string()));
    }
    steady.members[0].signal("TERM");
    assert!(steady.members[0].ends_well().await);
    eventually(async || put(&mut steady.kv(1), "key", "without it").await).await;

    steady.members[0].restart_if_ended();
    for own in 0..3 {
        assert_eq!(eventually(async || get(&mut steady.kv(own), "key").await).await.unwrap(), "without it");
        assert_eq!(hash(&steady, own).await, hash(&steady, 1).await);
    }
}

/// Followers send each other nothing, so no message reveals the shutdown to the stream between them.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_peer_stream_does_not_delay_a_shutdown() {
    let (directory, ports) = (directory(), three_pairs());
    let mut members = join_all((0..3).map(|own| Running::start(flags(own, &ports, directory.path())))).await;
    let mut followers = Vec::new();
    for (own, (port, _)) in ports.iter().enumerate() {
        eventually(async || put(&mut KvClient::new(channel(*port)), "key", "value").await).await;
        let status =
            MaintenanceClient::new(channel(*port)).status(StatusRequest {}).await.unwrap().into_inner();
        followers.extend((status.header.unwrap().member_id != status.leader).then_some(own));
    }

    let follower = members.remove(followers[0]);
    follower.drain.begin();
    let drained = tokio::spawn(follower.drain.clone().until_signal(Duration::MAX));
    until("the follower's tasks have ended", async || drained.is_finished()).await;

    join_all(members.into_iter().chain([follower]).map(Running::stop)).await;
}

/// A lease can be granted, asked about and kept alive through any member.
#[tokio::test(flavor = "multi_thread")]
async fn members_pass_lease_requests_to_the_leader() {
    let steady = Steady::start(3).await;
    let mut leases = steady.ports.map(|(port, _)| LeaseClient::new(channel(port)));
    leases[2].lease_grant(LeaseGrantRequest { id: 7, ttl: 1_000 }).await.unwrap();
    steady.kv(1).put(PutRequest { key: "leased".into(), lease: 7, ..Default::default() }).await.unwrap();
    for lease in &mut leases {
        let request = LeaseTimeToLiveRequest { id: 7, keys: true };
        let response = lease.lease_time_to_live(request).await.unwrap().into_inner();
        assert_eq!((response.granted_ttl, response.keys), (1_000, vec!["leased".into()]));
        let request = futures_util::stream::iter([proto::etcd::LeaseKeepAliveRequest { id: 7 }]);
        let mut responses = lease.lease_keep_alive(request).await.unwrap().into_inner();
        assert_eq!(responses.message().await.unwrap().unwrap().ttl, 1_000);
    }
}

/// A member added to a running cluster gets its state as a checkpoint, since the log does not reach back
/// to the beginning; a removed one is out of the list.
#[tokio::test(flavor = "multi_thread")]
async fn members_join_and_leave() {
    let mut steady = Steady::start(1).await;
    let mut kv = steady.kv(0);
    for number in 0..100 {
        put(&mut kv, &format!("key{number}"), &"x".repeat(10_000)).await.unwrap();
    }
    steady.grow().await;
    assert_eq!(hash(&steady, 0).await, hash(&steady, 1).await);
    put(&mut kv, "both", "agree").await.unwrap();
    let left = steady.cluster(0).member_remove(MemberRemoveRequest { id: steady.ids[1] }).await.unwrap();
    assert_eq!(left.get_ref().members.len(), 1);
    put(&mut kv, "alone", "again").await.unwrap();
}

/// Whichever member is asked, and while others write.
#[tokio::test(flavor = "multi_thread")]
async fn leaders_can_be_removed_until_one_is_left() {
    let steady = Steady::start(3).await;
    let mut left = vec![0, 1, 2];
    for asks_leader in [true, false] {
        let id = steady.maintenance(left[0]).status(StatusRequest {}).await.unwrap().into_inner().leader;
        let leader = left.remove(left.iter().position(|own| steady.ids[*own] == id).unwrap());
        let mut kv = steady.kv(left[0]);
        let writer = tokio::spawn(async move {
            loop {
                // It may fail while nobody leads.
                let _ = put(&mut kv, "busy", "yes").await;
            }
        });
        until("the leader is out", async || {
            let mut asked = steady.cluster(if asks_leader { leader } else { left[0] });
            let response = asked.member_remove(MemberRemoveRequest { id }).await;
            // The response may be lost with the member that gives it (`sim::cases` sees it given), but is no rejection.
            let code = response.as_ref().map_or_else(tonic::Status::code, |_| Code::Ok);
            assert!(!matches!(code, Code::FailedPrecondition | Code::InvalidArgument), "{response:?}");
            let list = steady.cluster(left[0]).member_list(MemberListRequest { linearizable: true }).await;
            let Ok(list) = list else { return false };
            let is_out = list.get_ref().members.len() == left.len();
            assert!(is_out || response.is_err(), "confirmed, but still in {list:?}");
            is_out
        })
        .await;
        writer.abort();
        eventually(async || put(&mut steady.kv(left[0]), "left", "yes").await).await;
    }
}

/// What was checked before others left counts no more.
#[tokio::test(flavor = "multi_thread")]
async fn not_all_can_leave_at_once() {
    let steady = Steady::start(3).await;
    let remove = async |id: &u64| steady.cluster(0).member_remove(MemberRemoveRequest { id: *id }).await;
    assert!(join_all(steady.ids.iter().map(remove)).await.iter().any(Result::is_err));
    let write = async |own| put(&mut steady.kv(own), "left", "yes").await;
    eventually(async || select_ok((0..3).map(|own| Box::pin(write(own)))).await.map(drop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_reached_at_any_of_its_urls() {
    let steady = Steady::start(2).await;
    // Nobody listens at the first.
    let urls = [2, 1].map(|own| format!("http://127.0.0.1:{}", steady.ports[own].1));
    let request = MemberUpdateRequest { id: steady.ids[1], peer_ur_ls: urls.to_vec() };
    let members = steady.cluster(0).member_update(request).await.unwrap().into_inner().members;
    assert!(members.iter().any(|member| member.peer_ur_ls == urls));
    put(&mut steady.kv(0), "both", "agree").await.unwrap();
}

/// One of two members moves, so the quorum for the update depends on the URL that it announces.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_moved_is_reached_before_its_update() {
    let mut steady = Steady::start(2).await;
    steady.members[1].kill();
    let [old, url] = [1, 2].map(|own| format!("http://127.0.0.1:{}", steady.ports[own].1));
    steady.ports[1].1 = steady.ports[2].1;
    steady.members[1] =
        Process::start(&[steady.flags(1), vec![format!("--moved-peer-urls={old}={url}")]].concat());
    let request = MemberUpdateRequest { id: steady.ids[1], peer_ur_ls: vec![url] };
    eventually(async || steady.cluster(0).member_update(request.clone()).await).await;
    steady.members[1].kill();
    steady.members[1] = Process::start(&steady.flags(1));
    eventually(async || put(&mut steady.kv(1), "both", "agree").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_removed_while_it_was_down_ends_when_it_is_back() {
    let mut steady = Steady::start(3).await;
    steady.members[2].kill();
    steady.cluster(0).member_remove(MemberRemoveRequest { id: steady.ids[2] }).await.unwrap();
    steady.members[2].restart_if_ended();
    assert!(steady.members[2].ends_well().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_lease_reads_a_leader_asks_nobody() {
    let mut steady = Steady::with_flags(2, &["--lease-reads"]).await;
    put(&mut steady.kv(1), "key", "value").await.unwrap();
    steady.members[1].kill();
    assert_eq!(get(&mut steady.kv(0), "key").await.unwrap().unwrap(), "value");
}
