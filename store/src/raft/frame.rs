//! What one round of raft leaves in the write-ahead log, and how a member comes back from it.

use bytes::{Buf, BufMut, Bytes};
use raft::eraftpb::{Entry, EntryType, HardState};
use thiserror::Error;

use super::memory::MemoryLog;
use super::types::{Configuration, Position};
use crate::disk::REPLACE_MEMBER;
use crate::planted::{Mistake, planted};

/// Term, vote, commit index; position of a state taken over from another member, or zeros.
const HEADER: usize = 5 * 8;
/// Index, term, kind, length.
const ENTRY: usize = 8 + 8 + 1 + 4;

/// What must be on disk before a member keeps its word.
pub(crate) struct Frame {
    pub(super) hard_state: HardState,
    /// The state taken over, if any.
    pub(super) taken_over: Position,
    pub(super) entries: Vec<Entry>,
}

impl Frame {
    /// The last entry in it, or zero.
    pub(crate) fn index(&self) -> u64 {
        self.entries.last().map_or(0, |last| last.index)
    }

    /// Writes it to the end of the buffer.
    pub(crate) fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.reserve(HEADER + self.entries.iter().map(|entry| ENTRY + entry.data.len()).sum::<usize>());
        let state = &self.hard_state;
        for number in [state.term, state.vote, state.commit, self.taken_over.index, self.taken_over.term] {
            buffer.put_u64_le(number);
        }
        for entry in &self.entries {
            buffer.put_u64_le(entry.index);
            buffer.put_u64_le(entry.term);
            buffer.put_u8(entry.entry_type as u8);
            buffer.put_u32_le(entry.data.len() as u32);
            buffer.put_slice(&entry.data);
        }
    }
}

/// Why a member cannot come back from its log.
#[derive(Debug, Error)]
pub(crate) enum RecoveryError {
    /// The frame passed its checksum, yet makes no sense.
    #[error("the log has an entry that this version cannot read")]
    Unreadable,
    /// Entries between the checkpoint and the log are gone.
    #[error(
        "the log begins at entry {first}, but the newest readable checkpoint ends at {checkpoint}. {REPLACE_MEMBER}"
    )]
    Gap { first: u64, checkpoint: u64 },
    /// The log knows of more than it holds.
    #[error("the log ends at entry {last}, though entries up to {commit} were committed. {REPLACE_MEMBER}")]
    Lost { last: u64, commit: u64 },
}

/// Gathers the frames of a log.
#[derive(Debug)]
pub(crate) struct Recovery {
    log: MemoryLog,
    /// Entries up to here are in the checkpoint.
    checkpoint: Position,
    taken_over: Position,
    /// Term of the log's own entry at the checkpoint's index.
    term_at_checkpoint: Option<u64>,
}

/// A member's log as it was, ready for a node to go on with.
#[derive(Debug)]
pub(crate) struct Recovered(pub(super) MemoryLog);

impl Recovered {
    /// The batches of commands after the checkpoint, also those not known to be committed.
    pub(crate) fn into_commands(self) -> impl Iterator<Item = (Position, Bytes)> {
        let normal = self.0.entries.into_iter().filter(|entry| entry.entry_type == EntryType::EntryNormal);
        normal.map(|entry| (Position { index: entry.index, term: entry.term }, entry.data))
    }
}

impl Recovery {
    /// Begins with the position and members of the checkpoint that the state was loaded from.
    pub(crate) fn new(checkpoint: Position, configuration: &Configuration) -> Self {
        let log = MemoryLog { base: checkpoint, configuration: configuration.into(), ..Default::default() };
        Self { log, checkpoint, taken_over: Position::default(), term_at_checkpoint: None }
    }

    /// Takes the next frame of the log.
    pub(crate) fn frame(&mut self, frame: Vec<u8>) -> Result<(), RecoveryError> {
        let mut frame = Bytes::from(frame);
        if frame.len() < HEADER {
            return Err(RecoveryError::Unreadable);
        }
        let hard_state = &mut self.log.hard_state;
        hard_state.term = frame.get_u64_le();
        hard_state.vote = frame.get_u64_le();
        if planted(Mistake::VoteForgotten) {
            hard_state.vote = 0;
        }
        hard_state.commit = frame.get_u64_le();
        let taken_over = Position { index: frame.get_u64_le(), term: frame.get_u64_le() };
        if taken_over.index > 0 {
            // The log begins anew after it; older entries are void.
            self.taken_over = taken_over;
            self.log.clear();
            self.term_at_checkpoint = None;
        }
        while !frame.is_empty() {
            let entry = decode(&mut frame)?;
            self.entry(entry)?;
        }
        Ok(())
    }

    fn entry(&mut self, entry: Entry) -> Result<(), RecoveryError> {
        if entry.index <= self.checkpoint.index {
            self.log.clear();
            self.term_at_checkpoint = (entry.index == self.checkpoint.index).then_some(entry.term);
            return Ok(());
        }
        let expected = self.log.entries.back().map_or(self.checkpoint.index, |last| last.index) + 1;
        if entry.index > expected {
            return Err(RecoveryError::Gap { first: entry.index, checkpoint: expected - 1 });
        }
        self.log.append(&[entry]);
        Ok(())
    }

    /// The log, once all frames are in.
    pub(crate) fn finish(mut self) -> Result<Recovered, RecoveryError> {
        if self.taken_over.index > self.checkpoint.index {
            return Err(RecoveryError::Gap {
                first: self.taken_over.index + 1,
                checkpoint: self.checkpoint.index,
            });
        }
        if self.term_at_checkpoint.is_some_and(|term| term != self.checkpoint.term) {
            // The checkpoint came from another member, and what we had was never committed.
            self.log.restart(self.checkpoint, self.log.configuration.clone());
        }
        let last = self.checkpoint.index + self.log.entries.len() as u64;
        let hard_state = &mut self.log.hard_state;
        if hard_state.term < self.checkpoint.term {
            hard_state.term = self.checkpoint.term;
            hard_state.vote = 0;
        }
        hard_state.commit = hard_state.commit.max(self.checkpoint.index);
        if hard_state.commit > last {
            return Err(RecoveryError::Lost { last, commit: hard_state.commit });
        }
        Ok(Recovered(self.log))
    }
}

fn decode(frame: &mut Bytes) -> Result<Entry, RecoveryError> {
    if frame.len() < ENTRY {
        return Err(RecoveryError::Unreadable);
    }
    let mut entry = Entry { index: frame.get_u64_le(), term: frame.get_u64_le(), ..Default::default() };
    entry.entry_type = match frame.get_u8() {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        2 => EntryType::EntryConfChangeV2,
        _ => return Err(RecoveryError::Unreadable),
    };
    let length = frame.get_u32_le() as usize;
    if frame.len() < length {
        return Err(RecoveryError::Unreadable);
    }
    entry.data = frame.split_to(length);
    Ok(entry)
}
