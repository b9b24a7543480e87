//! Simulated clients: each makes one call at a time, to any member, and records the result.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use proto::etcd::compare::TargetUnion;
use proto::etcd::request_op::Request;
use proto::etcd::response_op::Response;
use proto::etcd::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use proto::kv::KeyValue;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::oneshot;

use super::history::{Call, CallResult, Operation};
use super::machine::Running;
use crate::command::Command;
use crate::input::{Input, RequestError};
use crate::raft::Role;
use crate::state::{Outcome, Reply};

/// Microseconds after which a client gives up, with the outcome unknown.
const REQUEST_TIMEOUT: u64 = 3_000_000;
const KEYS: [&str; 5] = ["a/1", "a/2", "a/3", "b/1", "b/2"];

#[derive(Debug, Default)]
pub(super) struct Client {
    /// The last change it knows of each key.
    seen: BTreeMap<Bytes, i64>,
    waiting: Option<Waiting>,
    /// The lease that the client renews or abandons.
    lease: Option<i64>,
}

/// A call in flight: its index in the history, the member's slot, and the response to come.
#[derive(Debug)]
struct Waiting {
    operation: usize,
    machine: usize,
    response: Awaited,
}

#[derive(Debug)]
enum Awaited {
    Command(oneshot::Receiver<Result<Outcome, RequestError>>),
    Read(Option<oneshot::Receiver<Result<(), RequestError>>>),
    /// A linearizable read, after which the lease is renewed.
    Renewal(i64, Option<oneshot::Receiver<Result<(), RequestError>>>),
}

/// Until when, in microseconds, each lease must last.
pub(super) type LeaseDeadlines = BTreeMap<i64, u64>;

/// Clocks differ by at most this part of the time they measure.
const SKEW: f64 = 0.9;

impl Client {
    /// Whether a call is in flight. One that has timed out is abandoned.
    pub(super) fn is_waiting(&mut self, time: u64, history: &[Operation]) -> bool {
        self.waiting.take_if(|waiting| time > history[waiting.operation].invoked + REQUEST_TIMEOUT);
        self.waiting.is_some()
    }

    /// Abandons a call to the member in this slot, which has crashed.
    pub(super) fn lose(&mut self, machine: usize) {
        self.waiting.take_if(|waiting| waiting.machine == machine);
    }

    /// Makes the next call.
    pub(super) fn act(
        &mut self,
        time: u64,
        random: &mut StdRng,
        (machine, member): (usize, &Running),
        history: &mut Vec<Operation>,
    ) {
        let operation = history.len();
        let (call, command) = self.choose(random, operation, member);
        let response = match (command, self.lease) {
            (Some(command), _) => {
                let (reply, response) = oneshot::channel();
                let _ = member.shared.send_input(Input::Propose { command: command.encode(), reply });
                Awaited::Command(response)
            }
            (None, lease) => {
                let Ok(response) = member.shared.request_read_index() else { return };
                match (&call, lease) {
                    (Call::Other, Some(lease)) => Awaited::Renewal(lease, response),
                    _ => Awaited::Read(response),
                }
            }
        };
        history.push(Operation { invoked: time, call, completed: None });
        self.waiting = Some(Waiting { operation, machine, response });
    }

    /// Chooses a call and its command; reads have none.
    fn choose(&mut self, random: &mut StdRng, number: usize, member: &Running) -> (Call, Option<Command>) {
        let key = Bytes::from_static(KEYS[random.random_range(0..KEYS.len())].as_bytes());
        let value = Bytes::from(format!("value {number:<40}"));
        let put = |lease| PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
        match random.random_range(0..100) {
            0..30 => (Call::Put { key: key.clone(), value: value.clone() }, Some(Command::Put(put(0)))),
            30..38 => {
                let request = DeleteRangeRequest { key: key.clone(), ..Default::default() };
                (Call::Delete { key }, Some(Command::DeleteRange(request)))
            }
            38..65 => {
                let seen = self.seen.get(&key).copied().unwrap_or_default();
                let command = Command::Txn(guarded(put(0), seen));
                (Call::Guarded { key, seen, value }, Some(command))
            }
            65..85 => (Call::Read, None),
            85..90 => match self.lease {
                Some(lease) => {
                    (Call::Put { key: key.clone(), value: value.clone() }, Some(Command::Put(put(lease))))
                }
                None => {
                    self.lease = Some(number as i64 + 1);
                    let request = LeaseGrantRequest { id: number as i64 + 1, ttl: random.random_range(1..4) };
                    (Call::Other, Some(Command::LeaseGrant(request)))
                }
            },
            90..97 if self.lease.is_some() && member.shared.raft_status.borrow().role == Role::Leader => {
                (Call::Other, None)
            }
            97 => {
                let revision = member.shared.state.read().kv.revision() - random.random_range(0..10);
                (Call::Other, Some(Command::Compact(CompactionRequest { revision, physical: false })))
            }
            _ => (Call::Read, None),
        }
    }

