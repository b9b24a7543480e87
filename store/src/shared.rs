//! What a member's loop and its request handlers share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use proto::etcd::{Member, ResponseHeader};
use tokio::sync::{Semaphore, oneshot, watch};

use crate::auth::Tokens;
use crate::command::{Command, Expiry, Proposal};
use crate::input::{Input, Refused};
use crate::leases::LeaseClock;
use crate::metrics::METRICS;
use crate::orders::Orders;
use crate::planted::{Mistake, planted};
use crate::raft::{Configuration, MemberChange, MemberId, Position, Role, Standing};
use crate::state::{Outcome, State};
use crate::watchers::Watchers;

/// Commands on their way at once; more wait their turn.
const COMMANDS_IN_FLIGHT: usize = 10_000;
/// Kibibytes of them.
const COMMAND_SPACE: usize = 256 << 10;
/// Messages of other members waiting for the loop; further ones wait in their connections.
const MESSAGES: usize = 4_096;
/// For a command or read to be answered: etcd's five seconds and two elections.
pub(crate) const PATIENCE: Duration = Duration::from_secs(7);

/// Who this member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Identity {
    pub(crate) cluster: u64,
    pub(crate) member: MemberId,
}

/// The member as its request handlers see it.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) identity: Identity,
    /// Locked for as long as it takes to read or change memory, never while waiting for anything.
    pub(crate) state: RwLock<State>,
    /// Increased when another member's state replaces this one's.
    pub(crate) epoch: AtomicU64,
    /// Held while a change of members is checked and made.
    pub(crate) membership: tokio::sync::Mutex<()>,
    pub(crate) watchers: Watchers,
    pub(crate) leases: LeaseClock,
    pub(crate) tokens: Tokens,
    /// Whether callers must be known. Looked at with every request, and therefore not behind a lock.
    pub(crate) auth_enabled: AtomicBool,
    pub(crate) standing: watch::Sender<Standing>,
    /// Whether changes reach this member: it leads or hears its leader, and its disk takes writes.
    pub(crate) is_led: watch::Sender<bool>,
    pub(crate) housekeeping: Orders,
    /// Why the log cannot be written, as long as that is so.
    pub(crate) disk_failure: Mutex<Option<String>>,
    /// Bytes of keys and values, about, at which the member raises an alarm.
    pub(crate) quota: usize,
    /// How many there are.
    size: AtomicUsize,
    inputs: Sender<Input>,
    commands: Semaphore,
    command_space: Semaphore,
    messages: Arc<Semaphore>,
}

impl Shared {
    pub(crate) fn new(
        identity: Identity,
        state: State,
        quota: usize,
        tokens: Tokens,
        inputs: Sender<Input>,
        housekeeping: Orders,
    ) -> Self {
        let size = AtomicUsize::new(state.kv.size());
        housekeeping.loaded(state.kv.size());
        let watchers = Watchers::default();
        watchers.announce(&[], state.kv.revision());
        Self {
            identity,
            epoch: AtomicU64::new(0),
            membership: tokio::sync::Mutex::default(),
            watchers,
            leases: LeaseClock::default(),
            tokens,
            auth_enabled: AtomicBool::new(state.auth.enabled),
            standing: watch::Sender::default(),
            is_led: watch::Sender::default(),
            housekeeping,
            disk_failure: Mutex::default(),
            quota,
            size,
            inputs,
            commands: Semaphore::new(COMMANDS_IN_FLIGHT),
            command_space: Semaphore::new(COMMAND_SPACE),
            messages: Arc::new(Semaphore::new(MESSAGES)),
            state: RwLock::new(state),
        }
    }

    /// Sends an encoded command through the log. Returns once it is on the disks of a quorum and applied here.
    pub(crate) async fn propose(&self, command: Bytes) -> Result<Outcome, Refused> {
        let answer = async {
            let _place = self.commands.acquire().await.map_err(|_| Refused::Stopped)?;
            let size = (command.len() / 1_024 + 1) as u32;
            let _space = self.command_space.acquire_many(size).await.map_err(|_| Refused::Stopped)?;
            let (reply, answer) = oneshot::channel();
            self.give(Input::Propose { command, reply })?;
            answer.await.map_err(|_| Refused::Stopped)?
        };
        let answer = tokio::time::timeout(PATIENCE, answer).await.unwrap_or(Err(Refused::TimedOut));
        answer.inspect_err(|_| METRICS.proposals_failed.inc())
    }

    /// Commands on their way.
    pub(crate) fn in_flight(&self) -> usize {
        COMMANDS_IN_FLIGHT - self.commands.available_permits()
    }

    /// Whether keys and values take more than they may.
    pub(crate) fn is_full(&self) -> bool {
        self.size.load(Ordering::Relaxed) > self.quota
    }

    /// Hands over a message from another member, waiting if there are too many.
    pub(crate) async fn receive(&self, message: Bytes) -> Result<(), Refused> {
        let place = self.messages.clone().acquire_owned().await.map_err(|_| Refused::Stopped)?;
        self.give(Input::Message { message, place })
    }

    /// Returns once this member's state holds every change acknowledged before the call, by anyone.
    pub(crate) async fn barrier(&self) -> Result<(), Refused> {
        let Some(answer) = self.ask_to_read()? else { return Ok(()) };
        match tokio::time::timeout(PATIENCE, answer).await {
            Ok(answered) => answered.map_err(|_| Refused::Stopped)?,
            Err(_) => {
                METRICS.reads_failed.inc();
                Err(Refused::TimedOut)
            }
        }
    }

