//! Who leads next.

use super::Node;
use crate::raft::types::MemberId;

impl Node {
    /// Asks the leader to hand over.
    pub(crate) fn transfer_leadership(&mut self, to: MemberId) {
        self.raw.transfer_leader(to);
    }

    /// Lets another member lead instead of this one.
    pub(crate) fn hand_over(&mut self) {
        if self.raw.raft.lead_transferee.is_none()
            && let Some(heir) = self.heir()
        {
            self.transfer_leadership(heir);
        }
    }

    /// Neither leads nor stands for election any longer. raft-rs would let a member do so after its removal.
    pub(crate) fn step_down(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
    }

    /// raft-rs tells the heir once, who ignores it while a change of members waits to be applied. Nothing would be
    /// written for an election timeout then.
    pub(super) fn remind_heir(&mut self) {
        let raft = &mut self.raw.raft;
        if let Some(heir) = raft.lead_transferee
            && raft.prs().get(heir).is_some_and(|progress| progress.matched == raft.raft_log.last_index())
        {
            raft.send_timeout_now(heir);
        }
    }

    /// Whether nobody could lead without the member.
    pub(crate) fn is_last_voter(&self, member: MemberId) -> bool {
        let members = self.raw.raft.prs();
        members.is_singleton() && members.conf().voters().contains(member)
    }

    /// The member that could lead soonest.
    pub(crate) fn heir(&self) -> Option<MemberId> {
        let raft = &self.raw.raft;
        let voters = &self.raw.store().configuration.voters;
        let others =
            raft.prs().iter().filter(|(id, _)| **id != raft.id && self.is_alive(**id) && voters.contains(id));
        others.max_by_key(|(_, progress)| progress.matched).map(|(id, _)| *id)
    }
}
