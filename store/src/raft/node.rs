//! The raft node, around raft-rs' `RawNode`: inputs go in, and [`Node::next`] returns the `Ready` that follows. It
//! covers ReadIndex, joint consensus and leadership transfer, and uses no clock, disk or network.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType, Message,
    MessageType, Snapshot,
};
use raft::{Config, Progress, ProgressState, RawNode, ReadOnlyOption, Ready, SnapshotStatus, StateRole};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use thiserror::Error;

use super::duplicates::DuplicateFilter;
use super::frame::{Frame, Recovered};
use super::logging;
use super::memory::MemoryLog;
use super::types::{
    Change, Configuration, ConfigurationChange, Envelope, MemberChange, MemberId, Payload, Position, Role,
};
use super::wire;
use crate::planted::{Bug, planted};

/// Bytes of entries in one message, about.
const MESSAGE_SIZE: u64 = 1 << 20;
/// Append messages that may be in flight to one member.
const MESSAGES_IN_FLIGHT: usize = 128;
/// Bytes of entries handed out to be applied at a time.
const APPLY_SIZE: u64 = 16 << 20;

/// Bytes of applied entries that a single member keeps at most: nobody is behind.
const KEEP_ALONE: usize = 1 << 20;
/// Entries that a learner may lack and still be promoted: some are always on their way.
const MAX_LEARNER_LAG: u64 = 1_000;

/// The configuration of a raft node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) id: MemberId,
    /// Ticks without a leader until an election; up to twice that, at random.
    pub(crate) election_ticks: usize,
    /// Ticks between a leader's heartbeats.
    pub(crate) heartbeat_ticks: usize,
    /// Applied entries kept in memory for members that are a little behind, in bytes; see also [`KEEP_ALONE`].
    pub(crate) keep: usize,
    /// Bytes of applied entries kept while an active member still needs them; beyond that it gets a snapshot.
    pub(crate) keep_for_others: usize,
    /// Whether reads rely on the leader's lease instead of a ReadIndex round.
    pub(crate) lease_reads: bool,
}

/// The proposal was dropped, and may be made again.
#[derive(Debug, Error)]
#[error("there is no leader to propose to, or it is not ready")]
pub(crate) struct NoLeader;

/// A fatal error of raft-rs.
#[derive(Debug, Error)]
#[error("raft failed")]
pub(crate) struct NodeError(#[from] raft::Error);

/// One member's raft state machine.
pub(crate) struct Node {
    raw: RawNode<MemoryLog>,
    settings: Settings,
    random: StdRng,
    /// Ticks since the last message of each member that sent one within an election timeout. raft-rs has
    /// `recent_active`, but clears it for all members whenever it checks the quorum.
    idle_ticks: BTreeMap<MemberId, usize>,
    /// What waits for the next frame, because the last one has committed a change of members.
    held: Option<AfterPersist>,
    duplicates: DuplicateFilter,
}

/// One raft `Ready`. Handle the fields in their order, and then call [`Node::persisted`].
pub(crate) struct ReadyBatch {
    /// Messages that may be sent before anything is persisted.
    pub(crate) send: Vec<Envelope>,
    /// Entries that were committed earlier, to be applied.
    pub(crate) apply: Vec<Payload>,
    /// The position of a snapshot to install.
    pub(crate) snapshot: Option<Position>,
    /// A WAL frame, which must be durable before the rest is handled.
    pub(crate) persist: Option<Frame>,
    /// Reads that are linearizable once the state has reached the index.
    pub(crate) reads: Vec<(Bytes, u64)>,
    ready: Ready,
    held: AfterPersist,
}

/// The messages and entries that had to wait for the frame to be durable.
#[derive(Default)]
pub(crate) struct AfterPersist {
    pub(crate) send: Vec<Envelope>,
    pub(crate) apply: Vec<Payload>,
}

/// A node's role, leader, term and commit index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    pub(crate) role: Role,
    /// Zero if unknown.
    pub(crate) leader: MemberId,
    pub(crate) term: u64,
    pub(crate) committed: u64,
    /// Whether it is the only member and leads, so that its applied state is current without a ReadIndex round.
    pub(crate) alone: bool,
}

