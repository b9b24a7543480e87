//! Drops repeated probes. raft-rs sends a lagging member its missing entries again for each heartbeat response, and every
//! linearizable read causes one. When a partition heals, hundreds arrive at once, and each costs up to a megabyte.

use std::collections::BTreeSet;

use raft::eraftpb::{Message, MessageType};

use super::types::MemberId;

/// The recipient and preceding index of each append that a heartbeat response has caused since the last tick.
#[derive(Default)]
pub(super) struct DuplicateFilter(BTreeSet<(MemberId, u64)>);

impl DuplicateFilter {
    /// Lets every probe be sent once more, since it may have been lost.
    pub(super) fn tick(&mut self) {
        self.0.clear();
    }

    /// Removes the duplicates among the messages from position `first` on.
    pub(super) fn apply(&mut self, messages: &mut Vec<Message>, first: usize) {
        let is_duplicate = |message: &mut Message| {
            message.msg_type == MessageType::MsgAppend
                && !message.entries.is_empty()
                && !self.0.insert((message.to, message.index))
        };
        messages.extract_if(first.., is_duplicate).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use protobuf::Message as _;

    use super::*;
    use crate::raft::{Configuration, Node, Position, Recovery, Settings};

    #[test]
    fn a_burst_of_heartbeat_responses_causes_one_probe_per_tick() {
        const ENTRY_BYTES: usize = 10_000;
        let members = Configuration { voters: vec![1], learners: vec![2], ..Configuration::default() };
        let log = Recovery::new(Position::default(), &members).finish().unwrap();
        let (keep, keep_for_others) = (1 << 20, 1 << 20);
        let settings = Settings {
            id: 1,
            election_ticks: 10,
            heartbeat_ticks: 1,
            keep,
            keep_for_others,
            lease_reads: false,
        };
        let mut leader = Node::new(settings, log, 0).unwrap();
        let probes = |leader: &mut Node| {
            let mut sent = Vec::new();
            while let Some(mut batch) = leader.next() {
                sent.append(&mut batch.send);
                sent.extend(leader.persisted(batch).send);
            }
            sent.iter().filter(|envelope| envelope.message.len() > ENTRY_BYTES).count()
        };
        leader.propose(vec![0; ENTRY_BYTES].into()).unwrap();
        assert_eq!(probes(&mut leader), 0);

        let (msg_type, term) = (MessageType::MsgHeartbeatResponse, leader.raft_status().term);
        let response =
            Message { msg_type, term, from: 2, to: 1, ..Message::default() }.write_to_bytes().unwrap();
        for _ in 0..2 {
            (0..100).for_each(|_| leader.receive(&response));
            assert_eq!(probes(&mut leader), 1);
            leader.tick();
        }
    }
}
