//! Decides from a survey where a volume's data is.
//!
//! The search starts at the node that the PersistentVolume names, and goes on to another only if the first recorded a
//! move to it, and the other recorded the same move. So no node can take a volume, and none can push one on another.

use jiff::Timestamp;

use super::Survey;
use crate::volumes::history::{Predecessor, Provenance, Ranked};
use crate::volumes::location::record::Departure;
use crate::volumes::location::report::{Contents, Holding};
use crate::volumes::model::Volume;

#[derive(Debug, PartialEq)]
pub enum Verdict<'a> {
    /// The PersistentVolume is right.
    InPlace,
    /// The nodes' records prove that this copy is the current one.
    Proven(Replica<'a>),
    /// The volume's node has a copy, and so has another.
    Contested,
    /// The records lead to a copy that was given up after the restored backup.
    GivenUp,
    /// There are copies, but nothing proves one of them current.
    Elsewhere,
    /// The records lead to this node, which is silent or not in the cluster.
    Departed(&'a str),
    /// No node that reported has a copy.
    Missing,
    /// The volume's node is silent, or the volume is not one that nodes report.
    Unknown,
    Changing,
}

/// A copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Replica<'a> {
    pub node: &'a str,
    /// The move in whose work directory it is; `None` if it is at the volume's path.
    pub staged_by: Option<u32>,
    pub contents: Contents,
}

impl Survey {
    pub fn verdict<'a>(&'a self, volume: &'a Volume) -> Verdict<'a> {
        let name = volume.name();
        let Some(home) = volume.node() else { return Verdict::Unknown };
        if self.changing.contains(name) {
            return Verdict::Changing;
        }

        let history = self.history(volume);
        let counts = |replica: &Replica<'_>| !history.has_given_up(self.provenance(volume, replica.node));
        let has_rival = |node| self.rivals(name, node).iter().any(counts);
        let is_disputed = has_rival(home) && !volume.is_chosen();
        match self.trace(name, home) {
            Ok(replica) if !counts(&replica) => Verdict::GivenUp,
            Ok(Replica { node, staged_by: None, .. }) if node == home && is_disputed => Verdict::Contested,
            Ok(Replica { node, staged_by: None, .. }) if node == home => Verdict::InPlace,
            Ok(replica) if has_rival(replica.node) => Verdict::Elsewhere,
            Ok(replica) => Verdict::Proven(replica),
            Err(_) if is_disputed => Verdict::Elsewhere,
            Err(last) if last == home && self.is_hidden(volume) => Verdict::Unknown,
            Err(last) if self.silence(last).is_some() => Verdict::Departed(last),
            Err(_) if self.candidates(name).iter().any(counts) => Verdict::Elsewhere,
            Err(last) if last != home && self.report(last).is_none() => Verdict::Departed(last),
            Err(_) => Verdict::Missing,
        }
    }

    /// Whether the volume's node may have data that it has not reported.
    pub(crate) fn is_hidden(&self, volume: &Volume) -> bool {
        let report = self.reports.get(volume.node().unwrap_or_default());
        report.is_some_and(|report| report.is_err() || volume.path().parent() != Some(&self.directory))
    }

    /// The copies that the user can choose from, one for each node.
    pub fn candidates(&self, name: &str) -> Vec<Replica<'_>> {
        let home = self.volume(name).and_then(Volume::node);