impl Node {
    /// `seed` must differ among members: it randomizes the election timeouts.
    pub(crate) fn new(settings: Settings, recovered: Recovered, seed: u64) -> Result<Self, NodeError> {
        let log = recovered.0;
        let read_only_option =
            if settings.lease_reads { ReadOnlyOption::LeaseBased } else { ReadOnlyOption::Safe };
        let config = Config {
            id: settings.id,
            election_tick: settings.election_ticks,
            heartbeat_tick: settings.heartbeat_ticks,
            applied: log.base.index,
            max_size_per_msg: MESSAGE_SIZE,
            max_inflight_msgs: MESSAGES_IN_FLIGHT,
            max_committed_size_per_ready: APPLY_SIZE,
            check_quorum: true,
            pre_vote: true,
            read_only_option,
            ..Default::default()
        };
        config.validate()?;
        let mut raw = RawNode::new(&config, log, &logging::logger())?;
        if raw.raft.prs().conf().voters().contains(settings.id) && raw.raft.prs().is_singleton() {
            // Nobody else could be leader: waiting for the election timeout would only cost time.
            raw.campaign()?;
        }
        Ok(Self {
            raw,
            settings,
            random: StdRng::seed_from_u64(seed),
            idle_ticks: BTreeMap::new(),
            held: None,
            duplicates: DuplicateFilter::default(),
        })
    }

    /// Advances the node's logical clock by one tick.
    pub(crate) fn tick(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.election_elapsed == 0 {
            // Instead of raft-rs' own choice, which no seed determines.
            let shortest = raft.election_timeout();
            raft.set_randomized_election_timeout(self.random.random_range(shortest..2 * shortest));
        }
        self.raw.tick();
        self.duplicates.tick();
        self.tick_liveness();
        self.resend_timeout_now();
    }

    /// Proposes an entry. It may still be lost with its leader, and no leader of another term will accept it.
    pub(crate) fn propose(&mut self, commands: Bytes) -> Result<(), NoLeader> {
        self.propose_entry(Entry { data: commands, term: self.raw.raft.term, ..Default::default() })
    }

