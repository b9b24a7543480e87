//! The pods table: host ports, masquerading of pod traffic that leaves the cluster, and the filters around VXLAN.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;

use super::host_ports::HostPort;
use super::nodes::Nodes;
use super::topology::Topology;
use super::vxlan::{DEVICES, PORT, VNI};
use super::wireguard::rules as wireguard;
use crate::nft::{Element, Family, SetDeclaration, Table, pod_sets};
use crate::problems::Problem;
use crate::reserved::Reserved;

/// Name of the table in both families.
pub(crate) const TABLE: &str = "windlass-pods";
/// The map with the built-in ingress's source address. It exists only on the nodes that need it.
pub(crate) const INGRESS_SOURCE: &str = "ingress-source";

/// The table without elements.
pub(crate) fn table(family: Family) -> Table {
    Table::new(family, TABLE, sets(family), [chains(family), tunnel_chains(family)].concat())
        .with_dormant_sets([INGRESS_SOURCE].into())
}

/// The table of `--pod-network=wireguard`, without elements.
pub(crate) fn wireguard_table(family: Family) -> Table {
    let sets = [sets(family), wireguard::sets(family)].concat();
    Table::new(family, TABLE, sets, [chains(family), wireguard::chains(family)].concat())
        .with_dormant_sets([INGRESS_SOURCE].into())
}

fn sets(family: Family) -> Vec<SetDeclaration> {
    let ([pods, node_pods], address) = (pod_sets(family), family.address_type());
    vec![
        pods,
        node_pods,
        ("set", "nodes", format!("type {address};")),
        ("set", "indirect-nodes", format!("type {address};")),
        ("set", "tunnel-peers", format!("type {address};")),
        ("set", "cluster-dns", format!("type {address};")),
        ("map", INGRESS_SOURCE, format!("type inet_proto : {address};")),
        ("map", "host-ports", format!("type inet_proto . inet_service : {address} . inet_service;")),
        (
            "map",
            "host-ports-at",
            format!("type {address} . inet_proto . inet_service : {address} . inet_service;"),
        ),
        (
            "set",
            "hairpin",
            format!("type {address} . {address}; comment \"pods that may call their own host port\";"),
        ),
    ]
}

fn chains(family: Family) -> Vec<(&'static str, Vec<String>)> {
    let (ip, loopback) = (family.word(), family.loopback());
    let translate = format!("meta l4proto {{ tcp, udp, sctp }} dnat {ip} addr . port to");
    let base = |hook: &str, rules: &[String]| [&[hook.to_owned()], rules].concat();
    vec![
        (
            "host-ports",
            vec![
                // The address is local, but not the node's.
                format!("{ip} daddr @cluster-dns return"),
                // A hostIP can be any address, such as that of another node.
                format!(
                    "fib daddr type local {translate} {ip} daddr . meta l4proto . th dport map @host-ports-at"
                ),
                format!("fib daddr type local {translate} meta l4proto . th dport map @host-ports"),
            ],
        ),
        (
            "translate-prerouting",
            base("type nat hook prerouting priority -90;", &["jump host-ports".to_owned()]),
        ),
        ("translate-output", base("type nat hook output priority -90;", &["jump host-ports".to_owned()])),
        // Host ports on the loopback address need route_localnet, which alone would let neighbours in.
        (
            "guard-loopback",
            base(
                "type filter hook prerouting priority -300;",
                &[format!("iifname != \"lo\" {ip} daddr {loopback} drop")],
            ),
        ),
        (
            "masquerade-postrouting",
            base(
                "type nat hook postrouting priority 110;",
                &[
                    format!("ct status dnat {ip} saddr . {ip} daddr @hairpin masquerade fully-random"),
                    format!("{ip} saddr {loopback} {ip} daddr @node-pods masquerade fully-random"),
                    format!(
                        "{ip} saddr @node-pods {ip} daddr != @pods {ip} daddr != @nodes masquerade fully-random"
                    ),
                    // Both would otherwise be tunnelled in one direction only.
                    format!("{ip} saddr @node-pods {ip} daddr @indirect-nodes masquerade fully-random"),
                    format!("oifname \"{DEVICES}\" {ip} saddr != @node-pods masquerade fully-random"),
                ],
            ),
        ),
    ]
}

