//! Reconciles the VXLAN devices with the topology. A node's MAC address is a function of its IP address, so all entries
//! are static and nothing is flooded or learned.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use tracing::{debug, info};

use super::offload;
use super::topology::{Topology, Tunnel, gateway};
use netlink::{AddressEntry, Link, Neighbour, NeighbourTable, Route, Socket, Target, Vxlan};

/// Linux's default, which flannel and k3s use too.
pub(super) const PORT: u16 = defaults::port::VXLAN;
pub(super) const VNI: u32 = 87;
/// Matches both devices in an nftables rule.
pub(super) const DEVICES: &str = "windlass-vx*";
pub(super) const DEVICE_V4: &str = "windlass-vx4";
pub(super) const DEVICE_V6: &str = "windlass-vx6";

/// Creates, repairs and deletes devices. Returns the routes that lead through them, each with its device.
/// A neighbour entry that fails concerns one node only, so its error goes to `outcome` and the rest is applied.
pub(super) fn apply(
    socket: &mut Socket,
    topology: &Topology,
    outcome: &mut io::Result<()>,
) -> io::Result<Vec<(Route, Option<u32>)>> {
    let mut links = socket.links()?;
    links.retain(|link| [DEVICE_V4, DEVICE_V6].contains(&link.name.as_str()));
    let is_for = |link: &Link, local: IpAddr| link.name == name(local) && link.hardware == mac(local);
    for stale in links.iter().filter(|link| !topology.tunnels.keys().any(|local| is_for(link, *local))) {
        socket.delete_link(stale.index)?;
        info!(device = stale.name, "removed a VXLAN device");
    }
    let mut routes = Vec::new();
    for (local, tunnel) in &topology.tunnels {
        let present = links.iter().find(|link| is_for(link, *local));
        let link = set_device(socket, *local, tunnel.mtu, present);
        if let (Err(error), true) = (&link, tunnel.is_standby) {
            debug!(%error, "cannot set up a VXLAN device to probe a node whose direct route does not respond");
            continue;
        }
        let link = link.map_err(|error| {
            let hint = format!("it needs the vxlan kernel module and UDP port {PORT}");
            io::Error::new(error.kind(), format!("cannot set up {} ({hint}): {error}", name(*local)))
        })?;
        if topology.disables_checksum_offload
            && let Err(error) = offload::disable_tx_checksum(name(*local))
        {
            let message = format!("cannot turn off the checksum offload of {}: {error}", name(*local));
            *outcome = Err(io::Error::new(error.kind(), message));
        }
        set_addresses(socket, link, &topology.own_ranges)?;
        if let Err(error) = set_neighbours(socket, link, tunnel) {
            *outcome = Err(error);
        }
        for (range, remote) in &tunnel.remotes {
            routes.push((Route { to: *range, target: Target::Via(next_hop(*range, *remote)) }, Some(link)));
        }
    }
    Ok(routes)
}

/// Creates the device for a local address.
pub(crate) fn create(socket: &mut Socket, local: IpAddr, mtu: u32) -> io::Result<()> {
    socket.add_vxlan(&Vxlan { name: name(local), vni: VNI, port: PORT, local, mac: mac(local), mtu })
}

/// The nodes that an earlier run reached through VXLAN in place of a direct route.
pub(crate) fn fallbacks(socket: &mut Socket) -> io::Result<Vec<IpAddr>> {
    let mut entries = Vec::new();
    for link in socket.links()?.iter().filter(|link| [DEVICE_V4, DEVICE_V6].contains(&link.name.as_str())) {
        entries.extend(socket.neighbours(link.index)?);
    }
    entries.retain(|entry| *entry == fallback_record(entry.link, entry.address));
    Ok(entries.iter().map(|entry| entry.address).collect())
}

/// A neighbour entry that no route uses. It records a fallback for exactly as long as the kernel has its routes.
fn fallback_record(link: u32, remote: IpAddr) -> Neighbour {
    Neighbour { table: NeighbourTable::Ip, link, address: remote, mac: mac(remote) }
}

/// Creates or repairs the device, and returns its index.
fn set_device(socket: &mut Socket, local: IpAddr, mtu: u32, present: Option<&Link>) -> io::Result<u32> {
    if let Some(link) = present {
        if link.mtu != mtu || !link.up {
            socket.set_link_up(link.index, mtu)?;
        }
        return Ok(link.index);
    }
    let name = name(local);
    create(socket, local, mtu)?;
    info!(device = name, %local, mtu, "created a VXLAN device");
    let created = socket.links()?.into_iter().find(|link| link.name == name);
    Ok(created.ok_or(io::ErrorKind::NotFound)?.index)
}

/// Gives the device the pods' gateway addresses. The node sends from them, so that responses return through the tunnel.
pub(super) fn set_addresses(socket: &mut Socket, link: u32, ranges: &[IpNet]) -> io::Result<()> {
    let mut missing: BTreeSet<_> = ranges.iter().map(gateway).collect();
    for entry in socket.addresses()?.iter().filter(|entry| entry.link == link) {
        let is_link_local = matches!(entry.address, IpAddr::V6(ip) if ip.is_unicast_link_local());
        if !missing.remove(&entry.address) && !is_link_local {
            socket.delete_address(entry)?;
        }
    }
    for address in missing {
        let prefix = IpNet::from(address).prefix_len();
        // With the proxy's mark it would be taken for a load-balancer address.
        let entry = AddressEntry { link, address, prefix, label: None, ours: false, host_only: false };
        socket.add_address(&entry)?;
    }
    Ok(())
}

fn set_neighbours(socket: &mut Socket, link: u32, tunnel: &Tunnel) -> io::Result<()> {
    let entries = tunnel.remotes.iter().flat_map(|(range, remote)| {
        [(NeighbourTable::Ip, next_hop(*range, *remote)), (NeighbourTable::Fdb, *remote)]
            .map(|(table, address)| Neighbour { table, link, address, mac: mac(*remote) })
    });
    let desired: BTreeSet<_> =
        entries.chain(tunnel.fallbacks.iter().map(|remote| fallback_record(link, *remote))).collect();
    let present: BTreeSet<_> = socket.neighbours(link)?.into_iter().collect();
    let deleted =
        present.difference(&desired).map(|entry| socket.delete_neighbour(entry)).fold(Ok(()), Result::and);
    desired.difference(&present).map(|entry| socket.add_neighbour(entry)).fold(deleted, Result::and)
}

fn name(local: IpAddr) -> &'static str {
    if local.is_ipv4() { DEVICE_V4 } else { DEVICE_V6 }
}

/// The next hop of a tunnelled route. It is only a key into the neighbour table: no packet carries it.
fn next_hop(range: IpNet, remote: IpAddr) -> IpAddr {
    if range.addr().is_ipv4() {
        return range.network();
    }
    let [a, b, c, d, e, f] = mac(remote);
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, a, b, c, d, e, f]).into()
}

/// The locally administered MAC address of a node's tunnel. It must be the same on every node and in every version.
pub(super) fn mac(node: IpAddr) -> [u8; 6] {
    match node {
        IpAddr::V4(node) => {
            let [a, b, c, d] = node.octets();
            [0x02, 0x57, a, b, c, d]
        }
        IpAddr::V6(node) => {
            let [.., a, b, c, d, e] = process::fnv::hash64(&node.octets()).to_be_bytes();
            [0x06, a, b, c, d, e]
        }
    }
}