    fn propose_entry(&mut self, entry: Entry) -> Result<(), NoLeader> {
        let mut message = Message { from: self.raw.raft.id, ..Default::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        self.raw.raft.step(message).map_err(|_| NoLeader)
    }

    /// Steps the node with a peer's message. An invalid one is logged and dropped.
    pub(crate) fn receive(&mut self, message: &[u8]) {
        match wire::decode(message) {
            // This member may have got the recipient's former address, and must not count its votes.
            Ok(message) if message.to != self.raw.raft.id => {}
            // It is for the leader of that term alone, and raft-rs would panic passing it on.
            Ok(message)
                if message.msg_type == MessageType::MsgPropose
                    && message.term != 0
                    && self.raw.raft.state != StateRole::Leader => {}
            Ok(message) => {
                let (from, kind, queued) = (message.from, message.msg_type, self.raw.raft.msgs.len());
                self.mark_active(from);
                if let Err(error) = self.raw.step(message) {
                    tracing::debug!(%error, "raft rejected a peer's message");
                }
                if kind == MessageType::MsgHeartbeatResponse {
                    self.duplicates.apply(&mut self.raw.raft.msgs, queued);
                }
                self.end_probing(from);
            }
            Err(error) => tracing::warn!(%error, "cannot decode a peer's raft message"),
        }
    }

    /// Moves a member that has responded and lacks nothing from Probe to Replicate. raft-rs would do so only with the
    /// next entry, so that after a snapshot a learner of an idle cluster could never be promoted.
    fn end_probing(&mut self, member: MemberId) {
        let raft = &mut self.raw.raft;
        let last = raft.raft_log.last_index();
        if raft.state == StateRole::Leader
            && let Some(progress) = raft.mut_prs().get_mut(member)
            && progress.state == ProgressState::Probe
            && progress.matched == last
        {
            progress.become_replicate();
        }
    }

    /// Sends a ReadIndex request. The response may be lost, and the driver then retries.
    pub(crate) fn read_index(&mut self, context: Bytes) {
        self.raw.read_index(context.to_vec());
    }

    /// Reports whether a snapshot has arrived at the member.
    pub(crate) fn checkpoint_sent(&mut self, member: MemberId, arrived: bool) {
        self.raw
            .report_snapshot(member, if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
    }

    /// Returns the next `Ready`, if there is one.
    pub(crate) fn next(&mut self) -> Option<ReadyBatch> {
        if !self.raw.has_ready() && self.held.is_none() {
            return None;
        }
        let mut ready = self.raw.ready();
        let mut send = envelopes(ready.take_messages());
        let mut apply = payloads(ready.take_committed_entries());
        let reads =
            ready.take_read_states().into_iter().map(|read| (read.request_ctx.into(), read.index)).collect();
        let snapshot = (!ready.snapshot().is_empty()).then(|| position(ready.snapshot()));
        let log = self.raw.mut_store();
        if let Some(position) = snapshot {
            log.restart(position, ready.snapshot().get_metadata().get_conf_state().clone());
        }
        log.append(ready.entries());
        let mut commits_members = self.held.is_some();
        if let Some(hard_state) = ready.hs() {
            commits_members |= log.commit(hard_state.commit);
            log.hard_state = hard_state.clone();
        }
        let mut held = self.held.take().unwrap_or_default();
        // raft-rs cannot handle a leader's removal in the middle of a `Ready`, however long ago that was committed.
        if commits_members || apply.iter().any(|payload| matches!(payload.change, Change::Configuration(_))) {
            held.send.append(&mut send);
            held.apply.append(&mut apply);
        }
        // The commit index is normally recovered from the leader, and is worth no write. After a membership change it
        // is: the members that know it may be gone as soon as anyone hears of the change.
        let forgets = planted(Bug::VoteNotSynced) && ready.entries().is_empty() && snapshot.is_none();
        let persist = (commits_members || (ready.must_sync() && !forgets)).then(|| Frame {
            hard_state: log.hard_state.clone(),
            installed_snapshot: snapshot.unwrap_or_default(),
            entries: ready.entries().clone(),
        });
        Some(ReadyBatch { send, apply, snapshot, persist, reads, ready, held })
    }

    /// Advances the node after the batch's frame has become durable.
    pub(crate) fn persisted(&mut self, mut batch: ReadyBatch) -> AfterPersist {
        let mut after = batch.held;
        after.send.extend(envelopes(batch.ready.take_persisted_messages()));
        let mut light = self.raw.advance_append(batch.ready);
        after.send.extend(envelopes(light.take_messages()));
        after.apply.extend(payloads(light.take_committed_entries()));
        if light.commit_index().is_some_and(|index| self.raw.mut_store().commit(index)) {
            self.held = Some(std::mem::take(&mut after));
        }
        after
    }

    /// Reports that all entries up to `index` have been applied.
    pub(crate) fn applied(&mut self, index: u64) {
        self.raw.advance_apply_to(index);
    }

    pub(crate) fn raft_status(&self) -> NodeStatus {
        let raft = &self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        NodeStatus {
            role: if leads { Role::Leader } else { Role::Follower },
            leader: raft.leader_id,
            term: raft.term,
            committed: raft.raft_log.committed,
            // A learner, too, may respond to a client before this member has applied that entry. Applied, not just
            // committed: after a restart, acknowledged entries are replayed bit by bit.
            alone: leads && raft.prs().iter().count() == 1 && raft.apply_to_current_term(),
        }
    }

    /// Whether a member has nearly caught up. Always true on a follower, which cannot know.
    pub(crate) fn is_caught_up(&self, member: MemberId) -> bool {
        let raft = &self.raw.raft;
        let follows = |progress: &Progress| {
            progress.state == ProgressState::Replicate
                && progress.matched + MAX_LEARNER_LAG >= raft.raft_log.committed
        };
        raft.state != StateRole::Leader || raft.prs().get(member).is_some_and(follows)
    }

    /// The position of a snapshot that raft has accepted and that is to be installed next.
    pub(crate) fn pending_snapshot(&self) -> Option<Position> {
        self.raw.raft.raft_log.unstable_snapshot().as_ref().map(position)
    }

    /// A checkpoint is on disk and may be sent to members that need one.
    pub(crate) fn set_checkpoint(&mut self, position: Position, configuration: &Configuration) {
        let log = self.raw.mut_store();
        log.checkpoint = Some((position, configuration.into()));
        log.checkpoint_wanted.set(false);
    }

    /// Whether some member needs a newer checkpoint than there is.
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.raw.store().checkpoint_wanted.get()
    }

    /// Bytes of the entries in memory.
    pub(crate) fn log_size(&self) -> usize {
        self.raw.store().size
    }

    /// Drops applied entries from memory, beyond those that the settings keep.
    pub(crate) fn compact_log(&mut self, applied: u64) {
        let Settings { mut keep, keep_for_others, .. } = self.settings;
        if self.raw.raft.prs().iter().count() == 1 {
            keep = keep.min(KEEP_ALONE);
        }
        if self.raw.store().size <= keep {
            return;
        }
        let needed = self
            .raw
            .raft
            .prs()
            .iter()
            // Only a leader knows how far the others are.
            .filter(|_| self.raw.raft.state == StateRole::Leader)
            .filter(|(id, progress)| self.is_alive(**id) || progress.state == ProgressState::Snapshot)
            .map(|(_, progress)| progress.matched.max(progress.pending_snapshot))
            .min();
        let log = self.raw.mut_store();
        let target = if needed.is_some_and(|needed| needed < applied) { keep_for_others } else { keep };
        let mut excess = log.size.saturating_sub(target);
        let mut upto = log.base.index;
        for entry in log.entries.iter().take_while(|entry| entry.index < applied) {
            if excess == 0 {
                break;
            }
            excess = excess.saturating_sub(entry.data.len());
            upto = entry.index;
        }
        log.truncate(upto);
    }

    /// This member, and those it has heard within an election timeout. Only a leader hears from all.
    pub(crate) fn alive(&self) -> impl Iterator<Item = MemberId> {
        self.idle_ticks.keys().copied().chain([self.settings.id])
    }

    pub(crate) fn is_alive(&self, member: MemberId) -> bool {
        self.alive().any(|alive| alive == member)
    }

    /// Reports that a message to the member could not be delivered.
    pub(crate) fn unreachable(&mut self, member: MemberId) {
        if self.raw.raft.state == StateRole::Leader {
            self.idle_ticks.remove(&member);
        }
        self.raw.report_unreachable(member);
    }

    fn mark_active(&mut self, member: MemberId) {
        if member != raft::INVALID_ID {
            self.idle_ticks.insert(member, 0);
        }
    }

    fn tick_liveness(&mut self) {
        self.idle_ticks.values_mut().for_each(|ticks| *ticks += 1);
        self.idle_ticks.retain(|_, ticks| *ticks <= self.settings.election_ticks);
    }

    /// Proposes a membership change. One of voters takes two entries: after the first both the old and the new voters
    /// must have a majority (joint consensus, section 6 of the Raft paper), and the leader adds the second by itself.
    pub(crate) fn propose_members(&mut self, change: MemberChange, context: Vec<u8>) -> Result<(), NoLeader> {
        let present = &self.raw.store().configuration;
        // A leader silently drops a change until it knows how earlier ones ended.
        if !self.raw.raft.apply_to_current_term()
            || self.raw.raft.has_pending_conf()
            || !present.voters_outgoing.is_empty()
        {
            return Err(NoLeader);
        }
        let (kind, id) = match change {
            MemberChange::Add(id) | MemberChange::Promote(id) => (ConfChangeType::AddNode, id),
            MemberChange::AddLearner(id) => (ConfChangeType::AddLearnerNode, id),
            MemberChange::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        let single = ConfChangeSingle { change_type: kind, node_id: id, ..Default::default() };
        let mut change = ConfChangeV2 { context: context.into(), ..Default::default() };
        if present.voters.contains(&id) != (kind == ConfChangeType::AddNode) {
            change.set_transition(ConfChangeTransition::Implicit);
        }
        change.set_changes(vec![single].into());
        let data = change.write_to_bytes().map_err(|_| NoLeader)?;
        self.propose_entry(Entry {
            entry_type: EntryType::EntryConfChangeV2,
            data: data.into(),
            ..Default::default()
        })
    }

    /// Applies a committed membership change.
    pub(crate) fn apply_configuration(
        &mut self,
        change: &ConfigurationChange,
    ) -> Result<Configuration, NodeError> {
        let state = self.raw.apply_conf_change(&change.change)?;
        self.raw.mut_store().configuration = state.clone();
        Ok(state.into())
    }

    /// Asks the leader to transfer leadership to a member.
    pub(crate) fn transfer_leadership(&mut self, to: MemberId) {
        self.raw.transfer_leader(to);
    }

    /// Transfers leadership to the best [`Node::transferee`], unless a transfer is under way.
    pub(crate) fn transfer_leadership_away(&mut self) {
        if self.raw.raft.lead_transferee.is_none()
            && let Some(transferee) = self.transferee()
        {
            self.transfer_leadership(transferee);
        }
    }

    /// Becomes a follower without a leader. raft-rs would let a member lead or campaign after its removal.
    pub(crate) fn step_down(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
    }

    /// Repeats `MsgTimeoutNow`. raft-rs sends it once, and the transferee ignores it while a membership change waits to
    /// be applied, which would block writes for an election timeout.
    fn resend_timeout_now(&mut self) {
        let raft = &mut self.raw.raft;
        if let Some(transferee) = raft.lead_transferee
            && raft
                .prs()
                .get(transferee)
                .is_some_and(|progress| progress.matched == raft.raft_log.last_index())
        {
            raft.send_timeout_now(transferee);
        }
    }

    /// Whether the member is the only voter.
    pub(crate) fn is_last_voter(&self, member: MemberId) -> bool {
        let members = self.raw.raft.prs();
        members.is_singleton() && members.conf().voters().contains(member)
    }

    /// Returns the active voter with the longest log, other than this member.
    pub(crate) fn transferee(&self) -> Option<MemberId> {
        let raft = &self.raw.raft;
        let voters = &self.raw.store().configuration.voters;
        let others =
            raft.prs().iter().filter(|(id, _)| **id != raft.id && self.is_alive(**id) && voters.contains(id));
        others.max_by_key(|(_, progress)| progress.matched).map(|(id, _)| *id)
    }
}

fn position(snapshot: &Snapshot) -> Position {
    Position { index: snapshot.get_metadata().index, term: snapshot.get_metadata().term }
}

fn envelopes(messages: Vec<Message>) -> Vec<Envelope> {
    let seal = |mut message: Message| {
        // raft-rs sends a proposal without a term, and ignores any message of an earlier one.
        if message.msg_type == MessageType::MsgPropose {
            message.term = message.entries.first().map_or(0, |entry| entry.term);
        }
        let checkpoint =
            (message.msg_type == MessageType::MsgSnapshot).then(|| position(message.get_snapshot()).index);
        // A message that was built in memory can be written to memory.
        let bytes = message.write_to_bytes().unwrap_or_default();
        Envelope { to: message.to, message: bytes.into(), checkpoint }
    };
    messages.into_iter().map(seal).collect()
}

fn payloads(entries: Vec<Entry>) -> Vec<Payload> {
    let open = |entry: Entry| {
        let position = Position { index: entry.index, term: entry.term };
        let change = match entry.entry_type {
            EntryType::EntryNormal => Change::Commands(entry.data),
            // Only the second form is ever proposed.
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                let change = ConfChangeV2::parse_from_bytes(&entry.data).unwrap_or_default();
                let context = change.context.clone();
                Change::Configuration(Arc::new(ConfigurationChange { change, context }))
            }
        };
        Payload { position, change }
    };
    entries.into_iter().map(open).collect()
}
