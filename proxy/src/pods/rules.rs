//! The pods table: host ports, and the node's address for pod traffic that leaves the cluster.

use std::collections::BTreeSet;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Pod;

use super::host_ports::HostPort;
use super::nodes::Nodes;
use crate::nft::{Element, Family, SetDeclaration, Table};

/// Name of the table in both families.
pub const TABLE: &str = "windlass-pods";

/// The table without elements.
pub fn table(family: Family) -> Table {
    Table::new(family, TABLE, sets(family), chains(family))
}

fn sets(family: Family) -> Vec<SetDeclaration> {
    let address = family.address_type();
    vec![
        ("set", "pods", format!("type {address}; flags interval; comment \"addresses of all pods\";")),
        (
            "set",
            "node-pods",
            format!("type {address}; flags interval; comment \"addresses of this node's pods\";"),
        ),
        ("set", "nodes", format!("type {address};")),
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
                format!("{translate} {ip} daddr . meta l4proto . th dport map @host-ports-at"),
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
                ],
            ),
        ),
    ]
}

/// The ranges of pods, for this table and for that of the services.
pub fn ranges(nodes: &Nodes, cluster: &[IpNet], family: Family) -> Vec<Element> {
    let of_family = |range: &&IpNet| Family::of_range(range) == family;
    let all: BTreeSet<IpNet> = cluster.iter().chain(nodes.ranges()).filter(of_family).copied().collect();
    let all = IpNet::aggregate(&all.into_iter().collect());
    let here = nodes.own_ranges().iter().filter(of_family);
    let all = all.iter().map(|range| Element::member("pods", range.to_string()));
    all.chain(here.map(|range| Element::member("node-pods", range.to_string()))).collect()
}

/// The addresses of nodes: pods reach them under their own address.
pub fn nodes(nodes: &Nodes, family: Family) -> Vec<Element> {
    let addresses = nodes.addresses().filter(|one| Family::of(*one) == family);
    addresses.map(|one| Element::member("nodes", one.to_string())).collect()
}

/// The host ports of one pod of this node.
pub fn host_ports(pod: &Pod, family: Family) -> Vec<Element> {
    let mut elements = Vec::new();
    for HostPort { protocol, at, number, target } in HostPort::of(pod, family) {
        let (key, address) = (format!("{protocol} . {number}"), target.ip());
        let target = format!("{address} . {}", target.port());
        elements.push(match at {
            Some(at) => Element::new("host-ports-at", format!("{at} . {key}"), target),
            None => Element::new("host-ports", key, target),
        });
        elements.push(Element::member("hairpin", format!("{address} . {address}")));
    }
    elements
}
