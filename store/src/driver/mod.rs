//! The raft loop, like etcd's `raftNode` with its apply loop. Each round takes the inputs that have arrived, persists
//! once for all of them, sends, applies and responds. The next round's inputs gather while the disk is busy (group
//! commit). It blocks only on the disk and reads no clock, so that a simulation can run it.

mod reads;
mod thread;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use proto::etcd::Member;
use thiserror::Error;
use tracing::{error, info, warn};

use crate::command::{Batch, Proposal, UnknownCommand, commands};
use crate::input::{Confirmation, Input, Network, RequestError, Waiter};
use crate::metrics::{METRICS, time};
use crate::planted::{Bug, planted};
use crate::raft::{
    Change, ConfigurationChange, Envelope, MemberChange, MemberId, Node, NodeError, Payload, Position,
    ReadyBatch, Role,
};
use crate::shared::Shared;
use crate::state::State;
use crate::wal::{Load, Wal, WalError};
use reads::ReadIndexQueue;
pub(crate) use thread::run;

/// Bytes of commands at which an entry is cut.
const MAX_ENTRY_SIZE: usize = 1 << 20;
/// Replaying more than this many bytes of log at startup leaves memory worth returning to the kernel.
const LARGE_REPLAY: usize = 16 << 20;
/// Interval between attempts to reclaim space on a full disk.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(5);
/// A WAL write that begins this long after the previous one counts as [`Load::Idle`].
const IDLE_AFTER: Duration = Duration::from_millis(50);

/// Why the raft loop failed.
#[derive(Debug, Error)]
pub(crate) enum DriverError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Command(#[from] UnknownCommand),
    #[error("raft accepted a snapshot at index {0}, but its state did not arrive")]
    StateMissing(u64),
}

/// The raft loop and its state.
pub(crate) struct Driver {
    node: Node,
    wal: Wal,
    shared: Arc<Shared>,
    network: Box<dyn Network>,
    tick: Duration,
    now: Instant,
    next_tick: Instant,
    last_write: Instant,
    /// The proposers of commands that are not applied yet, by command ID.
    waiting: HashMap<u64, Waiter>,
    next_id: u64,
    /// Commands for which there is no leader yet.
    unproposed: Vec<(u64, Bytes)>,
    /// Commands that were proposed, with the term. Cleared when a snapshot is installed, which may contain them.
    proposed: HashMap<u64, (u64, Bytes)>,
    membership: Vec<(MemberId, Confirmation)>,
    reads: ReadIndexQueue,
    received_snapshot: Option<Box<State>>,
    /// The batch that the disk failed to persist. The node stalls until a retry succeeds.
    unpersisted: Option<Box<ReadyBatch>>,
    /// The earliest time for the next attempt to reclaim space.
    next_reclaim: Instant,
    /// While space is being reclaimed nothing is written: the next WAL segment would take what a checkpoint needs.
    is_reclaiming: bool,
    /// Inputs for the next tick: reports that came during a stall, and membership changes that must wait.
    deferred: Vec<Input>,
    /// Whether a long log from before the start is still in memory.
    is_replaying: bool,
    applied: u64,
    applied_term: u64,
    term: u64,
    stopping: bool,
    /// The index of the entry that removed this member, while it waits to hear that another member has applied it.
    removed_at: Option<u64>,
    removed: bool,
}

impl Driver {
    /// `seed` must be random: it keeps the IDs of commands apart from those of other members.
    pub(crate) fn new(
        (node, wal): (Node, Wal),
        shared: Arc<Shared>,
        network: Box<dyn Network>,
        tick: Duration,
        seed: u64,
        now: Instant,
    ) -> Self {
        let applied = shared.state.read().applied.index;
        Self {
            is_replaying: node.log_size() > LARGE_REPLAY,
            node,
            wal,
            shared,
            network,
            tick,
            now,
            next_tick: now + tick,
            last_write: now,
            waiting: HashMap::new(),
            next_id: seed,
            unproposed: Vec::new(),
            proposed: HashMap::new(),
            membership: Vec::new(),
            reads: ReadIndexQueue::new(seed),
            received_snapshot: None,
            unpersisted: None,
            next_reclaim: now,
            is_reclaiming: false,
            deferred: Vec::new(),
            applied,
            applied_term: 0,
            term: 0,
            stopping: false,
            removed_at: None,
            removed: false,
        }
    }

