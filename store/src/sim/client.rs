//! Clients: each asks one thing at a time, of any member, and notes what it is told.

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
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::oneshot;

use super::history::{Answer, Operation, Question};
use super::machine::Running;
use crate::command::Command;
use crate::input::{Input, Refused};
use crate::raft::Role;
use crate::state::{Outcome, Reply};

/// After this long a client gives up, and does not know.
const PATIENCE: u64 = 3_000_000;
const KEYS: [&str; 5] = ["a/1", "a/2", "a/3", "b/1", "b/2"];

#[derive(Debug, Default)]
pub(super) struct Client {
    /// The last change it knows of each key.
    seen: BTreeMap<Bytes, i64>,
    waiting: Option<Waiting>,
    /// What it must keep alive, or let go.
    lease: Option<i64>,
}

/// What a client waits for: the operation's place in the history, the member asked, and its answer.
#[derive(Debug)]
struct Waiting {
    operation: usize,
    machine: usize,
    answer: Awaited,
}

#[derive(Debug)]
enum Awaited {
    Command(oneshot::Receiver<Result<Outcome, Refused>>),
    Read(Option<oneshot::Receiver<Result<(), Refused>>>),
    /// The same, and then the lease is renewed.
    Renewal(i64, Option<oneshot::Receiver<Result<(), Refused>>>),
}

/// Until when, in microseconds, each lease must last.
pub(super) type Promises = BTreeMap<i64, u64>;

/// Clocks differ by at most this part of the time they measure.
const SKEW: f64 = 0.9;

impl Client {
    /// Whether it expects an answer. It gives up in the end, and does not know then.
    pub(super) fn is_waiting(&mut self, time: u64, history: &[Operation]) -> bool {
        self.waiting.take_if(|waiting| time > history[waiting.operation].asked + PATIENCE);
        self.waiting.is_some()
    }

    /// The member at that place is gone, and with it the connection.
    pub(super) fn lose(&mut self, machine: usize) {
        self.waiting.take_if(|waiting| waiting.machine == machine);
    }

    /// Asks the next question.
    pub(super) fn act(
        &mut self,
        time: u64,
        random: &mut StdRng,
        (machine, member): (usize, &Running),
        history: &mut Vec<Operation>,
    ) {
        let operation = history.len();
        let (question, command) = self.choose(random, operation, member);
        let answer = match (command, self.lease) {
            (Some(command), _) => {
                let (reply, answer) = oneshot::channel();
                let _ = member.shared.give(Input::Propose { command: command.encode(), reply });
                Awaited::Command(answer)
            }
            (None, lease) => {
                let Ok(answer) = member.shared.ask_to_read() else { return };
                match (&question, lease) {
                    (Question::Other, Some(lease)) => Awaited::Renewal(lease, answer),
                    _ => Awaited::Read(answer),
                }
            }
        };
        history.push(Operation { asked: time, question, answered: None });
        self.waiting = Some(Waiting { operation, machine, answer });
    }

