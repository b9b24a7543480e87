//! The same random requests to etcd and to us must get the same responses, errors and events.
//!
//! Each sequence has watches of its own, and the keys and leases that the one before left. `WINDLASS_SEED=N` begins
//! with another seed than 0, `WINDLASS_SEQUENCES=N` runs more of them.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use proto::etcd::kv_client::KvClient;
use proto::etcd::lease_client::LeaseClient;
use proto::etcd::maintenance_client::MaintenanceClient;
use proto::etcd::{ResponseHeader, WatchCreateRequest};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::etcd::Etcd;
use super::operations::{Generator, Operation};
use super::server::{Running, alone, channel, directory, eventually, get, put};
use super::watching::Watching;

/// Sequences in an ordinary run. `cargo xtask simulate-store` runs more.
const SEQUENCES: u64 = 500;
const OPERATIONS: usize = 15;
/// One in so many sequences has so many operations.
const LONG: usize = 249;
/// Pairs of stores that share the sequences, as much of the time goes into waiting for etcd's watches.
const PAIRS: usize = 4;

/// One of the two stores.
struct Side {
    kv: KvClient<Channel>,
    lease: LeaseClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    watching: Watching,
}

impl Side {
    async fn new(port: u16) -> Self {
        let channel = channel(port);
        Self {
            kv: KvClient::new(channel.clone()),
            lease: LeaseClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            watching: Watching::start(channel).await,
        }
    }

    /// The response as text, without what may differ: who responded, and how long a lease has left.
    async fn execute(&mut self, operation: &Operation) -> Result<(String, i64), Status> {
        match operation.clone() {
            Operation::Range(request) => text(self.kv.range(request).await, |response| &mut response.header),
            Operation::Put(request) => text(self.kv.put(request).await, |response| &mut response.header),
            Operation::DeleteRange(request) => {
                text(self.kv.delete_range(request).await, |response| &mut response.header)
            }
            Operation::Txn(request) => text(self.kv.txn(request).await, |response| &mut response.header),
            Operation::Compact(request) => {
                text(self.kv.compact(request).await, |response| &mut response.header)
            }
            Operation::LeaseGrant(request) => {
                text(self.lease.lease_grant(request).await, |response| &mut response.header)
            }
            Operation::LeaseRevoke(request) => {
                text(self.lease.lease_revoke(request).await, |response| &mut response.header)
            }
            Operation::LeaseTimeToLive(request) => {
                let mut response = self.lease.lease_time_to_live(request).await?;
                response.get_mut().keys.sort();
                response.get_mut().ttl = response.get_ref().ttl.signum();
                text(Ok(response), |response| &mut response.header)
            }
            Operation::Hash(request) => {
                let mut response = self.maintenance.hash_kv(request).await?;
                // etcd reports this one since 3.6.
                response.get_mut().hash_revision = 0;
                text(Ok(response), |response| &mut response.header)
            }
            Operation::Watch(request) => {
                let mut response = self.watching.create(request).await;
                // The texts differ among versions of etcd.
                response.cancel_reason.clear();
                text(Ok(Response::new(response)), |response| &mut response.header)
            }
            Operation::CancelWatch(_) => Ok(Default::default()),
        }
    }
}

fn text<T: std::fmt::Debug>(
    response: Result<Response<T>, Status>,
    header: impl Fn(&mut T) -> &mut Option<ResponseHeader>,
) -> Result<(String, i64), Status> {
    let mut response = response?.into_inner();
    let header = header(&mut response);
    let revision = header.as_ref().map_or(0, |header| header.revision);
    *header = Some(ResponseHeader { revision, ..Default::default() });
    Ok((format!("{response:?}"), revision))
}

