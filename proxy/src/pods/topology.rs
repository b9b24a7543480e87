//! How this node reaches the pods of each other node, and the MTU that leaves for its own. Both ends of a
//! path decide from the same Node objects, and from the probes on which they have agreed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use clap::ValueEnum;
use ipnet::{IpAdd, IpNet};

use super::Nodes;
use super::fallback::{Path, Paths, Probe, Probes};
use super::wireguard::{self, Mesh};
use crate::nft::Family;
use netlink::{LOOPBACK, Route, Socket, Target};

/// The MTU where the node's interface is unknown; also the default of the CNI plugins.
pub(super) const ETHERNET_MTU: u32 = 1500;
/// The kernel disables IPv6 on a link with a lower MTU (RFC 8200, section 5).
pub(crate) const IPV6_MINIMUM_MTU: u32 = 1280;

/// The values of `--pod-network`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum PodNetwork {
    /// Direct routes to nodes on the same link; VXLAN to the others, and where the network drops pod addresses.
    #[default]
    Auto,
    /// Direct routes only.
    Direct,
    /// VXLAN to every node.
    Vxlan,
    /// Another CNI plugin provides the pod network, host ports and NetworkPolicy.
    None,
    /// WireGuard to every node, with the keys of the ConfigMap kube-system/windlass-wireguard.
    Wireguard,
}

/// The network between the nodes, as the kernel reports it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Underlay {
    /// For each local address, the ranges that its interface reaches without a router.
    on_link: BTreeSet<(IpAddr, IpNet)>,
    /// For each local address, the MTU of its interface.
    mtus: BTreeMap<IpAddr, u32>,
}

impl Underlay {
    pub(crate) fn read(socket: &mut Socket) -> io::Result<Self> {
        let mut ranges = socket.on_link_ranges()?;
        let links: BTreeMap<_, _> = socket.links()?.into_iter().map(|link| (link.index, link)).collect();
        let mut addresses = socket.addresses()?;

        // Each address is paired with each range of its link, which would be quadratic in load-balancer addresses.
        addresses.retain(|entry| !entry.is_proxy_owned());
        // An interface that is down has no routes, yet its peers have not moved.
        ranges.extend(addresses.iter().flat_map(|assigned| {
            IpNet::new(assigned.address, assigned.prefix).map(|net| (assigned.link, net))
        }));
        let mut underlay = Self::default();
        for entry in addresses.iter().filter(|entry| entry.link != LOOPBACK) {
            let Some(state) = links.get(&entry.link) else { continue };
            underlay.mtus.insert(entry.address, state.mtu);
            let own = ranges.iter().filter(|(link, _)| *link == entry.link && state.has_neighbours);
            underlay.on_link.extend(own.map(|(_, range)| (entry.address, *range)));
        }
        Ok(underlay)
    }

    /// Whether `remote` is on the link of `local`. Other interfaces do not count: the peer would tunnel its side.
    fn is_on_link(&self, local: IpAddr, remote: IpAddr) -> bool {
        let ranges = || self.on_link.iter().filter(|(own, _)| *own == local).map(|(_, range)| range);
        // The kernel rejects a route through a broadcast address.
        let is_broadcast =
            |range: &IpNet| remote.is_ipv4() && range.prefix_len() < 31 && range.broadcast() == remote;
        ranges().any(|range| range.contains(&remote)) && !ranges().any(is_broadcast)
    }

    fn mtu(&self, address: IpAddr) -> u32 {
        self.mtus.get(&address).copied().unwrap_or(ETHERNET_MTU)
    }
}

/// The VXLAN device of one underlay family. It carries pod traffic of both families.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tunnel {
    pub mtu: u32,
    /// Pod ranges, each with the address of its node.
    pub remotes: BTreeMap<IpNet, IpAddr>,
    /// The nodes among `remotes` whose direct route does not work.
    pub fallbacks: BTreeSet<IpAddr>,
    /// The device only receives the hellos of nodes whose direct route is in doubt.
    pub is_standby: bool,
}