    /// Polls for the response of the member in this slot.
    pub(super) fn listen(
        &mut self,
        (time, now): (u64, Instant),
        (machine, member): (usize, &Running),
        history: &mut [Operation],
        lease_deadlines: &mut LeaseDeadlines,
    ) {
        let Some(waiting) = self.waiting.as_mut().filter(|waiting| waiting.machine == machine) else {
            return;
        };
        let operation = &mut history[waiting.operation];
        let until = |seconds: i64| operation.invoked + (seconds as f64 * 1e6 * SKEW) as u64;
        let response = match &mut waiting.response {
            Awaited::Command(response) => match response.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return,
                Ok(Ok(Outcome { reply: Ok(reply), revision })) => {
                    if let Reply::LeaseGrant(granted) = &reply {
                        lease_deadlines.insert(granted.id, until(granted.ttl));
                    }
                    Some((revision, call_result(reply)))
                }
                // Rejected without an effect, or the outcome is unknown.
                Ok(_) | Err(_) => {
                    self.lease = None;
                    None
                }
            },
            Awaited::Read(response) | Awaited::Renewal(_, response) => match response
                .as_mut()
                .map(|response| response.try_recv())
            {
                Some(Err(oneshot::error::TryRecvError::Empty)) => return,
                None | Some(Ok(Ok(()))) => {
                    if let Awaited::Renewal(lease, _) = waiting.response {
                        match member.shared.leases.renew(lease, now) {
                            Ok(Some(ttl)) => drop(lease_deadlines.insert(lease, until(ttl))),
                            Ok(None) | Err(_) => self.lease = None,
                        }
                    }
                    let state = member.shared.state.read();
                    let request =
                        RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
                    let found = state.kv.range(&request).unwrap_or_default();
                    Some((state.kv.revision(), CallResult::Found(keys(found.kvs))))
                }
                Some(_) => None,
            },
        };
        if let Some((revision, response)) = response {
            self.learn(&operation.call, revision, &response);
            operation.completed = Some((time, revision, response));
        }
        self.waiting = None;
    }

    fn learn(&mut self, call: &Call, revision: i64, response: &CallResult) {
        match (call, response) {
            (Call::Put { key, .. }, _) | (Call::Guarded { key, .. }, CallResult::Swapped) => {
                self.seen.insert(key.clone(), revision);
            }
            (Call::Delete { key }, _) => {
                self.seen.remove(key);
            }
            (Call::Guarded { key, .. }, CallResult::Found(keys)) if keys.is_empty() => {
                self.seen.remove(key);
            }
            (_, CallResult::Found(keys)) => {
                self.seen.extend(keys.iter().map(|(key, _, revision)| (key.clone(), *revision)));
            }
            _ => {}
        }
    }
}

fn guarded(put: PutRequest, seen: i64) -> TxnRequest {
    let range = RangeRequest { key: put.key.clone(), ..Default::default() };
    let compare = Compare {
        target: 2,
        key: put.key.clone(),
        target_union: Some(TargetUnion::ModRevision(seen)),
        ..Default::default()
    };
    let only = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest {
        compare: vec![compare],
        success: only(Request::RequestPut(put)),
        failure: only(Request::RequestRange(range)),
    }
}

fn call_result(reply: Reply) -> CallResult {
    match reply {
        Reply::DeleteRange(response) => CallResult::Deleted(response.deleted),
        Reply::Txn(response) if response.succeeded => CallResult::Swapped,
        Reply::Txn(response) => match response.responses.into_iter().next().and_then(|one| one.response) {
            Some(Response::ResponseRange(range)) => CallResult::Found(keys(range.kvs)),
            _ => CallResult::Done,
        },
        _ => CallResult::Done,
    }
}

fn keys(found: Vec<KeyValue>) -> Vec<(Bytes, Bytes, i64)> {
    found.into_iter().map(|kv| (kv.key, kv.value, kv.mod_revision)).collect()
}
