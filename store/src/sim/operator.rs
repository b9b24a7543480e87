//! Somebody who replaces members, and does not give up.

use std::collections::VecDeque;

use proto::etcd::Member;
use tokio::sync::oneshot;

use super::machine::{Machine, Running};
use crate::input::{Input, Refused};
use crate::raft::{MemberChange, MemberId, Role};

/// After this long without an answer it asks again.
const PATIENCE: u64 = 2_000_000;

/// Changes of the members yet to be made, one after the other.
#[derive(Debug, Default)]
pub(super) struct Operator {
    changes: VecDeque<MemberChange>,
    asked: Option<(u64, oneshot::Receiver<Result<(), Refused>>)>,
}

impl Operator {
    pub(super) fn is_idle(&self) -> bool {
        self.changes.is_empty()
    }

    /// Lets one member take the place of another.
    pub(super) fn replace(&mut self, old: MemberId, new: MemberId) {
        use MemberChange::{AddLearner, Promote, Remove};
        self.changes.extend([AddLearner(new), Promote(new), Remove(old)]);
    }

    /// Sees to the next change. Returns the member that is out of the cluster now, if any.
    pub(super) fn act(&mut self, time: u64, machines: &[Machine]) -> Option<MemberId> {
        let change = *self.changes.front()?;
        let leads = |member: &&Running| member.shared.standing.borrow().role == Role::Leader;
        let leader = machines.iter().filter_map(|machine| machine.member.as_ref()).find(leads)?;
        if is_made(change, leader) {
            self.changes.pop_front();
            self.asked = None;
            return if let MemberChange::Remove(id) = change { Some(id) } else { None };
        }
        let waits = self.asked.as_mut().is_some_and(|(asked, answer)| {
            time < *asked + PATIENCE && answer.try_recv() == Err(oneshot::error::TryRecvError::Empty)
        });
        if !waits {
            let (reply, answer) = oneshot::channel();
            let is_learner = matches!(change, MemberChange::AddLearner(_));
            let member = Member { id: subject(change), is_learner, ..Default::default() };
            let _ = leader.shared.give(Input::Members { change, member, reply });
            self.asked = Some((time, answer));
        }
        None
    }
}

fn subject(change: MemberChange) -> MemberId {
    match change {
        MemberChange::Add(id)
        | MemberChange::AddLearner(id)
        | MemberChange::Promote(id)
        | MemberChange::Remove(id) => id,
    }
}

fn is_made(change: MemberChange, leader: &Running) -> bool {
    let state = leader.shared.state.read();
    if state.configuration.in_transit().is_some() {
        return false;
    }
    let (votes, learns) = (
        state.configuration.voters.contains(&subject(change)),
        state.configuration.learners.contains(&subject(change)),
    );
    match change {
        MemberChange::AddLearner(_) => votes || learns,
        MemberChange::Add(_) | MemberChange::Promote(_) => votes,
        MemberChange::Remove(_) => !votes && !learns,
    }
}
