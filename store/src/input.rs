//! What goes into a member's loop, and how it reaches the others.

use bytes::Bytes;
use proto::etcd::Member;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::raft::{Configuration, Envelope, MemberChange, MemberId, Position};
use crate::state::{Outcome, State};

/// Why a request was not answered. It may have had its effect nevertheless.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The leader that had it is gone.
    #[error("request timed out, possibly due to previous leader failure")]
    LeaderLost,
    /// Nobody answered in time.
    #[error("request timed out")]
    TimedOut,
    /// A learner may vote only once it has what the others have.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerBehind,
    /// Nobody would be left to vote.
    #[error("re-configuration failed due to not enough started members")]
    LastVoter,
    /// The member cannot keep promises at the moment. This request had no effect.
    #[error("the disk of this member refuses writes")]
    DiskFails,
    /// The member is going down.
    #[error("server stopped")]
    Stopped,
}

/// Where the answer to a command goes.
pub(crate) type Waiter = oneshot::Sender<Result<Outcome, Refused>>;

/// Tells somebody that what was asked for is so.
pub(crate) type Confirmation = oneshot::Sender<Result<(), Refused>>;

/// What reaches the loop from outside.
pub(crate) enum Input {
    /// A command for the log, encoded.
    Propose {
        command: Bytes,
        reply: Waiter,
    },
    /// A read: answered once this member's state holds all that was acknowledged before.
    Read {
        reply: Confirmation,
    },
    /// Change of members; the record describes the one concerned.
    Members {
        change: MemberChange,
        member: Member,
        reply: Confirmation,
    },
    /// From another member. Its place is free once it has been taken in.
    Message {
        message: Bytes,
        place: OwnedSemaphorePermit,
    },
    /// The same, announcing a state that has arrived and is on disk as a checkpoint.
    Offer {
        message: Bytes,
        state: Box<State>,
    },
    Unreachable(MemberId),
    /// Asks who has been heard of lately, this member included.
    WhoIsAlive(oneshot::Sender<Vec<MemberId>>),
    /// Another member has applied the log up to this index, and does not count this one among the members.
    UnknownAt {
        by: MemberId,
        index: u64,
    },
    CheckpointSent {
        member: MemberId,
        arrived: bool,
    },
    /// The checkpoint that was to be sent is damaged or gone.
    CheckpointUnreadable,
    /// A checkpoint is on disk.
    Checkpointed {
        position: Position,
        configuration: Configuration,
    },
    /// The log is not needed up to this index.
    Release(u64),
    /// What could be done for room on the disk was done.
    RoomMade,
    /// Another member is to lead: this one, or whoever is best prepared.
    TransferLeadership(Option<MemberId>),
    Stop,
}

/// The way to other members. Messages may be lost; raft copes.
pub(crate) trait Network: Send {
    fn send(&self, envelope: Envelope);
    /// The members have changed.
    fn update(&self, members: Vec<Member>);
}