    /// Handles the inputs that have arrived, and all that follows from them. After an error the member must stop.
    pub(crate) fn round(
        &mut self,
        inputs: impl IntoIterator<Item = Input>,
        now: Instant,
    ) -> Result<(), DriverError> {
        self.now = now;
        inputs.into_iter().for_each(|input| self.handle_input(input));
        let ticked = self.tick_if_due();
        if self.unpersisted.is_some() {
            return if ticked && !self.is_reclaiming { self.handle_ready() } else { Ok(()) };
        }
        if ticked {
            std::mem::take(&mut self.deferred).into_iter().for_each(|input| self.handle_input(input));
        }
        self.propose();
        if let Some(context) = self.reads.next_request(now) {
            self.node.read_index(context);
        }
        self.handle_ready()
    }

    /// Returns how long the loop may sleep if no input arrives.
    pub(crate) fn idle_time(&self, now: Instant) -> Duration {
        self.next_tick.saturating_duration_since(now)
    }

    /// Whether the member was asked to stop, or removed from the cluster.
    pub(crate) fn is_done(&self) -> bool {
        self.stopping || self.removed
    }

    /// Handles an input during a stall: requests are rejected and messages dropped, as if the member were down.
    fn reject(&mut self, input: Input) {
        let rejection = Err(RequestError::DiskFailure);
        match input {
            Input::Propose { reply, .. } => drop(reply.send(Err(RequestError::DiskFailure))),
            Input::Read { reply } | Input::Members { reply, .. } => drop(reply.send(rejection)),
            Input::Message { .. } | Input::Snapshot { .. } | Input::TransferLeadership(_) => {}
            // It is reported again for as long as it is true.
            Input::Unreachable(_) => {}
            other => self.deferred.push(other),
        }
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Stop => self.stopping = true,
            Input::Checkpointed { position, configuration } => {
                self.node.set_checkpoint(position, &configuration);
            }
            Input::CheckpointUnreadable => self.shared.housekeeping.checkpoint(),
            Input::Release(upto) => self.wal.release(upto),
            Input::SpaceReclaimed => self.is_reclaiming = false,
            Input::ActiveMembers(reply) => drop(reply.send(self.node.alive().collect())),
            Input::NotAMemberAt { by, index } => self.on_not_a_member(by, index),
            input if self.unpersisted.is_some() => self.reject(input),
            Input::Propose { command, reply } => {
                self.next_id = self.next_id.wrapping_add(1);
                self.waiting.insert(self.next_id, reply);
                self.unproposed.push((self.next_id, command));
            }
            Input::Read { reply } => self.reads.arrive(reply),
            Input::Members { change: MemberChange::Promote(learner), reply, .. }
                if !self.node.is_caught_up(learner) =>
            {
                let _ = reply.send(Err(RequestError::LearnerBehind));
            }
            Input::Members { change, member, reply } => self.change_members(change, member, reply),
            Input::Message { message, permit } => {
                drop(permit);
                self.node.receive(&message);
            }
            Input::Snapshot { message, state } => {
                self.node.receive(&message);
                // Raft may ignore this snapshot; one that it accepted before then still counts.
                if self.node.pending_snapshot() == Some(state.applied) {
                    self.received_snapshot = Some(state);
                }
            }
            Input::Unreachable(member) => self.node.unreachable(member),
            Input::CheckpointSent { member, arrived } => self.node.checkpoint_sent(member, arrived),
            Input::TransferLeadership(to) => {
                if let Some(to) = to.or_else(|| self.node.transferee()) {
                    self.node.transfer_leadership(to);
                }
            }
        }
    }

    /// Ticks the node if that is due, and returns whether it was. Ticks missed in a pause are skipped: they say nothing
    /// about the leader.
    fn tick_if_due(&mut self) -> bool {
        if self.now < self.next_tick {
            return false;
        }
        self.next_tick = (self.next_tick + self.tick).max(self.now);
        if self.unpersisted.is_none() {
            self.node.tick();
        }
        self.waiting.retain(|_, waiter| !waiter.is_closed());
        self.proposed.retain(|id, _| self.waiting.contains_key(id));
        self.membership.retain(|(_, waiter)| !waiter.is_closed());
        self.publish_has_leader();
        if self.node.wants_checkpoint() {
            self.shared.housekeeping.checkpoint();
        }
        true
    }

    /// Handles raft's `Ready` batches until there is none, or the disk fails.
    fn handle_ready(&mut self) -> Result<(), DriverError> {
        while let Some(mut batch) = self.unpersisted.take().map(|batch| *batch).or_else(|| self.node.next()) {
            self.send(std::mem::take(&mut batch.send));
            self.apply(std::mem::take(&mut batch.apply))?;
            if self.removed {
                // A node that is out of the cluster has nothing to persist.
                return Ok(());
            }
            if let Err(error) = self.persist(&batch) {
                self.stall(&error);
                self.unpersisted = Some(Box::new(batch));
                return Ok(());
            }
            if let Some(position) = batch.snapshot {
                self.install_snapshot(position)?;
            }
            for (context, index) in std::mem::take(&mut batch.reads) {
                self.reads.on_response(&context, index);
            }
            let after = self.node.persisted(batch);
            self.send(after.send);
            self.apply(after.apply)?;
            self.node.applied(self.applied);
            self.node.compact_log(self.applied);
            if self.is_replaying && self.node.log_size() <= LARGE_REPLAY {
                self.is_replaying = false;
                process::trim_heap();
            }
            self.publish_status();
            self.reads.applied(self.applied);
        }
        Ok(())
    }

    fn send(&self, envelopes: Vec<Envelope>) {
        envelopes.into_iter().for_each(|envelope| self.network.send(envelope));
    }

    fn persist(&mut self, batch: &ReadyBatch) -> Result<(), WalError> {
        if let Some(frame) = &batch.persist {
            let load = if self.now >= self.last_write + IDLE_AFTER { Load::Idle } else { Load::Busy };
            self.last_write = self.now;
            time(&METRICS.commit, || self.wal.append(frame.index(), load, |buffer| frame.encode(buffer)))?;
            if self.shared.disk_failure.lock().take().is_some() {
                info!("WAL writes succeed again");
            }
        }
        Ok(())
    }

    /// Records a failed WAL write. Nothing is acknowledged from here on; what was acknowledged is durable, here or on
    /// other members.
    fn stall(&mut self, error: &WalError) {
        if error.is_full() && self.now >= self.next_reclaim {
            (self.next_reclaim, self.is_reclaiming) = (self.now + RECLAIM_INTERVAL, true);
            self.wal.drop_preallocated();
            self.shared.housekeeping.reclaim_space();
        }
        let text = process::error_chain(error);
        if self.shared.disk_failure.lock().replace(text.clone()).is_none() {
            error!("{text}. This member rejects all requests until the WAL can be written");
        }
    }

    /// Replaces the state by the leader's snapshot, which was saved as a checkpoint when it was received.
    fn install_snapshot(&mut self, position: Position) -> Result<(), DriverError> {
        let received_snapshot = self.received_snapshot.take().filter(|state| state.applied == position);
        let state = received_snapshot.ok_or(DriverError::StateMissing(position.index))?;
        info!(index = position.index, "installed a snapshot from the leader");
        self.applied = position.index;
        self.proposed.clear();
        self.settle_terms_before(position.term);
        let members = state.members.values().cloned().collect();
        self.shared.replace(*state);
        self.network.update(members);
        Ok(())
    }

    fn apply(&mut self, payloads: Vec<Payload>) -> Result<(), DriverError> {
        for payload in payloads {
            match payload.change {
                Change::Commands(entry) => self.apply_commands(payload.position, entry)?,
                Change::Configuration(change) => self.apply_configuration(payload.position, &change)?,
            }
            self.applied = payload.position.index;
            self.settle_terms_before(payload.position.term);
        }
        Ok(())
    }

    fn apply_commands(&mut self, position: Position, entry: Bytes) -> Result<(), DriverError> {
        let size = entry.len();
        let mut commands: Vec<Proposal> = commands(entry).collect::<Result<_, _>>()?;
        if planted(Bug::AppliedOutOfOrder) && self.node.raft_status().role == Role::Follower {
            commands.reverse();
        }
        let outcomes = time(&METRICS.apply, || self.shared.apply(position, &commands, self.now));
        self.shared.housekeeping.applied(size);
        for (proposal, outcome) in commands.iter().zip(outcomes) {
            if let Some(waiter) = self.waiting.remove(&proposal.id) {
                self.proposed.remove(&proposal.id);
                let _ = waiter.send(Ok(outcome));
            }
        }
        Ok(())
    }

    /// Publishes the node's role, term and leader to the request handlers.
    fn publish_status(&mut self) {
        let status = self.node.raft_status();
        let before = *self.shared.raft_status.borrow();
        if (status.role, status.term) != (before.role, before.term) {
            match status.role {
                Role::Leader => self.shared.lead(self.now),
                Role::Follower => self.shared.leases.stop(),
            }
        }
        if status.term != self.term && status.leader != 0 {
            info!(leader = %format!("{:x}", status.leader), term = status.term, "the cluster has a leader");
            METRICS.leader_changes.inc();
            self.term = status.term;
        }
        self.shared.raft_status.send_if_modified(|known| std::mem::replace(known, status) != status);
        self.publish_has_leader();
    }

    /// Publishes whether the leader is active. A learner never campaigns, so raft would let it trust a silent leader
    /// for ever.
    fn publish_has_leader(&self) {
        let has_leader = self.unpersisted.is_none() && self.node.is_alive(self.node.raft_status().leader);
        self.shared.has_leader.send_if_modified(|known| std::mem::replace(known, has_leader) != has_leader);
    }

    /// Proposes the queued commands in as few entries as possible. Without a leader they stay queued.
    fn propose(&mut self) {
        let mut commands = std::mem::take(&mut self.unproposed).into_iter().peekable();
        while commands.peek().is_some() {
            let mut batch = Batch::default();
            let mut taken = Vec::new();
            while let Some((id, command)) = commands.next_if(|_| batch.len() < MAX_ENTRY_SIZE) {
                batch.push(id, &command);
                taken.push((id, command));
            }
            let (entry, status) = (batch.finish(), self.node.raft_status());
            if planted(Bug::ProposedTwice) && status.role == Role::Follower {
                let _ = self.node.propose(entry.clone());
            }
            if self.node.propose(entry).is_err() {
                self.unproposed = taken;
                self.unproposed.extend(commands);
                self.unproposed
                    .retain(|(id, _)| self.waiting.get(id).is_some_and(|waiter| !waiter.is_closed()));
                return;
            }
            self.proposed.extend(taken.into_iter().map(|(id, command)| (id, (status.term, command))));
        }
    }

    /// Notes that an entry of `term` was applied. A command enters the log only in the term of its proposal (see
    /// [`Node::propose`]) and terms never decrease along the log, so commands of earlier terms that are still unapplied
    /// never will be: they are proposed again.
    fn settle_terms_before(&mut self, term: u64) {
        if term <= self.applied_term {
            return;
        }
        self.applied_term = term;
        self.reads.retry_all();
        let (mut repeated, mut unknown) = (0, 0);
        let mut ids: Vec<u64> = self.waiting.keys().copied().collect();
        ids.sort_unstable();
        let queued: HashSet<u64> = self.unproposed.iter().map(|(id, _)| *id).collect();
        for id in ids.into_iter().filter(|id| !queued.contains(id)) {
            match self.proposed.remove(&id) {
                Some((proposed_in, command)) if proposed_in < term => {
                    self.unproposed.push((id, command));
                    repeated += 1;
                }
                Some(current) => drop(self.proposed.insert(id, current)),
                None => {
                    if let Some(waiter) = self.waiting.remove(&id) {
                        let _ = waiter.send(Err(RequestError::LeaderLost));
                    }
                    unknown += 1;
                }
            }
        }
        if repeated > 0 {
            info!(count = repeated, "proposing again the commands that the former leader did not commit");
        }
        if unknown > 0 {
            warn!(count = unknown, "requests may have been lost with the former leader");
        }
    }

    /// Proposes a membership change, or defers it to the next tick. A leader transfers leadership before its own
    /// removal, which would otherwise leave the others waiting for an election.
    fn change_members(&mut self, change: MemberChange, member: Member, reply: Confirmation) {
        if reply.is_closed() {
            return;
        }
        let (leader, role) = (self.node.raft_status().leader, self.node.raft_status().role);
        let mut is_leader = false;
        if let MemberChange::Remove(id) = change {
            is_leader = id == leader;
            let rejection = match role {
                _ if self.node.is_last_voter(id) => Some(RequestError::LastVoter),
                Role::Follower if is_leader => Some(RequestError::LeaderLost),
                _ => None,
            };
            if let Some(rejection) = rejection {
                let _ = reply.send(Err(rejection));
                return;
            }
        }
        if is_leader {
            self.node.transfer_leadership_away();
        }
        if is_leader || self.node.propose_members(change, member.encode_to_vec()).is_err() {
            self.deferred.push(Input::Members { change, member, reply });
        } else {
            self.membership.push((member.id, reply));
        }
    }

    fn apply_configuration(
        &mut self,
        position: Position,
        change: &ConfigurationChange,
    ) -> Result<(), DriverError> {
        let configuration = self.node.apply_configuration(change)?;
        // The entry that ends a transition names nobody.
        let concerned = Member::decode(change.context.clone()).ok().filter(|member| member.id != 0);
        let stays = configuration.includes(self.shared.identity.member);
        let done = match &concerned {
            // Leaving the joint configuration needs a second voter, which is only started after the response.
            Some(member) => (configuration.voters_outgoing.len() <= 1).then_some(member.id),
            None => self.shared.state.read().configuration.in_transit(),
        };
        self.network.update(self.shared.reconfigure(position, configuration, concerned.as_ref()));
        if let Some(member) = done {
            self.confirm(member);
        }
        if stays {
            return Ok(());
        }
        if [raft::INVALID_ID, self.shared.identity.member].contains(&self.node.raft_status().leader) {
            // Perhaps nobody else knows that this is committed, and the rest need this member's vote to find out.
            self.node.step_down();
            self.removed_at.get_or_insert(position.index);
        } else {
            self.leave();
        }
        Ok(())
    }

    /// Handles a peer's report that this member is not in its configuration at `index`. A removed member gets no more
    /// entries, but IDs are never reused, so one that belonged at some entry and not at a later one was removed.
    fn on_not_a_member(&mut self, by: MemberId, index: u64) {
        let configuration = self.shared.state.read().configuration.clone();
        let is_out = configuration.includes(self.shared.identity.member) && index > self.applied
            || self.removed_at.is_some_and(|removal| index >= removal);
        // A learner that knows is of no help: voters do not ask it, and may need this member's vote to find out.
        if is_out && !configuration.learners.contains(&by) {
            self.leave();
        }
    }

    fn leave(&mut self) {
        warn!("this member was removed from the cluster and is exiting; its data directory can be deleted");
        self.removed = true;
        self.confirm(self.shared.identity.member);
    }

    fn confirm(&mut self, member: MemberId) {
        for (_, waiter) in self.membership.extract_if(.., |(id, _)| *id == member) {
            let _ = waiter.send(Ok(()));
        }
    }
}
