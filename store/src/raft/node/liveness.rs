//! Who has been heard of lately. raft-rs has a mark for that, but wipes it for all each time it checks the quorum.

use raft::StateRole;

use super::Node;
use crate::raft::types::MemberId;

impl Node {
    /// This member, and those it has heard within an election timeout. Only a leader hears from all.
    pub(crate) fn alive(&self) -> impl Iterator<Item = MemberId> {
        self.silence.keys().copied().chain([self.settings.id])
    }

    pub(crate) fn is_alive(&self, member: MemberId) -> bool {
        self.alive().any(|alive| alive == member)
    }

    /// A message could not be delivered.
    pub(crate) fn unreachable(&mut self, member: MemberId) {
        if self.raw.raft.state == StateRole::Leader {
            self.silence.remove(&member);
        }
        self.raw.report_unreachable(member);
    }

    pub(super) fn heard(&mut self, member: MemberId) {
        if member != raft::INVALID_ID {
            self.silence.insert(member, 0);
        }
    }

    pub(super) fn count_silence(&mut self) {
        self.silence.values_mut().for_each(|ticks| *ticks += 1);
        self.silence.retain(|_, ticks| *ticks <= self.settings.election_ticks);
    }
}
