//! Which histories are running, and what follows from that for this member. Pure.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Lineage, Replaced};
use crate::cluster::record::ClusterRecord;
use crate::machine::Machine;
use crate::node::supervisor::fence::Successor;

/// A store member and its history, as stored in the keys that members exchange.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sighting {
    pub machine: Machine,
    pub history: u64,
    pub lineage: Lineage,
}

/// The store members that one member has found.
#[derive(Clone, Debug)]
pub struct Survey {
    pub own: Sighting,
    /// The revision of the own store, if that responds.
    pub revision: Option<i64>,
    /// The other members that run.
    pub others: Vec<Sighting>,
}

/// A history, and those of its members that run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Side {
    pub history: u64,
    pub members: Vec<Machine>,
    pub restored: Option<Timestamp>,
    pub fresh_start: Option<Timestamp>,
}

impl Sighting {
    /// Takes the lineage from the same member's notice, unless that is outdated. A response under a retired CA proves
    /// no restore, but a notice was written with credentials that this store trusts.
    pub(super) fn confirm(&mut self, notice: Self) {
        if notice.history == self.history {
            self.lineage = notice.lineage;
        }
    }
}

impl Survey {
    /// The running members of other histories.
    pub fn rivals(&self) -> impl Iterator<Item = &Sighting> {
        self.others.iter().filter(|other| other.history != self.own.history)
    }

    /// The history that is proved to have replaced this member's, unless the user has overruled it.
    pub fn successor(&self, cluster: &ClusterRecord, overruled: &[u64]) -> Option<Successor> {
        // A removed member speaks for nobody. If the member still has this history, a clone of its disk was restored.
        let has_left =
            |name: &str| cluster.store_members().any(|member| member.name == name) && !self.has_fellow(name);

        self.rivals().filter(|rival| !overruled.contains(&rival.history)).find_map(|rival| {
            let mut replaced = rival.lineage.replaced.iter();
            let proof =
                replaced.find(|entry| entry.history == self.own.history && has_left(&entry.member))?;
            Some(Successor { history: rival.history, restored_on: proof.member.clone() })
        })
    }

    /// The histories that claim a restore on a member that still has this one, as a clone of its disk does.
    pub(crate) fn refuted(&self) -> impl Iterator<Item = u64> {
        let is_false = |claim: &Replaced| claim.history == self.own.history && self.has_fellow(&claim.member);
        self.rivals()
            .filter(move |rival| rival.lineage.replaced.iter().any(is_false))
            .map(|rival| rival.history)
    }

    /// Whether this member's history may be a rehearsal, and that of `rival` the real cluster.
    pub fn yields_to(&self, rival: &Sighting) -> bool {
        self.own.lineage.fresh_start > rival.lineage.fresh_start
    }

    /// Whether all members of `cluster` run with this history.
    pub fn is_complete(&self, cluster: &ClusterRecord) -> bool {
        self.revision.is_some() && cluster.store_members().all(|member| self.has_fellow(&member.name))
    }

    /// This member's history, and all others that run.
    pub fn sides(&self) -> Vec<Side> {
        let mut sides = Vec::new();
        for sighting in std::iter::once(&self.own).chain(&self.others) {
            Side::add(&mut sides, sighting);
        }
        sides
    }

    fn has_fellow(&self, name: &str) -> bool {
        let mut all = std::iter::once(&self.own).chain(&self.others);
        all.any(|member| member.history == self.own.history && member.machine.name == name)
    }
}

impl Side {
    /// Adds a member to the side of its history.
    pub fn add(sides: &mut Vec<Self>, Sighting { machine, history, lineage }: &Sighting) {
        match sides.iter_mut().find(|side| side.history == *history) {
            Some(side) if side.members.iter().any(|member| member.address == machine.address) => {}
            Some(side) => side.members.push(machine.clone()),
            None => sides.push(Self {
                history: *history,
                members: vec![machine.clone()],
                restored: lineage.restored,
                fresh_start: lineage.fresh_start,
            }),
        }
    }
}