/// The desired pod network of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topology {
    /// The routes that need no tunnel.
    pub(super) routes: Vec<Route>,
    /// The tunnels by local address.
    pub(super) tunnels: BTreeMap<IpAddr, Tunnel>,
    /// Empty where another CNI plugin assigns pod addresses.
    pub own_ranges: Vec<IpNet>,
    /// All addresses of the nodes at the other end of a tunnel.
    pub(super) tunnel_peers: BTreeSet<IpAddr>,
    /// Node addresses on a path that may not carry pod addresses.
    pub(super) indirect_nodes: BTreeSet<IpAddr>,
    pub pod_mtu: u32,
    /// The lowest MTU of the interfaces with the node's addresses.
    pub(super) interface_mtu: u32,
    /// The MTU of the routes that need no tunnel, if `--pod-mtu` lowers it.
    pub(super) direct_mtu: Option<u32>,
    /// The peers on the node's link.
    pub probes: Probes,
    pub disables_checksum_offload: bool,
    pub mesh: Option<Mesh>,
}

impl Topology {
    pub(crate) fn plan(nodes: &Nodes, mode: PodNetwork, underlay: &Underlay, paths: &Paths) -> Self {
        if mode == PodNetwork::None {
            return Self::default();
        }
        let own = nodes.own_addresses();
        let mut plan = Self { own_ranges: nodes.own_ranges().to_vec(), ..Self::default() };
        if mode == PodNetwork::Vxlan {
            // Already the first node's pods get the tunnel's MTU.
            let local = Family::ALL.into_iter().find_map(|family| first(own, family));
            plan.tunnels.extend(local.map(|local| (local, Tunnel::default())));
        }
        let mut direct = BTreeSet::new();
        for (_, addresses, ranges) in nodes.peers().filter(|_| mode != PodNetwork::Direct) {
            let ends = |family| first(own, family).zip(first(addresses, family));
            let Some((local, remote)) = Family::ALL.into_iter().find_map(ends) else { continue };
            let is_on_link = |family| {
                mode == PodNetwork::Auto
                    && ends(family).is_some_and(|(local, remote)| underlay.is_on_link(local, remote))
            };
            let gateways =
                ranges.iter().filter(|range| is_on_link(Family::of_range(range))).filter_map(|range| {
                    let own = nodes
                        .own_ranges()
                        .iter()
                        .find(|own| Family::of_range(own) == Family::of_range(range))?;
                    Some((gateway(own), gateway(range)))
                });
            let (gateways, mut path) = (Vec::from_iter(gateways), Path::Direct);
            if !gateways.is_empty() {
                plan.probes
                    .entry(remote)
                    .or_insert(Probe { local, gateways: Vec::new() })
                    .gateways
                    .push(gateways);
                path = paths.get(&remote).copied().unwrap_or_default();
            }
            if path != Path::Direct {
                let tunnel = plan.tunnels.entry(local).or_default();
                tunnel.fallbacks.extend((path == Path::Tunnel).then_some(remote));
                plan.tunnel_peers.extend(addresses);
            }
            let is_direct = |family| is_on_link(family) && path != Path::Tunnel;
            for family in Family::ALL {
                let nodes = if is_direct(family) { &mut direct } else { &mut plan.indirect_nodes };
                nodes.extend(addresses.iter().filter(|item| Family::of(**item) == family));
            }
            for range in ranges.iter().filter(|range| !is_direct(Family::of_range(range))) {
                plan.tunnels.entry(local).or_default().remotes.insert(*range, remote);
                plan.tunnel_peers.extend(addresses);
            }
        }
        // A node that lists another node's address must not change the path to that node.
        plan.indirect_nodes.retain(|address| !direct.contains(address) && !own.contains(address));
        plan.routes = nodes.routes();
        plan.routes.retain(|route| plan.tunnels.values().all(|item| !item.remotes.contains_key(&route.to)));
        let floor = minimum_mtu(&plan.own_ranges);
        for (local, tunnel) in &mut plan.tunnels {
            tunnel.mtu = underlay.mtu(*local).saturating_sub(overhead(*local)).max(floor);
            tunnel.is_standby = mode == PodNetwork::Auto && tunnel.remotes.is_empty();
        }
        let interfaces = Family::ALL.into_iter().filter_map(|family| first(own, family));
        plan.interface_mtu = interfaces.map(|item| underlay.mtu(item)).min().unwrap_or(ETHERNET_MTU);
        let tunnels = plan.tunnels.values().filter(|item| !item.is_standby).map(|item| item.mtu);
        plan.pod_mtu = tunnels.fold(plan.interface_mtu, u32::min).max(floor);
        plan
    }