        let mut found = Vec::new();
        for node in self.reports.keys() {
            let Some(holding) = self.holding(node, name) else { continue };
            let record = &holding.record;
            // An earlier release's move leaves no record, and has a whole copy on the PersistentVolume's node.
            let is_whole = |id: u32| match &record.departure {
                Some(departure) => departure.id == id,
                None => home == Some(node) || record.arrivals.values().any(|arrival| *arrival == id),
            };
            found.extend(live(node, holding).or_else(|| staged(node, holding, is_whole)));
        }
        found.sort_by_key(|replica| {
            (replica.contents == Contents::Empty, replica.staged_by.is_some(), home == Some(replica.node))
        });
        found
    }

    /// The [candidates](Self::candidates), the best first.
    pub(crate) fn ranked(&self, volume: &Volume) -> Vec<Ranked<Replica<'_>>> {
        let copies = self.candidates(volume.name()).into_iter();
        let copies = copies.map(|replica| (replica, self.provenance(volume, replica.node)));

        let mut ranked = self.history(volume).rank(Timestamp::MAX, copies);
        ranked.sort_by_key(|entry| (entry.is_given_up, entry.copy.contents == Contents::Empty));
        ranked
    }

    /// What an adoption of the copy on `node` continues, as far as that is known.
    pub(crate) fn predecessor(&self, volume: &Volume, node: &str) -> Option<Predecessor> {
        let record = &self.holding(node, volume.name())?.record;
        // An earlier release's agent leaves a restored copy without a history too.
        let is_known =
            !record.history.is_empty() || self.history(volume).has_given_up(self.provenance(volume, node));
        is_known.then(|| Predecessor { generation: record.history.generation(), backup: None })
    }

    fn provenance<'a>(&self, volume: &Volume, node: &'a str) -> Provenance<'a> {
        // An earlier release may have led the volume back to this node, and has recorded no event.
        let is_settled = volume.node() == Some(node) && (!volume.is_unverified() || volume.is_chosen());
        let holding = self.holding(node, volume.name()).filter(|_| !is_settled);
        Provenance::Disk { node, generation: holding.and_then(|holding| holding.record.generation()) }
    }

    /// The copies with data that pods could use on other nodes than `node`.
    pub(crate) fn rivals(&self, name: &str, node: &str) -> Vec<Replica<'_>> {
        let others = self.reports.keys().filter(|other| *other != node);
        let copies = others.filter_map(|other| live(other, self.holding(other, name)?));
        copies.filter(|replica| replica.contents != Contents::Empty).collect()
    }

    pub fn holding(&self, node: &str, name: &str) -> Option<&Holding> {
        self.report(node)?.volumes.get(name)
    }

    /// Follows the proven moves from `node` to the current copy. The error is the node at which the proof ends.
    fn trace<'a>(&'a self, name: &str, mut node: &'a str) -> Result<Replica<'a>, &'a str> {
        // Each node has one departure, so a longer path is a cycle.
        for _ in 0..=self.reports.len() {
            let holding = self.holding(node, name).ok_or(node)?;
            let has_arrived =
                |id| self.reports.keys().any(|source| self.is_committed(name, source, node, id));
            if let Some(replica) = live(node, holding).or_else(|| staged(node, holding, has_arrived)) {
                return Ok(replica);
            }

            let Departure { target, id } = holding.record.departure.as_ref().ok_or(node)?;
            if !self.is_committed(name, node, target, *id) {
                // While the target has its work directory, no pod has used the copy there.
                let mut work = self.holding(target, name).into_iter().flat_map(|other| &other.work);
                let is_unused = work.any(|(other, _)| other == id);
                return staged(node, holding, |own| is_unused && own == *id).ok_or(target);
            }
            node = target;
        }
        Err(node)
    }

    /// Whether both nodes have recorded this move.
    fn is_committed(&self, name: &str, source: &str, target: &str, id: u32) -> bool {
        let departure = self.holding(source, name).and_then(|holding| holding.record.departure.as_ref());
        departure.is_some_and(|departure| departure.target == target && departure.id == id)
            && self.report(target).is_some_and(|report| report.has_received(source, id))
    }
}

fn live<'a>(node: &'a str, holding: &Holding) -> Option<Replica<'a>> {
    Some(Replica { node, staged_by: None, contents: holding.live? })
}

fn staged<'a>(node: &'a str, holding: &Holding, selects: impl Fn(u32) -> bool) -> Option<Replica<'a>> {
    let (id, contents) = holding.staged().find(|(id, _)| selects(*id))?;
    Some(Replica { node, staged_by: Some(id), contents })
}
