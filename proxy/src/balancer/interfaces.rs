//! The node's interfaces and their subnets, and the interface on which each load-balancer address belongs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::subnets::{MAX_SUBNETS, is_subnet};
use netlink::{AddressEntry, Link, Socket};

/// The interface of each load-balancer address.
pub(super) type Placement = BTreeMap<IpAddr, Link>;

/// What the kernel reports at one moment.
#[derive(Debug)]
pub(crate) struct Interfaces {
    pub(super) addresses: Vec<AddressEntry>,
    links: BTreeMap<u32, Link>,
    /// The subnets of the links on which other hosts can be heard, each with the index of its link.
    subnets: BTreeSet<(IpNet, u32)>,
}

impl Interfaces {
    pub(crate) fn read(socket: &mut Socket) -> io::Result<Self> {
        let addresses = socket.addresses()?;
        let mut links = BTreeMap::new();
        let mut connected = BTreeSet::new();
        for link in socket.links()? {
            if link.up && link.has_carrier && link.has_neighbours {
                connected.insert(link.index);
            }
            links.insert(link.index, link);
        }

        // An address from DHCPv6 has no prefix, only a route does. With policy routing it is the other way round.
        let assigned = addresses
            .iter()
            .filter_map(|entry| Some((entry.link, IpNet::new(entry.address, entry.prefix).ok()?)));
        let subnets = assigned
            .chain(socket.on_link_ranges()?)
            .filter(|(link, range)| connected.contains(link) && is_subnet(range))
            .map(|(link, range)| (range.trunc(), link))
            .collect();
        Ok(Self { addresses, links, subnets })
    }

    /// The subnets to publish. If there are too many, those with one of the `balanced` addresses come first.
    pub(crate) fn subnets(&self, balanced: impl Iterator<Item = IpAddr>) -> Vec<IpNet> {
        let mut subnets = Vec::from_iter(self.subnets.iter().map(|(subnet, _)| *subnet));
        subnets.dedup();
        if subnets.len() > MAX_SUBNETS {
            let balanced = BTreeSet::from_iter(balanced);
            subnets.sort_by_cached_key(|subnet| {
                balanced.range(subnet.network()..=subnet.broadcast()).next().is_none()
            });
            subnets.truncate(MAX_SUBNETS);
        }
        subnets
    }

    /// Puts each address on the interface with the narrowest subnet that contains it, as the kernel routes it. Among
    /// equals, and for an address in no subnet, that is the interface with the `node`'s address.
    pub(super) fn place<'a>(
        &self,
        node: IpAddr,
        addresses: impl IntoIterator<Item = &'a IpAddr>,
    ) -> io::Result<Placement> {
        let own = self.addresses.iter().find(|entry| entry.address == node);
        let own = own.and_then(|entry| self.links.get(&entry.link)).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("no interface has the node's address {node}"))
        })?;

        let place = |address: &IpAddr| {
            let containing = self.subnets.iter().filter(|(subnet, _)| subnet.contains(address));
            let best = containing.max_by_key(|(subnet, link)| (subnet.prefix_len(), *link == own.index));
            (*address, best.map_or(own, |(_, link)| &self.links[link]).clone())
        };
        Ok(addresses.into_iter().map(place).collect())
    }
}
