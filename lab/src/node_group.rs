//! The workers that the node autoscaler has added to a lab. Only the lab's provider writes their file.

use std::path::Path;

use anyhow::{Context, Result};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::machine::Machine;

use super::family::Family;
use super::subnet::host;

/// The group's name, with which those of its machines begin.
pub(crate) const NAME: &str = "auto";
/// The most machines in the group: the addresses between the fixed workers and the load balancers.
pub(crate) const MAX_MACHINES: u8 = 79;
const FIRST_ADDRESS: u8 = 121;
const FILE: &str = "node-group.json";
const FORMAT: Format = Format { name: "lab node group", version: 1 };

/// The lab's one autoscaled node group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeGroup {
    /// The number of the newest machine. Numbers wrap around, so that a new machine does not inherit a deleted one's
    /// Node.
    last: u8,
    /// The group's machines.
    pub members: Vec<Member>,
}

/// A machine of the node group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Member {
    /// Name and address.
    pub machine: Machine,
    /// The machine's lifecycle stage.
    pub stage: Stage,
}

/// The stage of a machine's life.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// The machine is booting, joining or loading images.
    Creating,
    /// Creation failed for this reason, and the machine is stopped.
    Failed(String),
    /// The machine has joined the cluster.
    Running,
    /// The machine is being stopped and erased.
    Deleting,
}

impl NodeGroup {
    /// The group of the lab in `folder`.
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        Ok(FORMAT.read(&directory.join(FILE))?.unwrap_or_default())
    }

    /// Replaces the file atomically.
    pub(crate) fn save(&self, directory: &Path) -> Result<()> {
        files::write_public(&directory.join(FILE), FORMAT.encode(self)?).map(drop)
    }

    /// Plans another machine.
    pub(crate) fn add(&mut self, subnet: Ipv4Net, family: Family) -> Result<()> {
        let mut numbers = (0..MAX_MACHINES).map(|step| (self.last + step) % MAX_MACHINES + 1);
        let free = numbers.find(|number| self.stage(&format!("{NAME}{number}")).is_none());
        self.last = free.context("the lab has no address for another node")?;
        let address = family.address(host(subnet, FIRST_ADDRESS + self.last - 1));
        let machine = Machine { name: format!("{NAME}{}", self.last), address, control_plane: false };
        self.members.push(Member { machine, stage: Stage::Creating });
        Ok(())
    }

    /// Returns the stage of the named machine, if it belongs to the group.
    pub(crate) fn stage(&self, name: &str) -> Option<&Stage> {
        self.members.iter().find(|one| one.machine.name == name).map(|one| &one.stage)
    }

    /// The number of machines that are not being deleted.
    pub(crate) fn target_size(&self) -> usize {
        self.members.iter().filter(|one| one.stage != Stage::Deleting).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_wrap_around_and_addresses_stay_below_the_load_balancers() {
        let (mut group, subnet) = (NodeGroup::default(), "10.9.8.0/24".parse().unwrap());
        group.add(subnet, Family::V4).unwrap();
        group.members.clear();
        (0..MAX_MACHINES).for_each(|_| group.add(subnet, Family::V4).unwrap());
        let shown = |index: usize| {
            format!("{} {}", group.members[index].machine.name, group.members[index].machine.address)
        };
        assert_eq!(
            [shown(0), shown(77), shown(78)],
            ["auto2 10.9.8.122", "auto79 10.9.8.199", "auto1 10.9.8.121"]
        );
        assert!(group.add(subnet, Family::V4).is_err());
    }
}
