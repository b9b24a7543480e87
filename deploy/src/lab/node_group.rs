//! The workers that the node autoscaler has added to a lab. Only the lab's provider writes their file.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::state::host;
use crate::files;
use crate::format::Format;
use crate::machine::Machine;

/// The group's name, with which those of its machines begin.
pub(crate) const NAME: &str = "auto";
/// Room in the subnet, between the other workers and the load balancers.
pub(crate) const MACHINES: u8 = 79;
const FIRST_ADDRESS: u8 = 121;
const FILE: &str = "node-group.json";
const FORMAT: Format = Format { name: "lab node group", version: 1 };

/// The group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeGroup {
    /// The number of the newest machine. Numbers go round, so that no Node outlives its machine into the next.
    last: u8,
    /// Its machines.
    pub members: Vec<Member>,
}

/// One of its machines.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Member {
    /// Name and address.
    pub machine: Machine,
    /// How far it has come.
    pub stage: Stage,
}

/// The stage of a machine's life.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// It is booting, joining or loading images.
    Creating,
    /// That failed for this reason, and it is stopped.
    Failed(String),
    /// It is a node.
    Running,
    /// It is being stopped and erased.
    Deleting,
}

impl NodeGroup {
    /// The group of the lab in `folder`.
    pub(crate) fn open(folder: &Path) -> Result<Self> {
        let path = folder.join(FILE);
        let text = files::read_optional(&path)?;
        text.map_or_else(
            || Ok(Self::default()),
            |text| FORMAT.decode(text.as_bytes(), &path.to_string_lossy()),
        )
    }

    /// Replaces the file atomically.
    pub(crate) fn save(&self, folder: &Path) -> Result<()> {
        files::write_public(&folder.join(FILE), FORMAT.encode(self)?).map(drop)
    }

    /// Plans another machine.
    pub(crate) fn add(&mut self, subnet: Ipv4Net) -> Result<()> {
        let mut numbers = (0..MACHINES).map(|step| (self.last + step) % MACHINES + 1);
        let free = numbers.find(|number| self.stage(&format!("{NAME}{number}")).is_none());
        self.last = free.context("the lab has no address for another node")?;
        let address = IpAddr::V4(host(subnet, FIRST_ADDRESS + self.last - 1));
        let machine = Machine { name: format!("{NAME}{}", self.last), address, control_plane: false };
        self.members.push(Member { machine, stage: Stage::Creating });
        Ok(())
    }

    /// That of the machine of this name, if it is one of the group's.
    pub(crate) fn stage(&self, name: &str) -> Option<&Stage> {
        self.members.iter().find(|one| one.machine.name == name).map(|one| &one.stage)
    }

    /// How many machines it is meant to have.
    pub(crate) fn target_size(&self) -> usize {
        self.members.iter().filter(|one| one.stage != Stage::Deleting).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_go_round_and_addresses_stay_below_the_load_balancers() {
        let (mut group, subnet) = (NodeGroup::default(), "10.9.8.0/24".parse().unwrap());
        group.add(subnet).unwrap();
        group.members.clear();
        (0..MACHINES).for_each(|_| group.add(subnet).unwrap());
        let shown = |index: usize| {
            format!("{} {}", group.members[index].machine.name, group.members[index].machine.address)
        };
        assert_eq!(
            [shown(0), shown(77), shown(78)],
            ["auto2 10.9.8.122", "auto79 10.9.8.199", "auto1 10.9.8.121"]
        );
        assert!(group.add(subnet).is_err());
    }
}
