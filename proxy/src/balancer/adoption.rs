//! Reconstructs the load balancer's state after a restart, from the kernel's addresses and the saved ranks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::failover::Ranks;
use super::{HeldAddresses, Snapshot, is_ours, is_served_locally};
use netlink::AddressEntry;

/// The state in which exactly the kernel's addresses are desired, so that a restart alone moves none.
#[derive(Debug)]
pub(crate) struct Adoption {
    pub(super) held: HeldAddresses,
    pub(super) ranks: Ranks,
    pub(super) taken: BTreeSet<IpAddr>,
    pub(super) has_yielded: bool,
}

impl Adoption {
    /// `None` if neither the snapshot nor a held address identifies the interface.
    pub(crate) fn plan(Snapshot { node, ranks, .. }: Snapshot, present: &[AddressEntry]) -> Option<Self> {
        let balanced = || present.iter().filter(|entry| is_ours(entry) && !is_served_locally(entry));
        let node = present.iter().find(|entry| Some(entry.address) == node).or_else(|| {
            let link = balanced().next()?.link;
            present.iter().find(|entry| entry.link == link && !is_ours(entry))
        })?;
        let in_kernel: BTreeSet<IpAddr> = balanced().map(|entry| entry.address).collect();
        // A held address has no rank if the snapshot is missing, or if its Service has no local endpoint anywhere.
        let known = in_kernel.iter().chain(ranks.keys()).copied();
        let elected: BTreeSet<IpAddr> =
            known.filter(|address| matches!(ranks.get(address), None | Some(0))).collect();
        let has_yielded = !elected.is_subset(&in_kernel);
        let taken = if has_yielded { in_kernel } else { &in_kernel - &elected };
        Some(Self {
            held: HeldAddresses { node: Some(node.address), addresses: elected },
            ranks,
            taken,
            has_yielded,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balancer::Failover;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn entry(last: u8) -> AddressEntry {
        AddressEntry {
            link: 2,
            address: address(last),
            prefix: 32,
            label: None,
            ours: last != 1,
            host_only: false,
        }
    }

    #[test]
    fn a_restart_alone_moves_no_address() {
        for held in [vec![200], vec![202], vec![200, 201], vec![200, 201, 202, 203]] {
            let present: Vec<_> = held.iter().copied().chain([1]).map(entry).collect();
            let expected: BTreeSet<_> = held.into_iter().map(address).collect();
            let ranks = Ranks::from([(address(200), 0), (address(201), 0), (address(202), 1)]);
            for snapshot in
                [Snapshot { node: Some(address(1)), ranks, subnets: Vec::new() }, Snapshot::default()]
            {
                let failover = Failover::default();
                let elected = failover.adopt(Adoption::plan(snapshot, &present).unwrap());
                assert_eq!(elected.node, Some(address(1)));
                assert_eq!(failover.desired(&elected.addresses), expected);
            }
        }
    }
}