    /// Asks for what [`Shared::barrier`] waits for; None if this member knows it already.
    pub(crate) fn ask_to_read(&self) -> Result<Option<oneshot::Receiver<Result<(), Refused>>>, Refused> {
        let standing = *self.standing.borrow();
        // What a member alone has acknowledged it has applied, and nobody else acknowledges anything.
        if standing.alone || (planted(Mistake::StaleRead) && standing.role == Role::Leader) {
            return Ok(None);
        }
        let (reply, answer) = oneshot::channel();
        self.give(Input::Read { reply })?;
        Ok(Some(answer))
    }

    /// Changes the members; returns once the change is in force.
    pub(crate) async fn change_members(&self, change: MemberChange, member: Member) -> Result<(), Refused> {
        let (reply, answer) = oneshot::channel();
        self.give(Input::Members { change, member, reply })?;
        let answer = tokio::time::timeout(PATIENCE, answer).await.map_err(|_| Refused::TimedOut)?;
        answer.map_err(|_| Refused::TimedOut)?
    }

    /// Hands something to the loop.
    pub(crate) fn give(&self, input: Input) -> Result<(), Refused> {
        self.inputs.send(input).map_err(|_| Refused::Stopped)
    }

    /// Carries out committed commands and tells watchers. Returns what each command answers.
    pub(crate) fn apply(&self, position: Position, commands: &[Proposal], now: Instant) -> Vec<Outcome> {
        let mut state = self.state.write();
        let before = state.kv.revision();
        let outcomes = commands.iter().map(|Proposal { caller, command, .. }| {
            let outcome = state.apply(caller, command, position.term);
            self.follow_up(command, outcome.reply.is_ok(), now);
            outcome
        });
        let outcomes = outcomes.collect();
        state.applied = position;
        let changes = if self.watchers.count() > 0 { state.kv.records_after(before) } else { Vec::new() };
        let revision = state.kv.revision();
        self.size.store(state.kv.size(), Ordering::Relaxed);
        drop(state);
        self.watchers.announce(&changes, revision);
        outcomes
    }

    /// Frees some of what was compacted; false if nothing is left to free.
    pub(crate) fn sweep(&self, changes: usize) -> bool {
        let mut state = self.state.write();
        let more = state.kv.sweep(changes);
        self.size.store(state.kv.size(), Ordering::Relaxed);
        more
    }

    /// What a command means outside the state.
    fn follow_up(&self, command: &Command, done: bool, now: Instant) {
        match command {
            Command::Put(_) => METRICS.puts.inc(),
            Command::DeleteRange(_) => METRICS.deletes.inc(),
            Command::Txn(_) => METRICS.txns.inc(),
            Command::LeaseGrant(request) if done => {
                METRICS.leases_granted.inc();
                self.leases.granted(request.id, request.ttl, now);
            }
            Command::LeaseRevoke(request) if done => {
                METRICS.leases_revoked.inc();
                self.leases.revoked(request.id);
            }
            Command::Expire(expiry) if done => self.leases.revoked(expiry.lease),
            Command::Login(login) if done => {
                self.tokens.add(login.token.clone(), login.user.clone(), now);
            }
            Command::UserDelete(request) if done => self.tokens.forget(&request.name),
            Command::UserChangePassword(request) if done => self.tokens.forget(&request.name),
            Command::AuthEnable(_) if done => self.auth_enabled.store(true, Ordering::Release),
            Command::AuthDisable(_) if done => {
                self.auth_enabled.store(false, Ordering::Release);
                self.tokens.clear();
            }
            Command::Compact(_) if done => self.housekeeping.sweep(),
            _ => {}
        }
    }

    /// Puts a change of members in force; `concerned` is the record of the one added, changed or removed.
    /// Returns the list of members.
    pub(crate) fn reconfigure(
        &self,
        position: Position,
        configuration: Configuration,
        concerned: Option<&Member>,
    ) -> Vec<Member> {
        let mut state = self.state.write();
        if let Some(member) = concerned {
            let known = state.members.entry(member.id).or_insert_with(|| member.clone());
            known.peer_ur_ls.clone_from(&member.peer_ur_ls);
            known.is_learner = configuration.learners.contains(&member.id);
        }
        state.members.retain(|id, _| configuration.includes(*id));
        state.configuration = configuration;
        state.applied = position;
        state.members.values().cloned().collect()
    }

    /// Takes over another member's state.
    pub(crate) fn replace(&self, state: State) {
        let revision = state.kv.revision();
        let before = {
            let mut own = self.state.write();
            self.epoch.fetch_add(1, Ordering::AcqRel);
            // Who knows which passwords have changed meanwhile.
            self.tokens.clear();
            self.auth_enabled.store(state.auth.enabled, Ordering::Release);
            self.size.store(state.kv.size(), Ordering::Relaxed);
            self.housekeeping.loaded(state.kv.size());
            std::mem::replace(&mut *own, state)
        };
        if !planted(Mistake::TakeoverUnannounced) {
            self.watchers.announce_all(before.kv.revision() + 1, revision);
        }
    }

    /// This member has become leader.
    pub(crate) fn lead(&self, now: Instant) {
        let state = self.state.read();
        self.leases.start(state.kv.leases().map(|(id, lease)| (id, lease.ttl)), now);
    }

    /// Commands that end the leases past their time, at most `limit`; none if this member does not lead.
    pub(crate) fn expirations(&self, now: Instant, limit: usize) -> Vec<Command> {
        // The term first: a clock that is newer than it ends nothing.
        let term = self.standing.borrow().term;
        let expired = self.leases.expired(now, limit).into_iter();
        expired.map(|lease| Command::Expire(Expiry { lease, term })).collect()
    }

    /// A response header at a revision.
    pub(crate) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let raft_term = self.standing.borrow().term;
        Some(ResponseHeader {
            cluster_id: self.identity.cluster,
            member_id: self.identity.member,
            revision,
            raft_term,
        })
    }
}