    /// A question, and the command it makes; reads make none.
    fn choose(
        &mut self,
        random: &mut StdRng,
        number: usize,
        member: &Running,
    ) -> (Question, Option<Command>) {
        let key = Bytes::from_static(KEYS[random.random_range(0..KEYS.len())].as_bytes());
        let value = Bytes::from(format!("value {number:<40}"));
        let put = |lease| PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() };
        match random.random_range(0..100) {
            0..30 => (Question::Put { key: key.clone(), value: value.clone() }, Some(Command::Put(put(0)))),
            30..38 => {
                let request = DeleteRangeRequest { key: key.clone(), ..Default::default() };
                (Question::Delete { key }, Some(Command::DeleteRange(request)))
            }
            38..65 => {
                let seen = self.seen.get(&key).copied().unwrap_or_default();
                let command = Command::Txn(guarded(put(0), seen));
                (Question::Guarded { key, seen, value }, Some(command))
            }
            65..85 => (Question::Read, None),
            85..90 => match self.lease {
                Some(lease) => {
                    (Question::Put { key: key.clone(), value: value.clone() }, Some(Command::Put(put(lease))))
                }
                None => {
                    self.lease = Some(number as i64 + 1);
                    let request = LeaseGrantRequest { id: number as i64 + 1, ttl: random.random_range(1..4) };
                    (Question::Other, Some(Command::LeaseGrant(request)))
                }
            },
            90..97 if self.lease.is_some() && member.shared.standing.borrow().role == Role::Leader => {
                (Question::Other, None)
            }
            97 => {
                let revision = member.shared.state.read().kv.revision() - random.random_range(0..10);
                (Question::Other, Some(Command::Compact(CompactionRequest { revision, physical: false })))
            }
            _ => (Question::Read, None),
        }
    }

    /// Looks whether the member at that place has answered.
    pub(super) fn listen(
        &mut self,
        (time, now): (u64, Instant),
        (machine, member): (usize, &Running),
        history: &mut [Operation],
        promises: &mut Promises,
    ) {
        let Some(waiting) = self.waiting.as_mut().filter(|waiting| waiting.machine == machine) else {
            return;
        };
        let operation = &mut history[waiting.operation];
        let until = |seconds: i64| operation.asked + (seconds as f64 * 1e6 * SKEW) as u64;
        let answer = match &mut waiting.answer {
            Awaited::Command(answer) => match answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return,
                Ok(Ok(Outcome { reply: Ok(reply), revision })) => {
                    if let Reply::LeaseGrant(granted) = &reply {
                        promises.insert(granted.id, until(granted.ttl));
                    }
                    Some((revision, told(reply)))
                }
                // Refused for good reason, without an effect; or nobody knows.
                Ok(_) | Err(_) => {
                    self.lease = None;
                    None
                }
            },
            Awaited::Read(answer) | Awaited::Renewal(_, answer) => match answer
                .as_mut()
                .map(|answer| answer.try_recv())
            {
                Some(Err(oneshot::error::TryRecvError::Empty)) => return,
                None | Some(Ok(Ok(()))) => {
                    if let Awaited::Renewal(lease, _) = waiting.answer {
                        match member.shared.leases.renew(lease, now) {
                            Ok(Some(ttl)) => drop(promises.insert(lease, until(ttl))),
                            Ok(None) | Err(_) => self.lease = None,
                        }
                    }
                    let state = member.shared.state.read();
                    let request =
                        RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
                    let found = state.kv.range(&request).unwrap_or_default();
                    Some((state.kv.revision(), Answer::Found(keys(found.kvs))))
                }
                Some(_) => None,
            },
        };
        if let Some((revision, answer)) = answer {
            self.learn(&operation.question, revision, &answer);
            operation.answered = Some((time, revision, answer));
        }
        self.waiting = None;
    }

    fn learn(&mut self, question: &Question, revision: i64, answer: &Answer) {
        match (question, answer) {
            (Question::Put { key, .. }, _) | (Question::Guarded { key, .. }, Answer::Swapped) => {
                self.seen.insert(key.clone(), revision);
            }
            (Question::Delete { key }, _) => {
                self.seen.remove(key);
            }
            (Question::Guarded { key, .. }, Answer::Found(keys)) if keys.is_empty() => {
                self.seen.remove(key);
            }
            (_, Answer::Found(keys)) => {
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

fn told(reply: Reply) -> Answer {
    match reply {
        Reply::DeleteRange(response) => Answer::Deleted(response.deleted),
        Reply::Txn(response) if response.succeeded => Answer::Swapped,
        Reply::Txn(response) => match response.responses.into_iter().next().and_then(|one| one.response) {
            Some(Response::ResponseRange(range)) => Answer::Found(keys(range.kvs)),
            _ => Answer::Done,
        },
        _ => Answer::Done,
    }
}

fn keys(found: Vec<KeyValue>) -> Vec<(Bytes, Bytes, i64)> {
    found.into_iter().map(|kv| (kv.key, kv.value, kv.mod_revision)).collect()
}
