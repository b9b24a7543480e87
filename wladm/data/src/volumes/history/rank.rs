//! Orders the copies of one volume, on disks and in archives. Everything that chooses or reports a copy uses this.

use std::cmp::Reverse;

use jiff::{SignedDuration, Timestamp};

use super::{History, Kind};

/// By how much the clocks of two control planes may differ.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// What is known of a copy. A generation is `None` if an earlier release may have left it unrecorded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Provenance<'a> {
    Disk { node: &'a str, generation: Option<u32> },
    Archive { created: Timestamp, is_consistent: bool, generation: Option<u32> },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranked<T> {
    pub copy: T,
    /// Whether the user has chosen to go on with other data.
    pub is_given_up: bool,
}

impl History {
    /// Sorts the copies, the one to use first: disks, then consistent archives, then the other archives, and in the same
    /// order those that are given up. Equal copies keep their order.
    pub(crate) fn rank<'a, T>(
        &self,
        now: Timestamp,
        copies: impl IntoIterator<Item = (T, Provenance<'a>)>,
    ) -> Vec<Ranked<T>> {
        let mut ranked = Vec::from_iter(copies.into_iter().map(|(copy, provenance)| {
            (Ranked { copy, is_given_up: self.has_given_up(provenance) }, provenance)
        }));

        ranked.sort_by_key(|(Ranked { is_given_up, .. }, provenance)| {
            let place = match *provenance {
                // An unknown generation may be the latest.
                Provenance::Disk { generation, .. } => Place::Disk(Reverse(generation.unwrap_or(u32::MAX))),
                Provenance::Archive { created, is_consistent, .. } => Place::Archive {
                    is_doubtful: !is_consistent,
                    is_misdated: now.duration_until(created) > MAX_CLOCK_SKEW,
                    created: Reverse(created),
                },
            };
            (*is_given_up, place)
        });
        ranked.into_iter().map(|(ranked, _)| ranked).collect()
    }

    pub(crate) fn has_given_up(&self, provenance: Provenance<'_>) -> bool {
        match provenance {
            Provenance::Disk { node, generation: Some(generation) } => self.has_left(node, generation),
            Provenance::Archive { created, generation: Some(generation), .. } => {
                self.has_bypassed(generation, created)
            }
            Provenance::Disk { generation: None, .. } | Provenance::Archive { generation: None, .. } => false,
        }
    }

    /// Whether the last thing that happened to `node` was that other data took the place of its copy.
    fn has_left(&self, node: &str, generation: u32) -> bool {
        let mut events = self.0.iter().rev();
        let last = events.find(|event| event.node == node || event.left.iter().any(|other| other == node));

        last.is_some_and(|event| {
            event.node != node
                && event.generation > generation
                && !matches!(event.kind, Kind::Move | Kind::Unknown)
        })
    }

    /// Whether the present data descends from neither this archive's copy nor a later state of it.
    fn has_bypassed(&self, generation: u32, created: Timestamp) -> bool {
        let mut ancestor = self.generation();
        for event in self.0.iter().rev() {
            if generation >= ancestor {
                break;
            }
            if event.generation != ancestor {
                continue;
            }

            let Some(predecessor) = event.predecessor else {
                // Data from elsewhere descends from no earlier copy. An adopted copy's past is only unknown.
                return matches!(event.kind, Kind::Recovery | Kind::Restore | Kind::Import);
            };
            // An archive's name has its time in milliseconds.
            let is_later =
                predecessor.backup.is_some_and(|backup| created.as_millisecond() > backup.as_millisecond());
            if generation > predecessor.generation || generation == predecessor.generation && is_later {
                return true;
            }
            ancestor = predecessor.generation;
        }
        false
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Disk(Reverse<u32>),
    Archive { is_doubtful: bool, is_misdated: bool, created: Reverse<Timestamp> },
}
