//! The tail of the raft log in memory: the `Storage` of raft-rs, like etcd's `MemoryStorage`.

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

use super::types::Position;

/// The capacity in entries below which shrinking the log is not worth a copy.
const MIN_CAPACITY: usize = 256;

/// Entries after `base`. Everything up to `base` is in the state.
#[derive(Debug, Default)]
pub(super) struct MemoryLog {
    pub(super) base: Position,
    pub(super) entries: VecDeque<Entry>,
    pub(super) hard_state: HardState,
    pub(super) configuration: ConfState,
    /// Bytes of the entries' data.
    pub(super) size: usize,
    /// A checkpoint on disk, to be sent to members that need what is no longer here.
    pub(super) checkpoint: Option<(Position, ConfState)>,
    /// Whether a member needs a snapshot, and the checkpoint is missing or too old.
    pub(super) checkpoint_wanted: Cell<bool>,
}

impl MemoryLog {
    /// Adds entries, replacing those at the same places and after.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base.index && first.index <= self.last() + 1, "a gap in the log");
        let keep = (first.index - self.base.index - 1) as usize;
        for replaced in self.entries.drain(keep..) {
            self.size -= replaced.data.len();
        }
        for entry in entries {
            self.size += entry.data.len();
            self.entries.push_back(entry.clone());
        }
    }

    /// Moves the commit index. Returns whether it has passed a change of members.
    pub(super) fn commit(&mut self, index: u64) -> bool {
        let before = std::mem::replace(&mut self.hard_state.commit, index);
        let mut newer = self.entries.iter().rev().take_while(|entry| entry.index > before);
        newer.any(|entry| entry.index <= index && entry.entry_type != EntryType::EntryNormal)
    }

    /// Drops entries up to and including the index.
    pub(super) fn truncate(&mut self, upto: u64) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= upto) {
            self.size -= entry.data.len();
            self.base = Position { index: entry.index, term: entry.term };
        }

        // Entries move around the ring, so capacity that a replay or a lagging member left would all become resident.
        let needed = self.entries.len().max(MIN_CAPACITY);
        if self.entries.capacity() > 4 * needed {
            self.entries.shrink_to(2 * needed);
        }
    }

    /// Drops all entries.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.size = 0;
    }

    /// Restarts the log after an installed snapshot.
    pub(super) fn restart(&mut self, base: Position, configuration: ConfState) {
        self.clear();
        self.base = base;
        self.configuration = configuration;
        self.checkpoint = None;
    }

    fn last(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    fn offset(&self, index: u64) -> Option<usize> {
        index.checked_sub(self.base.index + 1).map(|offset| offset as usize)
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.configuration.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let Some(start) = self.offset(low) else { return Err(Error::Store(StorageError::Compacted)) };
        assert!(high <= self.last() + 1, "entries up to {high} asked for, the last is {}", self.last());
        let limit = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0;
        let within = |entry: &&Entry| {
            let first = size == 0;
            size += entry.data.len() as u64 + 24;
            first || size <= limit
        };
        Ok(self.entries.range(start..start + (high - low) as usize).take_while(within).cloned().collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.base.index {
            return Ok(self.base.term);
        }
        let offset = self.offset(index).ok_or(Error::Store(StorageError::Compacted))?;
        self.entries.get(offset).map(|entry| entry.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.base.index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        // A member rejects a snapshot whose configuration lacks it.
        let knows = |configuration: &ConfState| {
            [&configuration.voters, &configuration.learners, &configuration.voters_outgoing]
                .iter()
                .any(|members| members.contains(&to))
        };
        let usable = self.checkpoint.as_ref().filter(|(position, configuration)| {
            position.index >= self.base.index.max(request_index) && knows(configuration)
        });
        let Some((position, configuration)) = usable else {
            self.checkpoint_wanted.set(true);
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = position.index;
        metadata.term = position.term;
        metadata.set_conf_state(configuration.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capacity_of_a_long_log_is_released_with_its_entries() {
        let mut log = MemoryLog::default();
        log.append(&Vec::from_iter((1..=20_000).map(|index| Entry { index, ..Default::default() })));

        log.truncate(19_990);
        assert_eq!(log.entries.len(), 10);
        assert!(log.entries.capacity() <= 4 * MIN_CAPACITY);
    }
}
