//! Random requests, many of them wrong, over few enough keys that they meet.

use bytes::Bytes;
use proto::etcd::compare::TargetUnion;
use proto::etcd::request_op::Request;
use proto::etcd::{
    CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseTimeToLive(LeaseTimeToLiveRequest),
    Hash(HashKvRequest),
    Watch(WatchCreateRequest),
    /// End the watch created this many watches ago.
    CancelWatch(usize),
}

/// Makes operations. Equal seeds make equal ones, given equal revisions.
pub(crate) struct Generator {
    random: StdRng,
    /// About where the store is, so that revisions asked for are sometimes there.
    pub(crate) revision: i64,
}

const KEYS: [&str; 10] = ["a", "a/", "a/1", "a/2", "a/22", "a0", "b", "b/1", "c", "z"];

impl Generator {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: StdRng::seed_from_u64(seed), revision: 1 }
    }

    pub(crate) fn next(&mut self) -> Operation {
        match self.random.random_range(0..100) {
            0..28 => Operation::Put(self.put()),
            28..50 => Operation::Range(self.range()),
            50..58 => Operation::DeleteRange(self.delete_range()),
            58..78 => Operation::Txn(self.txn(0)),
            78..81 => Operation::Compact(CompactionRequest {
                revision: self.some_revision(),
                physical: self.one_in(2),
            }),
            81..85 => Operation::LeaseGrant(LeaseGrantRequest {
                id: self.lease(),
                ttl: self.random.random_range(1..5) * 1_000,
            }),
            85..87 => Operation::LeaseRevoke(LeaseRevokeRequest { id: self.lease() }),
            87..90 => {
                Operation::LeaseTimeToLive(LeaseTimeToLiveRequest { id: self.lease(), keys: self.one_in(2) })
            }
            90..92 => Operation::Hash(HashKvRequest {
                revision: if self.one_in(2) { 0 } else { self.some_revision() },
            }),
            92..98 => Operation::Watch(self.watch()),
            _ => Operation::CancelWatch(self.random.random_range(1..4)),
        }
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.random.random_ratio(1, count)
    }

    fn key(&mut self) -> Bytes {
        if self.one_in(60) {
            return Bytes::new();
        }
        Bytes::from_static(KEYS.choose(&mut self.random).unwrap().as_bytes())
    }

    fn range_end(&mut self) -> Bytes {
        match self.random.random_range(0..10) {
            0..4 => Bytes::new(),
            4 => Bytes::from_static(&[0]),
            5..8 => Bytes::from_static(b"a0"),
            _ => self.key(),
        }
    }

    fn value(&mut self) -> Bytes {
        Bytes::from(format!("v{}", self.random.random_range(0..5)))
    }

    /// Usually none, else one of a few, which may exist.
    fn lease(&mut self) -> i64 {
        self.random.random_range(1..6)
    }

    fn some_revision(&mut self) -> i64 {
        (self.revision - self.random.random_range(-2..30)).max(-1)
    }

    fn sometimes_revision(&mut self) -> i64 {
        if self.one_in(8) { self.some_revision() } else { 0 }
    }

    fn range(&mut self) -> RangeRequest {
        RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            limit: if self.one_in(3) { self.random.random_range(0..5) } else { 0 },
            revision: if self.one_in(3) { self.some_revision() } else { 0 },
            sort_order: self.random.random_range(0..4) % 3,
            sort_target: self.random.random_range(0..5),
            serializable: self.one_in(2),
            keys_only: self.one_in(5),
            count_only: self.one_in(8),
            min_mod_revision: self.sometimes_revision(),
            max_mod_revision: self.sometimes_revision(),
            min_create_revision: self.sometimes_revision(),
            max_create_revision: self.sometimes_revision(),
        }
    }

    fn put(&mut self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.one_in(12), self.one_in(12));
        PutRequest {
            key: self.key(),
            value: if ignore_value && !self.one_in(8) { Bytes::new() } else { self.value() },
            lease: if self.one_in(4) && !ignore_lease { self.lease() } else { 0 },
            prev_kv: self.one_in(3),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete_range(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.range_end(), prev_kv: self.one_in(2) }
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        TxnRequest {
            compare: (0..self.random.random_range(0..3)).map(|_| self.compare()).collect(),
            success: self.branch(depth),
            failure: self.branch(depth),
        }
    }

    fn branch(&mut self, depth: u32) -> Vec<RequestOp> {
        let mut operations = Vec::new();
        for _ in 0..self.random.random_range(0..4) {
            let request = match self.random.random_range(0..10) {
                0..4 => Request::RequestPut(self.put()),
                4..7 => Request::RequestRange(self.range()),
                7..9 => {
                    let mut request = self.delete_range();
                    // etcd's check for keys changed twice misses these, and then it dies of a put that
                    // wants to keep the value or lease of a key that has just been deleted.
                    if request.range_end == [0][..] {
                        request.range_end = Bytes::new();
                    }
                    Request::RequestDeleteRange(request)
                }
                _ if depth < 2 => Request::RequestTxn(self.txn(depth + 1)),
                _ => continue,
            };
            operations.push(RequestOp { request: Some(request) });
        }
        operations
    }

    fn compare(&mut self) -> Compare {
        let target = self.random.random_range(0..5);
        let near = self.some_revision();
        let target_union = match target {
            0 => TargetUnion::Version(self.random.random_range(0..4)),
            1 => TargetUnion::CreateRevision(if self.one_in(2) { 0 } else { near }),
            2 => TargetUnion::ModRevision(if self.one_in(2) { 0 } else { near }),
            3 => TargetUnion::Value(self.value()),
            _ => TargetUnion::Lease(self.random.random_range(0..3)),
        };
        Compare {
            result: self.random.random_range(0..4),
            target,
            key: self.key(),
            target_union: (!self.one_in(10)).then_some(target_union),
            range_end: if self.one_in(3) { self.range_end() } else { Bytes::new() },
        }
    }

    fn watch(&mut self) -> WatchCreateRequest {
        let filters = match self.random.random_range(0..8) {
            0 => vec![0],
            1 => vec![1],
            2 => vec![0, 1],
            _ => Vec::new(),
        };
        WatchCreateRequest {
            key: self.key(),
            range_end: self.range_end(),
            start_revision: if self.one_in(2) { self.some_revision().max(0) } else { 0 },
            filters,
            prev_kv: self.one_in(2),
            ..Default::default()
        }
    }
}