/// VXLAN has no authentication, and the sender chooses the inner source address that policies go by.
fn tunnel_chains(family: Family) -> Vec<(&'static str, Vec<String>)> {
    let ip = family.word();
    // The VNI follows the 8 bytes of the UDP header and 4 of VXLAN's.
    let vxlan = format!("udp dport {PORT} @th,96,24 {VNI}");
    let input = vec![
        "type filter hook input priority -10;".to_owned(),
        format!("{vxlan} {ip} saddr != @tunnel-peers drop"),
        format!("{vxlan} {ip} daddr != @nodes drop"),
    ];
    // Before Linux 5.19, only this hook can check the reverse path.
    let prerouting = vec![
        "type filter hook prerouting priority -300;".to_owned(),
        format!("{vxlan} {ip} saddr @nodes fib daddr type != local fib saddr . iif oif missing drop"),
    ];
    let forward = vec![
        "type filter hook forward priority -10;".to_owned(),
        // A node may be the router between two others, such as a VPN's hub.
        format!("{vxlan} {ip} saddr @nodes ct status & dnat == 0 accept"),
        // Masqueraded, a pod's packet would pass for its node's.
        format!("{vxlan} {ip} daddr @tunnel-peers drop"),
        // Pods that are older than the tunnel have a larger MTU, and ICMP may not reach their clients.
        format!("oifname \"{DEVICES}\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"),
    ];
    vec![("tunnel-prerouting", prerouting), ("tunnel-input", input), ("tunnel-forward", forward)]
}

/// The set elements for the nodes that are not reached directly.
pub(crate) fn tunnels(topology: &Topology, family: Family) -> Vec<Element> {
    let mut sets =
        vec![("tunnel-peers", &topology.tunnel_peers), ("indirect-nodes", &topology.indirect_nodes)];
    if let Some(mesh) = &topology.mesh {
        sets.extend([(wireguard::NODES, &mesh.addresses), (wireguard::BEHIND_NAT, &mesh.behind_nat)]);
    }
    sets.into_iter().flat_map(|(set, addresses)| members(set, addresses.iter().copied(), family)).collect()
}

/// The set elements for cluster DNS, which no host port may capture.
pub(crate) fn cluster_dns(addresses: &[IpAddr], family: Family) -> Vec<Element> {
    members("cluster-dns", addresses.iter().copied(), family)
}

fn members(set: &'static str, addresses: impl Iterator<Item = IpAddr>, family: Family) -> Vec<Element> {
    let addresses = addresses.filter(|address| Family::of(*address) == family);
    addresses.map(|address| Element::member(set, address.to_string())).collect()
}

/// The set elements for the pod CIDRs, in this table and in the services table.
pub(crate) fn ranges(nodes: &Nodes, cluster: &[IpNet], family: Family) -> Vec<Element> {
    let all = all_ranges(nodes, cluster, family);
    let here = nodes.own_ranges().iter().filter(|range| Family::of_range(range) == family);
    let all = all.iter().map(|range| Element::member("pods", range.to_string()));
    all.chain(here.map(|range| Element::member("node-pods", range.to_string()))).collect()
}

/// The set elements for the pod CIDRs beside another CNI plugin, where any pod may be on this node.
pub(crate) fn unassigned_ranges(nodes: &Nodes, cluster: &[IpNet], family: Family) -> Vec<Element> {
    let all = all_ranges(nodes, cluster, family).into_iter();
    all.flat_map(|range| ["pods", "node-pods"].map(|set| Element::member(set, range.to_string()))).collect()
}

fn all_ranges(nodes: &Nodes, cluster: &[IpNet], family: Family) -> Vec<IpNet> {
    let of_family = |range: &&IpNet| Family::of_range(range) == family;
    let all: BTreeSet<IpNet> = cluster.iter().chain(nodes.ranges()).filter(of_family).copied().collect();
    IpNet::aggregate(&all.into_iter().collect())
}

/// The set elements for the nodes' addresses, which pods reach without masquerading.
pub(crate) fn nodes(nodes: &Nodes, family: Family) -> Vec<Element> {
    members("nodes", nodes.addresses(), family)
}

/// The host ports of one pod that are not reserved, and a problem about the first that is.
pub(crate) fn permitted_host_ports(
    pod: &Pod,
    family: Family,
    reserved: &Reserved,
) -> (Vec<Element>, Option<Problem>) {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let (denied, permitted): (Vec<_>, Vec<_>) = HostPort::of(pod, family).into_iter().partition(|port| {
        port.is_reserved(reserved) || reserved.local_ingress.excludes(namespace, port.protocol, port.number)
    });
    let problem = denied.first().map(|HostPort { host_ip, number, .. }| {
        let host_ip = host_ip.map(|host_ip| format!(" at {host_ip}")).unwrap_or_default();
        Problem::new(
            "HostPortRejected",
            format!("hostPort {number}{host_ip} is not served: the cluster itself uses it"),
        )
    });
    let mut elements = Vec::new();
    for HostPort { protocol, host_ip, number, target } in permitted {
        let (key, address) = (format!("{protocol} . {number}"), target.ip());
        let target = format!("{address} . {}", target.port());
        elements.push(match host_ip {
            Some(host_ip) => Element::new("host-ports-at", format!("{host_ip} . {key}"), target),
            None => Element::new("host-ports", key, target),
        });
        elements.push(Element::member("hairpin", format!("{address} . {address}")));
    }
    (elements, problem)
}
