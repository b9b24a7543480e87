//! The events that have given a volume's data a new place, and the order of its copies that follows from them.
//!
//! A history is kept in the PersistentVolume, and so in archives and their indexes, and in the record on the disk that
//! has the data. It may be incomplete: an earlier release records no event, and old events are dropped. What a history
//! does not show never counts against a copy.

mod rank;
#[cfg(test)]
mod tests;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub(crate) use self::rank::{Provenance, Ranked};

/// A node reports the histories of all its volumes in one annotation.
const MAX_EVENTS: usize = 8;
/// A history is copied into every archive's index, and all indexes of a control plane share one ConfigMap.
const MAX_REPORTED_BYTES: usize = 4 << 10;

/// The events in the order of their generations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct History(Vec<Event>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Event {
    /// A logical clock: one more than that of any event known before. A new volume has generation 0.
    generation: u32,
    kind: Kind,
    /// The node that has the data afterwards.
    node: String,
    /// `None` if the data is from elsewhere, or its past is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    predecessor: Option<Predecessor>,
    /// The other nodes that had the data before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Move,
    Recovery,
    Restore,
    Adoption,
    Import,
    /// Of a later release.
    #[serde(other)]
    Unknown,
}

/// The data with which an event continues.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Predecessor {
    pub generation: u32,
    /// The time of the archive that had the data. That generation's later writes are given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Timestamp>,
}

impl History {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn generation(&self) -> u32 {
        self.0.last().map_or(0, |event| event.generation)
    }

    /// The node to which the last event gave the data.
    pub(crate) fn node(&self) -> Option<&str> {
        Some(&self.0.last()?.node)
    }

    /// Whether the last event has filled the volume from a backup, on the node that had it before.
    pub(crate) fn is_recovered_in_place(&self) -> bool {
        self.0.last().is_some_and(|event| event.kind == Kind::Recovery && event.left.is_empty())
    }

    /// The history after a move of all the data.
    pub(crate) fn moved(self, source: &str, target: &str) -> Self {
        let predecessor = Predecessor { generation: self.generation(), backup: None };
        self.then(Kind::Move, target, Some(predecessor), &[source])
    }

    /// The history after `node` has taken over from the nodes in `left`.
    pub fn then(mut self, kind: Kind, node: &str, predecessor: Option<Predecessor>, left: &[&str]) -> Self {
        let latest = self.generation().max(predecessor.map_or(0, |predecessor| predecessor.generation));
        let left = left.iter().filter(|other| **other != node).map(|other| (*other).to_owned()).collect();

        self.0.push(Event {
            generation: latest.saturating_add(1),
            kind,
            node: node.to_owned(),
            predecessor,
            left,
        });
        self.truncated()
    }

    /// Adds the events of `other` that are later than all of this history, as after a restore has rolled it back.
    pub(crate) fn caught_up_with(mut self, other: &Self) -> Self {
        for event in &other.0 {
            if event.generation > self.generation() {
                self.0.push(event.clone());
            }
        }
        self.truncated()
    }

    /// As [`Self::caught_up_with`], for a node's word. A history that is too large to be true is ignored.
    pub(crate) fn caught_up_with_report(self, reported: &Self) -> Self {
        let is_plausible = reported.0.len() <= MAX_EVENTS
            && serde_json::to_vec(reported).is_ok_and(|json| json.len() <= MAX_REPORTED_BYTES);
        if is_plausible { self.caught_up_with(reported) } else { self }
    }

    /// Moves give up no data, so they are forgotten first.
    fn truncated(mut self) -> Self {
        while self.0.len() > MAX_EVENTS {
            let older = &self.0[..self.0.len() - 1];
            self.0.remove(older.iter().position(|event| event.kind == Kind::Move).unwrap_or(0));
        }
        self
    }
}