    /// The topology of `--pod-network=wireguard`, in which no route leads around the device.
    pub(crate) fn encrypted(nodes: &Nodes, underlay: &Underlay, mesh: Mesh) -> Self {
        let (own, own_ranges) = (nodes.own_addresses(), nodes.own_ranges().to_vec());
        let mtu = own.iter().map(|address| underlay.mtu(*address)).min().unwrap_or(ETHERNET_MTU);
        let unreachable = |range: &IpNet| Route { to: range.trunc(), target: Target::Nowhere };
        let is_unlisted = |address: &IpAddr| !mesh.addresses.contains(address) && !own.contains(address);
        Self {
            routes: own_ranges.iter().chain(&mesh.ranges).map(unreachable).collect(),
            indirect_nodes: nodes.addresses().filter(is_unlisted).collect(),
            pod_mtu: mtu.saturating_sub(wireguard::OVERHEAD).max(minimum_mtu(&mesh.ranges)),
            own_ranges,
            mesh: Some(mesh),
            ..Self::default()
        }
    }

    /// Applies `--pod-mtu`. Running pods keep their MTU, so routes and tunnels get the limit too: the node then
    /// tells such a pod to send smaller packets.
    pub(crate) fn limit_mtu(&mut self, limit: u32) {
        let limit = limit.max(minimum_mtu(&self.own_ranges));
        self.direct_mtu = (limit < self.interface_mtu).then_some(limit);
        self.pod_mtu = self.pod_mtu.min(limit);
        for tunnel in self.tunnels.values_mut() {
            tunnel.mtu = tunnel.mtu.min(limit);
        }
    }
}

fn minimum_mtu(ranges: &[IpNet]) -> u32 {
    if ranges.iter().any(|range| range.addr().is_ipv6()) { IPV6_MINIMUM_MTU } else { 0 }
}

/// The first address of a node's pod range, which the CNI plugin gives the node's end of each pod's link.
pub(crate) fn gateway(range: &IpNet) -> IpAddr {
    match range.network() {
        IpAddr::V4(network) => network.saturating_add(1).into(),
        IpAddr::V6(network) => network.saturating_add(1).into(),
    }
}

fn first(addresses: &[IpAddr], family: Family) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| Family::of(*address) == family)
}

