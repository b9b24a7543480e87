//! `--pod-network=wireguard` (compare flannel's wireguard backend): one device that has every other node as a peer.
//!
//! The cluster's whole pod range is routed into the device, above an `unreachable` route. So a packet for a node
//! without a key, or on a host without the device, is dropped. Nodes' addresses also carry the encrypted packets, so
//! only connections that `rules` marks take the tunnel to them.

mod control;
mod mesh;
pub(crate) mod rules;
mod uapi;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use ipnet::IpNet;

use self::control::Control;
pub(crate) use self::control::probe;
pub(crate) use self::mesh::{Mesh, report_unproved};
use super::topology::Topology;
use super::vxlan;
use netlink::wireguard::{Key, Peer, Update};
use netlink::{MarkRule, Socket};

pub(crate) const DEVICE: &str = "windlass-wg";
/// Not 51820, which a VPN on the host may use, and which is among the ephemeral ports.
const PORT: u16 = defaults::port::WIREGUARD;
pub(crate) const KUBELET_PORT: u16 = defaults::port::KUBELET;
/// The outer IPv6 and UDP headers, and WireGuard's header and tag. An endpoint can roam to either family.
pub(super) const OVERHEAD: u32 = 40 + 8 + 16 + 16;
const RULE: MarkRule = MarkRule { priority: 87, mark: 0x1000, table: 8473 };

/// The device's peers; none if there is no device.
pub(crate) fn peers(socket: &mut Socket) -> io::Result<BTreeMap<Key, Peer>> {
    if find_link(socket)?.is_none() {
        return Ok(BTreeMap::new());
    }
    Ok(Control::open()?.get()?.peers)
}

/// Creates or repairs the device, its peers and its routes. What is as desired keeps its sessions.
pub(crate) fn apply(socket: &mut Socket, topology: &Topology, key_file: &Path) -> io::Result<()> {
    let Some(mesh) = &topology.mesh else { return Ok(()) };
    if find_link(socket)?.is_none() {
        control::create(socket)?;
    }
    let link = find_link(socket)?.ok_or(io::ErrorKind::NotFound)?;
    let mut control = Control::open()?;
    // wireguard-go sets an MTU of its own before it responds.
    let device = control.get()?;
    if !socket.links()?.iter().any(|found| found.index == link && found.mtu == topology.pod_mtu && found.up) {
        socket.set_link_up(link, topology.pod_mtu)?;
    }
    let routed = vxlan::set_addresses(socket, link, &topology.own_ranges).and(set_routes(socket, link, mesh));
    let keyed = read_private_key(key_file).and_then(|private_key| {
        if (device.private_key, device.port) == (private_key, PORT) {
            return Ok(());
        }
        control
            .set(&Update::Interface { private_key, port: PORT })
            .map_err(|error| io::Error::other(format!("cannot listen on UDP port {PORT}: {error}")))
    });
    mesh.updates(&device.peers).iter().try_for_each(|update| control.set(update))?;
    routed.and(keyed).and(mesh.problem.clone().map_or(Ok(()), |problem| Err(io::Error::other(problem))))
}

/// Deletes the routing rule and the device, which ends wireguard-go.
pub(crate) fn remove(socket: &mut Socket) -> io::Result<()> {
    socket.delete_rule(&RULE)?;
    find_link(socket)?.map_or(Ok(()), |link| socket.delete_link(link))
}

fn find_link(socket: &mut Socket) -> io::Result<Option<u32>> {
    Ok(socket.links()?.iter().find(|link| link.name == DEVICE).map(|link| link.index))
}

fn set_routes(socket: &mut Socket, link: u32, mesh: &Mesh) -> io::Result<()> {
    let local = socket.addresses()?;
    for range in &mesh.ranges {
        // A UDP server on a wildcard address responds from the route's source, and pods call it at the node's address.
        let source = mesh.own_addresses.iter().copied().find(|own| {
            own.is_ipv4() == range.addr().is_ipv4() && local.iter().any(|entry| entry.address == *own)
        });
        socket.add_device_route(libc::RT_TABLE_MAIN.into(), *range, link, source)?;
        socket.add_rule(&RULE, range.addr())?;
    }
    // Not a default route, which would also be the reverse path of a marked packet.
    let desired = BTreeSet::from_iter(mesh.addresses.union(&mesh.behind_nat).copied().map(IpNet::from));
    let present = socket.device_routes(RULE.table)?;
    present.difference(&desired).try_for_each(|to| socket.delete_device_route(RULE.table, *to, link))?;
    desired
        .difference(&present)
        .map(|to| socket.add_device_route(RULE.table, *to, link, None))
        .fold(Ok(()), Result::and)
}

fn read_private_key(file: &Path) -> io::Result<Key> {
    let invalid =
        |cause: &str| io::Error::other(format!("cannot use the private key {}: {cause}", file.display()));
    let text = std::fs::read_to_string(file).map_err(|error| invalid(&error.to_string()))?;
    let mut key = mesh::parse_key(&text).ok_or_else(|| invalid("it is not 32 bytes in base64"))?;
    // The device reports its key clamped (RFC 7748, section 5).
    (key[0], key[31]) = (key[0] & 248, key[31] & 127 | 64);
    Ok(key)
}