/// Waits until etcd's watches have received what ours have.
async fn compare_watches(ours: &mut Side, theirs: &Side, revision: i64, seed: u64) {
    ours.watching.caught_up(revision).await;
    let expected = ours.watching.seen();
    let deadline = Instant::now() + Duration::from_secs(30);
    while theirs.watching.seen() != expected {
        if Instant::now() > deadline {
            let theirs = theirs.watching.seen();
            for id in theirs.keys().chain(expected.keys()) {
                let [theirs, ours] =
                    [&theirs, &expected].map(|seen| seen.get(id).cloned().unwrap_or_default());
                let differing = theirs.events.iter().zip(&ours.events).position(|(one, other)| one != other);
                let place = differing.unwrap_or(theirs.events.len().min(ours.events.len()));
                assert_eq!(
                    (theirs.events.get(place), theirs.canceled, theirs.compact_revision),
                    (ours.events.get(place), ours.canceled, ours.compact_revision),
                    "left etcd, right ours: event {place} of watch {id}, seed {seed}"
                );
            }
            panic!("watches differ, but not in what they saw: {:?}, {:?}", theirs.keys(), expected.keys());
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Ends a watch that has been compared, unless compaction has done so.
async fn cancel(ours: &Side, theirs: &Side, id: i64) {
    if !ours.watching.seen().get(&id).is_some_and(|seen| seen.canceled) {
        tokio::join!(ours.watching.cancel(id), theirs.watching.cancel(id));
    }
}

/// etcd looks after all watches of past revisions together, ten times a second, and says nothing to those that
/// missed nothing. So this begins one that has missed something. Returns its ID and the revision.
async fn mark(side: &mut Side) -> (i64, i64) {
    let start_revision = put(&mut side.kv, "z", "mark").await.unwrap();
    let request = WatchCreateRequest { key: "z".into(), start_revision, ..Default::default() };
    (side.watching.create(request).await.watch_id, start_revision)
}

/// Of several mistakes in a transaction etcd 3.4 names those of puts first, 3.6 whichever comes first.
fn differ_by_version(operation: &Operation, theirs: &Status, ours: &Status) -> bool {
    matches!(operation, Operation::Txn(_))
        && theirs.message().ends_with("not found")
        && ours.code() == Code::OutOfRange
}

/// After a compaction at revision 0, etcd 3.5 responds with that revision's cached hash instead of the current one.
fn is_stale_hash(response: &str, revision: i64) -> bool {
    const EMPTY_STORE: [&str; 2] = ["hash: 1084519789,", "compact_revision: -1,"];
    revision > 1 && EMPTY_STORE.iter().all(|field| response.contains(field))
}

async fn run_sequence(ours: &mut Side, theirs: &mut Side, (revision, compacted): &mut (i64, i64), seed: u64) {
    let mut generator = Generator::new(seed);
    generator.revision = *revision;
    let (mut watches, mut lags) = (Vec::new(), false);
    for place in 0..if seed.is_multiple_of(LONG as u64) { LONG } else { OPERATIONS } {
        let mut operation = generator.next();
        match &mut operation {
            Operation::Compact(request) => {
                // etcd frees in the background otherwise, and may or may not have got to what we ask next.
                request.physical = true;
                // Its watches may not be through with what is about to go.
                if std::mem::take(&mut lags) {
                    let ((id, revision), _) = tokio::join!(mark(ours), mark(theirs));
                    watches.push(id);
                    generator.revision = revision;
                }
                compare_watches(ours, theirs, generator.revision, seed).await;
            }
            Operation::Watch(request) => {
                request.start_revision = request.start_revision.min(generator.revision + 1);
                lags |= request.start_revision != 0;
                // Before 3.4.33 etcd forgot deletions at the compacted revision itself.
                if request.start_revision == *compacted {
                    continue;
                }
            }
            // The same with hashes of earlier revisions.
            Operation::Hash(request) => request.revision = 0,
            Operation::CancelWatch(back) => {
                if *back <= watches.len() {
                    let id = watches.remove(watches.len() - *back);
                    compare_watches(ours, theirs, generator.revision, seed).await;
                    cancel(ours, theirs, id).await;
                }
                continue;
            }
            _ => {}
        }
        let (expected, response) = tokio::join!(theirs.execute(&operation), ours.execute(&operation));
        let context = || format!("left etcd, right ours: seed {seed}, operation {place}: {operation:#?}");
        match (expected, response) {
            (Ok((expected, revision)), Ok((response, _))) => {
                if expected != response && !is_stale_hash(&expected, revision) {
                    panic!("{}\n--- etcd\n{expected}\n--- ours\n{response}", context());
                }
                generator.revision = generator.revision.max(revision);
                match &operation {
                    Operation::Watch(_) if !response.contains("canceled: true") => {
                        watches.push(watch_id(&response))
                    }
                    Operation::Compact(request) => *compacted = request.revision,
                    _ => {}
                }
            }
            (Err(expected), Err(error)) if differ_by_version(&operation, &expected, &error) => {}
            (Err(expected), Err(error))
                if (expected.code(), expected.message()) == (error.code(), error.message()) => {}
            (expected, response) => panic!("{}\n--- etcd\n{expected:?}\n--- ours\n{response:?}", context()),
        }
    }
    compare_watches(ours, theirs, generator.revision, seed).await;
    join_all(watches.into_iter().map(|id| cancel(ours, theirs, id))).await;
    ours.watching.clear();
    theirs.watching.clear();
    *revision = generator.revision;
}

fn watch_id(response: &str) -> i64 {
    let id = response.split("watch_id: ").nth(1).and_then(|rest| rest.split(',').next());
    id.unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn responds_as_etcd_does() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("WINDLASS_SEED").unwrap_or(0);
    let seeds = first..first + number("WINDLASS_SEQUENCES").unwrap_or(SEQUENCES);
    join_all((0..PAIRS).map(|pair| run_pair(seeds.clone().skip(pair).step_by(PAIRS)))).await;
}

async fn run_pair(seeds: impl Iterator<Item = u64>) {
    let directory = directory();
    let etcd = Etcd::start(directory.path(), &[]);
    let member = Running::start(alone(directory.path(), &[])).await;
    eventually(async || get(&mut KvClient::new(channel(etcd.port)), "x").await).await;
    let mut theirs = Side::new(etcd.port).await;
    let mut ours = Side::new(member.member.client_addresses()[0].port()).await;
    // One watch throughout, so that progress can always be asked for.
    let all = WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        prev_kv: true,
        ..Default::default()
    };
    let mut revisions = (1, -1);
    for side in [&mut theirs, &mut ours] {
        side.execute(&Operation::Watch(all.clone())).await.unwrap();
    }
    for seed in seeds {
        run_sequence(&mut ours, &mut theirs, &mut revisions, seed).await;
    }
    member.stop().await;
}