/// The outer IP, UDP and VXLAN headers and the inner Ethernet header (RFC 7348, section 5).
fn overhead(local: IpAddr) -> u32 {
    let ip = if local.is_ipv4() { 20 } else { 40 };
    ip + 8 + 8 + 14
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    /// The tunnelled ranges and the pod MTU of a dual-stack node on 10.0.0.0/24 and fd00::/64.
    fn plan(mode: PodNetwork, mtu: u32, own: &str, peer: &str) -> (String, u32) {
        let node = |name: &str, number: u8, addresses: &str| {
            let addresses: Vec<_> = addresses
                .split_whitespace()
                .map(|item| json!({"type": "InternalIP", "address": item}))
                .collect();
            let ranges = [format!("10.244.{number}.0/24"), format!("fd44:{number}::/64")];
            let node = json!({"metadata": {"name": name}, "spec": {"podCIDRs": ranges}, "status": {"addresses": addresses}});
            Arc::new(serde_json::from_value(node).unwrap())
        };
        let nodes = Nodes::of(&[node("own", 1, own), node("peer", 2, peer)], "own");
        let underlay = Underlay {
            on_link: [("10.0.0.1", "10.0.0.0/24"), ("fd00::1", "fd00::/64"), ("10.0.9.1", "10.0.9.0/24")]
                .map(|(own, range)| (own.parse().unwrap(), range.parse().unwrap()))
                .into(),
            mtus: nodes.own_addresses().iter().map(|item| (*item, mtu)).collect(),
        };
        let plan = Topology::plan(&nodes, mode, &underlay, &Paths::new());
        let remotes = plan.tunnels.values().flat_map(|item| &item.remotes);
        (remotes.map(|(range, to)| format!("{range}>{to}")).collect::<Vec<_>>().join(" "), plan.pod_mtu)
    }

    #[test]
    fn a_limit_only_lowers_the_mtu_and_keeps_ipv6_working() {
        let local = IpAddr::from([10, 0, 0, 1]);
        for (range, limit, pods_and_tunnel, direct) in [
            ("10.244.1.0/24", 1000, 1000, Some(1000)),
            ("fd44:1::/64", 1000, 1280, Some(1280)),
            ("10.244.1.0/24", 1480, 1450, Some(1480)),
            ("10.244.1.0/24", 9000, 1450, None),
        ] {
            let mut plan = Topology {
                own_ranges: vec![range.parse().unwrap()],
                tunnels: [(local, Tunnel { mtu: 1450, ..Tunnel::default() })].into(),
                pod_mtu: 1450,
                interface_mtu: 1500,
                ..Topology::default()
            };
            plan.limit_mtu(limit);
            assert_eq!([plan.pod_mtu, plan.tunnels[&local].mtu], [pods_and_tunnel; 2], "{range} {limit}");
            assert_eq!(plan.direct_mtu, direct, "{range} {limit}");
        }
    }

    #[test]
    fn an_older_node_with_the_same_address_does_not_keep_a_peer_off_the_tunnel() {
        let node = |name, year, range, address| {
            Arc::new(
                serde_json::from_value(crate::tests::guards::node(name, year, range, &[address])).unwrap(),
            )
        };
        let nodes = [
            node("own", 2020, "10.244.1.0/24", "10.0.0.1"),
            node("stale", 2021, "10.244.2.0/24", "10.0.0.3"),
            node("peer", 2022, "10.244.3.0/24", "10.0.0.3"),
        ];
        let (own, remote) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 3]));
        let underlay = Underlay { on_link: [(own, "10.0.0.0/24".parse().unwrap())].into(), mtus: [].into() };
        let paths = [(remote, Path::Tunnel)].into();
        let plan = Topology::plan(&Nodes::of(&nodes, "own"), PodNetwork::Auto, &underlay, &paths);
        let probed = plan.probes[&remote].gateways.iter().flatten().map(|(_, to)| to.to_string());
        assert_eq!(Vec::from_iter(probed), ["10.244.2.1", "10.244.3.1"]);
        assert_eq!(plan.tunnels[&own].remotes.get(&"10.244.3.0/24".parse().unwrap()), Some(&remote));
    }

    #[test]
    fn a_range_is_tunnelled_unless_both_nodes_are_on_one_link_in_its_family() {
        use PodNetwork::{Auto, Direct, Vxlan};
        let dual = "10.0.0.1 fd00::1";
        for (mode, mtu, own, peer, tunnelled, pod_mtu) in [
            (Auto, 1500, dual, "10.0.0.2 fd00::2", "", 1500),
            (Auto, 9000, dual, "10.0.0.2 fd00::2", "", 9000),
            (Auto, 9000, dual, "fd01::2 10.0.1.2", "10.244.2.0/24>10.0.1.2 fd44:2::/64>10.0.1.2", 8950),
            (Auto, 1500, dual, "10.0.0.2", "fd44:2::/64>10.0.0.2", 1450),
            (Auto, 1500, "10.0.0.1", "10.0.0.2 fd00::2", "fd44:2::/64>10.0.0.2", 1450),
            (Auto, 1500, dual, "fd01::2", "10.244.2.0/24>fd01::2 fd44:2::/64>fd01::2", 1430),
            (Auto, 1280, dual, "10.0.0.2", "fd44:2::/64>10.0.0.2", 1280),
            (Auto, 1500, dual, "10.0.9.2 fd00::2", "10.244.2.0/24>10.0.9.2", 1450),
            (Auto, 1500, dual, "", "", 1500),
            (Direct, 1500, dual, "10.0.1.2 fd01::2", "", 1500),
            (Vxlan, 1500, dual, "10.0.0.2 fd00::2", "10.244.2.0/24>10.0.0.2 fd44:2::/64>10.0.0.2", 1450),
            (Vxlan, 1500, dual, "", "", 1450),
        ] {
            assert_eq!(
                plan(mode, mtu, own, peer),
                (tunnelled.to_owned(), pod_mtu),
                "{mode:?} {own} to {peer}"
            );
        }
    }
}
