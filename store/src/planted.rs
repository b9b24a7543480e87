//! Bugs that tests plant in the store, to show that the simulation finds them (mutation testing). Other builds have
//! none.

/// A bug that a test can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// Entries of the log are acknowledged before they are on disk.
    EntriesNotSynced,
    /// A vote is given before it is on disk.
    VoteNotSynced,
    /// A failed sync is taken for a good one.
    SyncBelieved,
    /// A new segment's directory entry is not synced.
    NameNotSynced,
    /// Whatever cannot be read at the end of the log is taken for a torn write.
    DamageCutOff,
    /// After a restart, a write of whole sectors erases the frames that share its first one.
    TailForgotten,
    /// A member forgets whom it voted for when it restarts.
    VoteForgotten,
    /// Followers carry out the commands of an entry in another order.
    AppliedOutOfOrder,
    /// A leader serves reads without a ReadIndex round.
    StaleRead,
    /// A command is proposed again although it may be in the log.
    ProposedTwice,
    /// A watch goes on after a compaction it did not keep up with.
    WatchSkipsCompacted,
    /// A watch begins after the revision it was to begin with.
    WatchStartsLate,
    /// Progress is reported before the events it covers.
    ProgressAhead,
    /// Watchers are not notified when a snapshot is installed.
    TakeoverUnannounced,
    /// A former leader goes on ending leases by its own clock.
    LeaseExpiredByFollower,
    /// A new leader takes leases for older than it knows.
    LeaseClockNotRestarted,
    /// Checkpoints lack the leases.
    CheckpointWithoutLeases,
}

/// Whether a test has planted this bug.
#[cfg(not(test))]
#[inline(always)]
pub(crate) const fn planted(_: Bug) -> bool {
    false
}

#[cfg(test)]
pub(crate) use switch::{plant, planted};

#[cfg(test)]
mod switch {
    use std::cell::Cell;

    use super::Bug;

    thread_local!(static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) });

    /// From now on, members on this thread make the bug.
    pub(crate) fn plant(bug: Option<Bug>) {
        PLANTED.set(bug);
    }

    pub(crate) fn planted(bug: Bug) -> bool {
        PLANTED.get() == Some(bug)
    }
}
